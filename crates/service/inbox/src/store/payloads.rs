//! Payloads that the entries of many sessions share: writes them, counts their holders, and divides them for a split.

use std::ops::Bound;

use bifrust_kv::Rows;
use bifrust_storage::Direction;
use bytes::Bytes;

use super::head::readable;
use crate::schema::{
    BODY, EntryRow, HOLDERS, Holders, PAYLOAD, SharedPayload, decode_holder_keys,
    encode_holder_keys, encode_payload, holder_keys_row, tenant_prefix,
};

/// What one step before a split may copy and rewrite, exceeded by at most one payload. All ranges of the node wait meanwhile.
const STEP_BYTES: usize = 16 << 20;
const STEP_ROWS: usize = 16_384;

/// A payload whose holders are being written, in the order of their keys.
#[derive(Default)]
pub(super) struct NewPayload {
    key: Option<Bytes>,
    holders: Vec<Bytes>,
    /// Whether a holder is likely to be deleted within milliseconds.
    is_brief: bool,
}

impl NewPayload {
    /// Adds the entry with the key `holder`. Returns the key of the payload.
    pub(super) fn add(&mut self, holder: &Bytes, is_brief: bool) -> Bytes {
        self.holders.push(holder.clone());
        self.is_brief |= is_brief;
        self.key.get_or_insert_with(|| holder.clone()).clone()
    }

    /// Removes a holder that its queue drops again. Returns false if the entry does not have this payload.
    pub(super) fn remove(&mut self, holder: &Bytes) -> bool {
        let found = self.holders.binary_search(holder);
        found.map(|at| self.holders.remove(at)).is_ok()
    }

    /// Writes the rows, unless no session has taken the message.
    pub(super) fn write(self, rows: &mut Rows<'_>, payload: &[u8]) {
        if let Some(key) = self.key {
            write(
                rows,
                key,
                encode_payload(payload),
                &self.holders,
                self.is_brief,
            );
        }
    }
}

fn write(rows: &mut Rows<'_>, key: Bytes, payload: Bytes, keys: &[Bytes], is_brief: bool) {
    let Some(last) = keys.last().cloned() else {
        return;
    };
    let count = keys.len() as u32;
    for (keyspace, key, value) in [
        (PAYLOAD, holder_keys_row(&key), encode_holder_keys(keys)),
        (PAYLOAD, key.clone(), payload),
        (HOLDERS, key, Holders { count, last }.encode()),
    ] {
        if is_brief {
            rows.put_brief(keyspace, key, value);
        } else {
            rows.put(keyspace, key, value);
        }
    }
}

/// Counts an entry with this value as deleted. A shared payload is deleted with its last holder.
pub(super) fn release(rows: &mut Rows<'_>, entry: Bytes) {
    if EntryRow::peek_shared(&entry).is_none() {
        return;
    }
    // The entry is deleted in any case, so damaged rows must not stop the range.
    let shared = EntryRow::decode(entry).ok().and_then(|row| row.shared);
    if let Some(SharedPayload { key, .. }) = shared
        && let Some(Ok(mut holders)) = rows.get(HOLDERS, &key).map(Holders::decode)
    {
        holders.count = holders.count.saturating_sub(1);
        // A copy, because a slice would keep the engine's whole block in memory.
        update(rows, Bytes::copy_from_slice(&key), &holders);
    }
}

fn update(rows: &mut Rows<'_>, key: Bytes, holders: &Holders) {
    if holders.count > 0 {
        return rows.put(HOLDERS, key, holders.encode());
    }
    rows.delete(PAYLOAD, holder_keys_row(&key));
    rows.delete(PAYLOAD, key.clone());
    rows.delete(HOLDERS, key);
}

/// Gives the holders from `at` on their own copy of each payload that is stored before `at`. Returns false if the step
/// has ended before all payloads were divided.
pub(super) fn divide_at(rows: &mut Rows<'_>, at: &Bytes) -> bool {
    // Sessions of different tenants share nothing.
    let (start, end) = (Bound::Included(tenant_prefix(at)), Bound::Excluded(&at[..]));
    let before = rows.range(HOLDERS, start, end, Direction::Forward);
    let crossing: Vec<_> = before
        .map(|(key, value)| (key, readable(Holders::decode(value))))
        .filter(|(_, holders)| holders.last >= *at)
        .take(STEP_ROWS + 1)
        .collect();
    let (mut bytes, mut entries) = (0, 0);
    for (key, holders) in crossing {
        if bytes >= STEP_BYTES || entries >= STEP_ROWS {
            return false;
        }
        let (copied, read) = divide(rows, Bytes::copy_from_slice(&key), &holders, at);
        bytes += copied;
        entries += read.max(1);
    }
    true
}

/// Divides one payload. Returns the number of bytes copied and of entries read.
fn divide(rows: &mut Rows<'_>, key: Bytes, holders: &Holders, at: &Bytes) -> (usize, usize) {
    let list = rows.get(PAYLOAD, &holder_keys_row(&key));
    let (Some(payload), Some(list)) = (rows.get(PAYLOAD, &key), list) else {
        // The salvage of damaged data has lost these rows. Entries without their payload are dropped when they are read.
        let (count, last) = (holders.count, key.clone());
        update(rows, key, &Holders { count, last });
        return (0, 0);
    };
    let mut before = readable(decode_holder_keys(list));
    // Holders beyond the last one got their own copy in an earlier split.
    before.retain(|holder| *holder <= holders.last);
    let behind = before.split_off(before.partition_point(|holder| holder < at));
    let (read, mut copy) = (behind.len(), NewPayload::default());
    for holder in behind {
        let row = rows
            .get(BODY, &holder)
            .map(|it| readable(EntryRow::decode(it)));
        if let Some(EntryRow {
            entry,
            shared: Some(mut shared),
        }) = row
        {
            shared.key = copy.add(&holder, false);
            let value = EntryRow::sharing(&entry.header, &entry.message, &shared);
            rows.put(BODY, holder, value);
        }
    }
    let left = Holders {
        count: holders.count.saturating_sub(copy.holders.len() as u32),
        last: before.pop().unwrap_or_else(|| key.clone()),
    };
    let copied = payload.len();
    update(rows, key, &left);
    if let Some(key) = copy.key {
        write(rows, key, payload, &copy.holders, false);
    }
    (copied, read)
}

/// Checks that each entry finds its shared payload in these rows, and that each payload is counted with exactly the entries
/// that have it. Returns the number of payloads, or what is wrong.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn check(read: &dyn bifrust_storage::Read) -> Result<usize, String> {
    use std::collections::BTreeMap;

    let all = |keyspace| {
        let rows = read.range(
            keyspace,
            Bound::Unbounded,
            Bound::Unbounded,
            Direction::Forward,
        );
        rows.collect::<Result<Vec<_>, _>>()
            .map_err(|error| error.to_string())
    };
    let mut used = BTreeMap::<Bytes, Vec<Bytes>>::new();
    for (key, value) in all(BODY)? {
        if let Some(shared) = readable(EntryRow::decode(value)).shared {
            used.entry(shared.key).or_default().push(key);
        }
    }
    let wanted = used
        .keys()
        .flat_map(|key| [key.clone(), holder_keys_row(key)]);
    let (wanted, stored): (Vec<_>, _) = (wanted.collect(), all(PAYLOAD)?);
    let stored = Vec::from_iter(stored.into_iter().map(|(key, _)| key));
    if stored != wanted {
        return Err(format!(
            "entries need the payloads {wanted:?}, the rows have {stored:?}"
        ));
    }
    let counts = all(HOLDERS)?;
    if !counts.iter().map(|(key, _)| key).eq(used.keys()) {
        return Err(format!(
            "entries need the payloads {wanted:?}, the counts are {counts:?}"
        ));
    }
    for ((key, value), holders) in counts.into_iter().zip(used.values()) {
        let counted = readable(Holders::decode(value));
        let is_inside = |holder| (&key..=&counted.last).contains(&holder);
        if counted.count as usize != holders.len() || !holders.iter().all(is_inside) {
            return Err(format!(
                "payload {key:?} has {counted:?} and the entries {holders:?}"
            ));
        }
    }
    Ok(used.len())
}
