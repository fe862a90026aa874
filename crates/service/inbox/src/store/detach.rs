//! Ends the connection of a session.

use bifrust_kv::Rows;

use super::command::{Detach, WillFate};
use super::end::end;
use super::head::Head;
use super::heads::Heads;
use super::will::{self, Release};
use super::{Effect, EndCause, Reply};
use crate::EndReport;
use crate::schema::{META, Meta, Prefix};

/// A session expiry of this value means that the session never expires.
pub(super) const NEVER: u32 = u32::MAX;

pub(super) fn apply(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &Detach,
    effects: &mut Vec<Effect>,
) -> Reply {
    let owned = heads
        .get(rows, &command.session)
        .filter(|head| head.meta.epoch == command.epoch);
    let Some(head) = owned else {
        return transient(rows, command, effects);
    };
    if head.meta.owner.is_none() {
        return Reply::Done; // The command was already applied.
    }
    let now_ms = command.stamp.millis();
    note_end(&mut head.meta, command);
    if let Some(expiry_seconds) = command.expiry_seconds {
        head.meta.expiry_seconds = expiry_seconds;
    }
    if head.meta.has_will {
        let (prefix, expiry_seconds) = (&head.prefix, head.meta.expiry_seconds);
        release_will(rows, prefix, command, expiry_seconds, effects);
        // A dropped will is deleted. A due will may still be cancelled by the client's return.
        head.meta.has_will = command.will == WillFate::Due;
    }
    if head.meta.expiry_seconds == 0 {
        // What was sent is only unknown if the connection was lost with its node.
        let is_lost = command.sent_before.is_none();
        let cause = is_lost.then_some(EndCause::ConnectionLost);
        end(heads, rows, &command.session, command.stamp, cause, effects);
        return Reply::Done;
    }
    note_sent(head, rows, command.sent_before);
    note_routed(head, rows, &command.routed);
    let expiry_ms = u64::from(head.meta.expiry_seconds) * 1000;
    head.meta.owner = None;
    head.meta.expires_ms =
        (head.meta.expiry_seconds != NEVER).then(|| now_ms.saturating_add(expiry_ms));
    head.deadline.owner = None;
    head.deadline.due_ms = head.meta.expires_ms;
    head.write_meta(rows);
    head.write_deadline(rows);
    head.write_cursor(rows);
    if let Some(at_ms) = head.meta.expires_ms {
        effects.push(Effect::SessionDue {
            session: command.session.clone(),
            epoch: command.epoch,
            at_ms,
        });
    }
    Reply::Done
}

/// Ends the connection of a transient session, which has no rows except for its will.
fn transient(rows: &mut Rows<'_>, command: &Detach, effects: &mut Vec<Effect>) -> Reply {
    let prefix = Prefix::new(&command.session);
    if release_will(rows, &prefix, command, 0, effects) {
        Reply::Done
    } else {
        Reply::Fenced
    }
}

/// Drops the connection's will or makes it due. Returns whether there was a will.
fn release_will(
    rows: &mut Rows<'_>,
    prefix: &Prefix,
    command: &Detach,
    expiry_seconds: u32,
    effects: &mut Vec<Effect>,
) -> bool {
    let Some(found) = will::find(rows, prefix, command.epoch) else {
        return false;
    };
    let is_armed = found.due.is_none();
    match command.will {
        WillFate::Dropped if is_armed => will::delete(rows, prefix, command.epoch),
        WillFate::Due if is_armed => {
            let release = Release {
                session: &command.session,
                prefix,
                epoch: command.epoch,
                expiry_seconds,
                now: command.stamp,
            };
            release.make_due(rows, found, effects);
        }
        WillFate::Dropped | WillFate::Due => {} // The command was already applied.
    }
    true
}

/// Without a report, the record of an earlier connection is removed, because it would pass for the record of this one.
fn note_end(meta: &mut Meta, command: &Detach) {
    meta.last_end = command.report.0.as_ref().map(|report| match report {
        EndReport::Now {
            reason,
            reason_code,
        } => meta.ended(command.stamp, *reason, *reason_code),
        EndReport::Earlier {
            reason,
            reason_code,
            ended_ms,
        } => meta.ended(
            bifrust_model::Hlc::from_millis(*ended_ms),
            *reason,
            *reason_code,
        ),
        EndReport::Saved(ended) => **ended,
    });
    meta.address = None;
}

fn note_sent(head: &mut Head, rows: &Rows<'_>, sent_before: Option<u64>) {
    let sent_before = sent_before.map_or_else(
        || head.sent_before(rows),
        |seq| seq.min(head.tail.next_seq()),
    );
    head.meta.sent_before = head.meta.sent_before.max(sent_before);
}

fn note_routed(head: &mut Head, rows: &mut Rows<'_>, routed: &[u16]) {
    for packet_id in routed {
        let Some(inbound) = head.inbound.get_mut(packet_id) else {
            continue;
        };
        if !inbound.is_routed {
            inbound.is_routed = true;
            let key = head.prefix.inbound(head.meta.incarnation, *packet_id);
            rows.put(META, key, inbound.encode());
        }
    }
}
