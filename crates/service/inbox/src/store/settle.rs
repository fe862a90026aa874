//! Removes entries from the queue that the client has acknowledged. This deletes one row each.

use bifrust_kv::Rows;
use bifrust_model::Qos;

use super::command::Settle;
use super::head::Head;
use super::heads::Heads;
use super::usage_counters::Queued;
use super::{Effect, Reply, payloads};
use crate::schema::{BODY, Block, MARK, META};

/// Settles entries for the connection that owns the session.
pub(super) fn apply(heads: &mut Heads, rows: &mut Rows<'_>, command: &Settle) -> Reply {
    let Some(head) = heads.owned(rows, &command.session, command.epoch) else {
        return Reply::Fenced;
    };
    let (before, after) = settle(head, rows, command);
    heads.change(command.session.tenant).queue(before, after);
    Reply::Done
}

/// Like [`apply`], and counts the `expired` ones among the finished entries, unless a purge has already deleted them.
pub(super) fn with_expired(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &Settle,
    expired: &[u64],
    effects: &mut Vec<Effect>,
) -> Reply {
    if let Some(head) = heads.owned(rows, &command.session, command.epoch) {
        let queued = expired.iter().filter_map(|seq| head.entry(rows, *seq));
        let (session, messages) = (command.session.clone(), queued.count() as u64);
        effects.extend((messages > 0).then_some(Effect::Expired { session, messages }));
    }
    apply(heads, rows, command)
}

/// Settles entries that have moved away from an absent member of a group.
pub(super) fn stored(heads: &mut Heads, rows: &mut Rows<'_>, command: &Settle) -> Reply {
    let Some(head) = heads.left(rows, &command.session, command.epoch) else {
        return Reply::Fenced;
    };
    // These may be the last entries that can move, and the next new one must be reported again.
    head.is_absence_reported = false;
    let (before, after) = settle(head, rows, command);
    heads.change(command.session.tenant).queue(before, after);
    Reply::Done
}

/// Returns what the queue had before and after.
fn settle(head: &mut Head, rows: &mut Rows<'_>, command: &Settle) -> (Queued, Queued) {
    let before = Queued::of(head);
    for seq in &command.received {
        receive(head, rows, *seq);
    }
    for seq in &command.done {
        finish(head, rows, *seq);
    }
    // Once for each page is enough, and saves most commands a read.
    if head.totals().is_some()
        && let Some(seq) = command
            .done
            .iter()
            .find(|seq| seq.is_multiple_of(Block::ENTRIES))
    {
        head.remove_lost(rows, *seq);
    }
    head.note_progress(rows);
    (before, Queued::of(head))
}

/// Handles a PUBREC: the client has the message, so only its number is kept until PUBCOMP.
fn receive(head: &mut Head, rows: &mut Rows<'_>, seq: u64) {
    let queued = head.entry(rows, seq);
    if queued.is_none_or(|queued| queued.qos != Qos::ExactlyOnce) {
        return;
    }
    let incarnation = head.meta.incarnation;
    remove(head, rows, seq);
    head.received.insert(seq);
    rows.put(META, head.prefix.received(incarnation, seq), MARK);
}

fn finish(head: &mut Head, rows: &mut Rows<'_>, seq: u64) {
    if remove(head, rows, seq) {
        return;
    }
    if head.received.remove(&seq) {
        rows.delete(META, head.prefix.received(head.meta.incarnation, seq));
    } else if head.is_paged(seq) {
        // The salvage of damaged data may have lost the entry's page.
        let row = head.prefix.entry(head.meta.incarnation, seq);
        if let Some(entry) = rows.get(BODY, &row) {
            payloads::release(rows, entry);
            head.delete_entry(rows, seq, row);
        }
    }
}

/// Deletes an entry. Returns whether the queue had it.
fn remove(head: &mut Head, rows: &mut Rows<'_>, seq: u64) -> bool {
    let Some(queued) = head.entry(rows, seq) else {
        return false;
    };
    let row = head.prefix.entry(head.meta.incarnation, seq);
    if queued.is_shared
        && let Some(entry) = rows.get(BODY, &row)
    {
        payloads::release(rows, entry);
    }
    head.delete_entry(rows, seq, row);
    true
}
