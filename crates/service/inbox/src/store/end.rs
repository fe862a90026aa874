//! Ends a session at once. Its rows and routes are removed later, in limited steps.

use bifrust_kv::Rows;
use bifrust_model::{Hlc, SessionKey};

use super::command::End;
use super::heads::Heads;
use super::will::{self, Release};
use super::{Effect, EndCause, Reply};
use crate::schema::{DEADLINE, MARK, META, Meta};

/// Ends a session at an operator's request, unless its client has returned.
pub(super) fn apply(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &End,
    effects: &mut Vec<Effect>,
) -> Reply {
    if heads.left(rows, &command.session, command.epoch).is_none() {
        return Reply::Fenced;
    }
    let cause = Some(EndCause::Operator);
    end(heads, rows, &command.session, command.stamp, cause, effects);
    Reply::Done
}

/// Whether the session may end to free disk space: its client is absent, and its own queue is dropping messages. A session
/// that refuses publishers has every message that a publisher has waited for, even if it has missed a will.
pub(super) fn may_evict(meta: &Meta) -> bool {
    let is_dropping = meta.marked_ms().is_some() && meta.loss_mark.is_draining;
    is_dropping && meta.owner.is_none() && !meta.limits.refuses_publishers
}

/// Ends a marked session to free disk space, unless its client has returned.
pub(super) fn marked(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &End,
    effects: &mut Vec<Effect>,
) -> Reply {
    let head = heads.left(rows, &command.session, command.epoch);
    if head.is_none_or(|head| !may_evict(&head.meta)) {
        return Reply::Fenced;
    }
    let cause = Some(EndCause::Disk);
    end(heads, rows, &command.session, command.stamp, cause, effects);
    Reply::Done
}

/// Ends an existing session. Its remaining rows do not affect a new session, because their keys have
/// another incarnation; so the same command may create one. `cause` is `None` if the connection
/// reports the end.
pub(super) fn end(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    session: &SessionKey,
    now: Hlc,
    cause: Option<EndCause>,
    effects: &mut Vec<Effect>,
) {
    let Some(head) = heads.remove(session) else {
        return;
    };
    heads.change(session.tenant).end(&head, rows);
    let (prefix, incarnation) = (&head.prefix, head.meta.incarnation);
    rows.delete(META, prefix.meta());
    rows.delete(DEADLINE, prefix.due_session());
    if head.index.is_some() {
        rows.delete(DEADLINE, prefix.due_purge());
    }
    rows.put(DEADLINE, prefix.due_sweep(incarnation), MARK);
    if let Some(cause) = cause {
        effects.push(Effect::Ended {
            session: session.clone(),
            cause,
            queued: head.messages(),
            last_end: head.meta.last_end.map(Box::new),
        });
    }
    effects.push(Effect::SweepDue {
        session: session.clone(),
        incarnation,
    });
    if !head.meta.has_will {
        return;
    }
    // A will is sent at the end of the session at the latest (MQTT-3.1.2-8).
    if let Some(will) = will::find(rows, prefix, head.meta.epoch) {
        let release = Release {
            session,
            prefix,
            epoch: head.meta.epoch,
            expiry_seconds: 0,
            now,
        };
        release.make_due(rows, will, effects);
    }
}
