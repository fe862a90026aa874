//! Ends sessions that have expired, and lets them last longer.

use bifrust_kv::Rows;

use super::command::{Expire, Extend};
use super::detach::NEVER;
use super::end::end;
use super::heads::Heads;
use super::{Effect, EndCause, Reply};

/// Ends the session if it has expired and its client has not returned.
pub(super) fn apply(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &Expire,
    effects: &mut Vec<Effect>,
) -> Reply {
    let now_ms = command.stamp.millis();
    let is_over = heads
        .get(rows, &command.session)
        .is_some_and(|head| head.meta.epoch == command.epoch && head.meta.has_expired(now_ms));
    if !is_over {
        return Reply::Fenced;
    }
    let cause = Some(EndCause::Expired);
    end(heads, rows, &command.session, command.stamp, cause, effects);
    Reply::Done
}

/// The new expiry counts from the end of the last connection too. A connected client chooses the expiry itself.
pub(super) fn extend(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &Extend,
    effects: &mut Vec<Effect>,
) -> Reply {
    let head = heads.get(rows, &command.session);
    let Some(head) = head.filter(|head| head.meta.incarnation == command.incarnation) else {
        return Reply::Fenced;
    };
    let added = command
        .expiry_seconds
        .saturating_sub(head.meta.expiry_seconds);
    let Some(before_ms) = head.meta.expires_ms.filter(|_| added > 0) else {
        return Reply::Done;
    };
    let at_ms = before_ms.saturating_add(u64::from(added) * 1000);
    head.meta.expiry_seconds = command.expiry_seconds;
    head.meta.expires_ms = (command.expiry_seconds != NEVER).then_some(at_ms);
    head.deadline.due_ms = head.meta.expires_ms;
    head.write_meta(rows);
    head.write_deadline(rows);
    effects.extend(head.meta.expires_ms.map(|at_ms| Effect::SessionDue {
        session: command.session.clone(),
        epoch: head.meta.epoch,
        at_ms,
    }));
    Reply::Done
}
