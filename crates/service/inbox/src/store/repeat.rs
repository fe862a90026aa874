//! Decides whether and how a command is sent again after its reply was lost.

use bifrust_model::Qos;

use super::{AttachMode, Command, Reply};

pub(super) fn repetition(mut command: Command) -> Command {
    if let Command::Attach(attach) = &mut command
        && attach.mode != AttachMode::Plain
    {
        attach.mode = AttachMode::Repeat;
    }
    command
}

/// Whether the command may be applied more than once. An insert adds its message to the queues each time:
/// - With a deduplication key it may be repeated, because the second insert is recognised.
/// - With QoS 1 it may, because the standard allows duplicates (4.3.2). Keys would need a row for each pair
///   of publisher and session.
/// - With QoS 0 or 2 and without a key it may not: these subscribers must get no duplicate.
///
/// Retained messages may be sent again, as after a repeated SUBSCRIBE.
pub(super) fn may_repeat(command: &Command) -> bool {
    match command {
        Command::Insert(insert) => insert.key.is_some() || insert.message.qos == Qos::AtLeastOnce,
        Command::Group(command) => command.action.may_repeat(),
        _ => true,
    }
}

/// Picks that are refused now may have been stored the first time, before a newer connection took the session.
pub(super) fn replaces_lost_reply(repetition: &Command, reply: Option<&Reply>) -> bool {
    !matches!(repetition, Command::StorePicks(_)) || matches!(reply, Some(Reply::Done))
}
