//! Deletes the rows of ended sessions in limited steps. Subscriptions are only deleted after their
//! routes.

use bifrust_kv::Rows;
use bifrust_storage::{Direction, Keyspace};
use bytes::Bytes;

use super::command::Sweep;
use super::heads::Heads;
use super::{Discarded, Effect, Reply, payloads};
use crate::schema::{BODY, DEADLINE, Entry, EntryRow, KeyRange, META, Prefix, SUB};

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
    let (mut messages, mut sharing) = (Vec::new(), Vec::new());
    let entries = prefix.all_entries(incarnation);
    left -= delete_some(rows, BODY, &entries, left, |entry| {
        sharing.extend(EntryRow::peek_shared(&entry).map(|_| entry.clone()));
        messages.extend(discarded(entry));
    });
    for entry in sharing {
        payloads::release(rows, entry);
    }
    if !messages.is_empty() {
        let session = command.session.clone();
        effects.push(Effect::Discarded { session, messages });
    }
    for range in [
        prefix.all_received(incarnation),
        prefix.all_inbound(incarnation),
        prefix.all_seen(incarnation),
        prefix.all_blocks(incarnation),
    ] {
        left -= delete_some(rows, META, &range, left, |_| ());
    }
    let subscriptions = prefix.all_subscriptions(incarnation);
    let is_subscribed = rows
        .range(
            SUB,
            subscriptions.start(),
            subscriptions.end(),
            Direction::Forward,
        )
        .next()
        .is_some();
    if left == 0 || is_subscribed {
        return Reply::Swept { more: true };
    }
    rows.delete(META, prefix.cursor(incarnation));
    rows.delete(DEADLINE, mark);
    Reply::Swept { more: false }
}

/// Deletes up to `limit` rows of a range and passes each value to `show`. Returns the number of
/// deleted rows.
fn delete_some(
    rows: &mut Rows<'_>,
    ks: Keyspace,
    range: &KeyRange,
    limit: usize,
    mut show: impl FnMut(Bytes),
) -> usize {
    let found = rows.range(ks, range.start(), range.end(), Direction::Forward);
    let shown = found.take(limit).map(|(key, value)| {
        show(value);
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
