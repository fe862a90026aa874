//! Removes entries from the queue that the client has acknowledged. This deletes one row each.

use bifrust_kv::Rows;
use bifrust_model::Qos;
use bytes::Bytes;

use super::command::{Settle, SettleMode};
use super::head::Head;
use super::heads::Heads;
use super::queue::Summary;
use super::usage_counters::Queued;
use super::{Effect, Reply, payloads};
use crate::schema::{BODY, Block, MARK, META};

pub(super) fn apply(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &Settle,
    effects: &mut Vec<Effect>,
) -> Reply {
    let is_connected = matches!(command.mode, SettleMode::Connected { .. });
    let Some(head) = heads.in_epoch(rows, &command.session, command.epoch, is_connected) else {
        return Reply::Fenced;
    };
    if let SettleMode::Connected { expired } = &command.mode {
        // A purge has counted the expired entries that it has already deleted.
        let queued = expired.iter().filter_map(|seq| head.entry(rows, *seq));
        let messages = queued.count() as u64;
        effects.extend((messages > 0).then(|| Effect::Expired {
            session: command.session.clone(),
            messages,
        }));
    }
    let (before, after) = settle(head, rows, command);
    // Only an insert knows the room, and none may follow.
    if head.meta.loss_mark.is_draining && head.messages() == 0 {
        head.end_draining(rows);
    }
    head.remind_of_loss(|| command.session.clone(), effects);
    heads.change(command.session.tenant).queue(before, after);
    Reply::Done
}

/// Returns what the queue had before and after.
fn settle(head: &mut Head, rows: &mut Rows<'_>, command: &Settle) -> (Queued, Queued) {
    let before = Queued::of(head);
    for seq in &command.received {
        receive(head, rows, *seq);
    }
    let is_next_in_block = |a: &u64, b: &u64| a < b && Block::of(*a) == Block::of(*b);
    for seqs in command.done.chunk_by(is_next_in_block) {
        if !remove_from_page(head, rows, seqs) {
            seqs.iter().for_each(|seq| finish(head, rows, *seq));
        }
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
    let row = release_payload(head, rows, seq, queued);
    head.delete_entry(rows, seq, row);
    true
}

/// Deletes ascending entries of one block, if all are in a page. Encoding the page for each entry would double the cost
/// of delivering a long queue.
fn remove_from_page(head: &mut Head, rows: &mut Rows<'_>, seqs: &[u64]) -> bool {
    let Some(entries) = head.paged_summaries(rows, seqs) else {
        return false;
    };
    for (seq, queued) in seqs.iter().zip(entries) {
        let row = release_payload(head, rows, *seq, queued);
        rows.delete(BODY, row);
    }
    head.remove_paged(rows, seqs);
    true
}

/// Releases an entry's shared payload, if it has one. Returns the entry's key.
fn release_payload(head: &Head, rows: &mut Rows<'_>, seq: u64, queued: Summary) -> Bytes {
    let row = head.prefix.entry(head.meta.incarnation, seq);
    if queued.is_shared
        && let Some(entry) = rows.get(BODY, &row)
    {
        payloads::release(rows, entry);
    }
    row
}
