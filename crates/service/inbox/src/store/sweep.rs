//! Deletes the rows of ended sessions in limited steps. Subscriptions are only deleted after their
//! routes.

use bifrust_kv::Rows;
use bifrust_storage::{Direction, Keyspace};
use bytes::Bytes;

use super::command::Sweep;
use super::head::readable;
use super::heads::Heads;
use super::{Discarded, Effect, Reply, payloads};
use crate::schema::{
    BODY, Cursor, DEADLINE, Entry, EntryRow, KeyRange, META, Prefix, SUB, number_at_end,
};

pub(super) fn apply(
    heads: &mut Heads,
    rows: &mut Rows<'_>,
    command: &Sweep,
    effects: &mut Vec<Effect>,
) -> Reply {
    let prefix = Prefix::new(&command.session);
    let incarnation = command.incarnation;
    let is_alive = heads
        .get(rows, &command.session)
        .is_some_and(|head| head.meta.incarnation == incarnation);
    let mark = prefix.due_sweep(incarnation);
    if is_alive || rows.get(DEADLINE, &mark).is_none() {
        return Reply::Swept { more: false };
    }
    for filter in &command.filters {
        rows.delete(SUB, prefix.subscription(incarnation, filter));
    }
    let mut left = command.limit as usize;
    let stored = rows
        .get(META, &prefix.cursor(incarnation))
        .filter(|_| command.resumes);
    let mut cursor = stored
        .map(|row| readable(Cursor::decode(row)))
        .unwrap_or_default();
    let entries = prefix.entries_from(incarnation, cursor.first_seq);
    let messages = delete_entries(rows, &entries, &mut cursor, &mut left);
    if !messages.is_empty() {
        let session = command.session.clone();
        effects.push(Effect::Discarded { session, messages });
    }
    let blocks = prefix.blocks_from(incarnation, cursor.first_block);
    left -= delete_some(rows, META, &blocks, left, |key, _| {
        cursor.first_block = prefix.block_of(key).map_or(0, |(number, _)| number);
    });
    for range in [
        prefix.all_received(incarnation),
        prefix.all_inbound(incarnation),
        prefix.all_seen(incarnation),
    ] {
        left -= delete_some(rows, META, &range, left, |_, _| ());
    }
    let subscriptions = prefix.all_subscriptions(incarnation);
    let (start, end) = (subscriptions.start(), subscriptions.end());
    if left == 0
        || rows
            .range(SUB, start, end, Direction::Forward)
            .next()
            .is_some()
    {
        if command.resumes {
            rows.put(META, prefix.cursor(incarnation), cursor.encode());
        }
        return Reply::Swept { more: true };
    }
    rows.delete(META, prefix.cursor(incarnation));
    rows.delete(DEADLINE, mark);
    Reply::Swept { more: false }
}

/// Deletes entries while rows are `left`, and advances the cursor. Returns the messages to report.
fn delete_entries(
    rows: &mut Rows<'_>,
    entries: &KeyRange,
    cursor: &mut Cursor,
    left: &mut usize,
) -> Vec<Discarded> {
    let (mut messages, mut sharing) = (Vec::new(), Vec::new());
    *left -= delete_some(rows, BODY, entries, *left, |key, entry| {
        cursor.first_seq = number_at_end(key).unwrap_or(0);
        sharing.extend(EntryRow::peek_shared(&entry).map(|_| entry.clone()));
        messages.extend(discarded(entry));
    });
    if *left > 0 {
        cursor.first_seq = u64::MAX;
    }
    for entry in sharing {
        payloads::release(rows, entry);
    }
    messages
}

/// Deletes up to `limit` rows of a range and passes each one to `show`. Returns the number of
/// deleted rows.
fn delete_some(
    rows: &mut Rows<'_>,
    ks: Keyspace,
    range: &KeyRange,
    limit: usize,
    mut show: impl FnMut(&[u8], Bytes),
) -> usize {
    let found = rows.range(ks, range.start(), range.end(), Direction::Forward);
    let shown = found.take(limit).map(|(key, value)| {
        show(&key, value);
        key
    });
    let keys: Vec<Bytes> = shown.collect();
    let count = keys.len();
    for key in keys {
        rows.delete(ks, key);
    }
    count
}

/// The data to report about a deleted entry. `None` for messages of shared subscriptions: another
/// member got the message, or its loss was already reported.
fn discarded(entry: Bytes) -> Option<Discarded> {
    if Entry::peek_group(&entry) {
        return None;
    }
    // The row is deleted in any case, so a damaged one must not stop the range.
    let Entry { header, message } = EntryRow::decode(entry).ok()?.entry;
    Some(Discarded {
        qos: header.qos,
        // Copy the topic, because a slice would keep the whole entry in memory.
        topic: message.topic.as_str().into(),
        expires_ms: message.expires_ms(),
    })
}
