//! Removes entries from the queue that the client has acknowledged. This deletes one row each.

use bifrust_kv::Rows;
use bifrust_model::Qos;

use super::Reply;
use super::command::Settle;
use super::head::Head;
use super::heads::Heads;
use super::usage_counters::Queued;
use crate::schema::{BODY, MARK, META};

pub(super) fn apply(heads: &mut Heads, rows: &mut Rows<'_>, command: &Settle) -> Reply {
    let owned = heads.owned(rows, &command.session, command.epoch);
    let Some(head) = owned else {
        return Reply::Fenced;
    };
    let before = Queued::of(head);
    for seq in &command.received {
        receive(head, rows, *seq);
    }
    for seq in &command.done {
        finish(head, rows, *seq);
    }
    head.note_progress(rows);
    let after = Queued::of(head);
    heads.change(command.session.tenant).queue(before, after);
    Reply::Done
}

/// Handles a PUBREC: the client has the message, so only its number is kept until PUBCOMP.
fn receive(head: &mut Head, rows: &mut Rows<'_>, seq: u64) {
    let queued = head.queue.get(seq);
    if queued.is_none_or(|held| held.qos != Qos::ExactlyOnce) {
        return;
    }
    let incarnation = head.meta.incarnation;
    head.queue.remove(seq);
    head.received.insert(seq);
    rows.delete(BODY, head.prefix.entry(incarnation, seq));
    rows.put(META, head.prefix.received(incarnation, seq), MARK);
}

fn finish(head: &mut Head, rows: &mut Rows<'_>, seq: u64) {
    let incarnation = head.meta.incarnation;
    if head.queue.remove(seq).is_some() {
        rows.delete(BODY, head.prefix.entry(incarnation, seq));
    } else if head.received.remove(&seq) {
        rows.delete(META, head.prefix.received(incarnation, seq));
    }
}
