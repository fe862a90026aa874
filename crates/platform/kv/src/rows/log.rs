//! The rows of a range's log: what an entry holds, and how entries are stored and loaded.

use std::ops::Bound;

#[cfg(feature = "testing")]
use bifrust_model::fuzz::check_record;
use bifrust_model::record::{self, RecordError};
use bifrust_storage::{Direction, Read, WriteBatch};
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message as _;

use crate::check::Check;
use crate::descriptor::{Descriptor, RangeId, Split};
use crate::stream::Run;
use crate::{OpenError, RAFT_LOG, group, prefix_end};

pub(crate) const ENTRY_VERSION: u8 = 1;

/// A log entry as it is stored.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Entry {
    /// Term in which it was proposed.
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    /// Commands in the order in which they are applied.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(crate) commands: Vec<Bytes>,
    /// Instead of commands: record of the range's descriptor after a change of replicas.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub(crate) change: Option<Bytes>,
    /// Version of the range's bounds when the commands were proposed; 0 in ranges with one voter,
    /// which are never split.
    #[prost(uint64, tag = "4")]
    pub(crate) boundary: u64,
    /// Instead of commands: a split of the range.
    #[prost(message, optional, tag = "5")]
    pub(crate) split: Option<Split>,
    /// The places of the commands in the streams of their senders; none in ranges with one voter.
    #[prost(message, repeated, tag = "6")]
    pub(crate) runs: Vec<Run>,
    /// Instead of commands: each replica hashes its rows.
    #[prost(message, optional, tag = "7")]
    pub(crate) check: Option<Check>,
}

/// The first byte of the encoded field `check`: its tag, and the wire type of messages.
const CHECK_FIELD: u8 = 7 << 3 | 2;

/// The body of an entry with commands: the entry without its term, which is known only once the
/// entry is in the log.
pub(crate) fn body(commands: Vec<Bytes>, runs: Vec<Run>, boundary: u64) -> Bytes {
    let entry = Entry {
        commands,
        runs,
        boundary,
        ..Entry::default()
    };
    entry.encode_to_vec().into()
}

/// The body of an entry that changes the replicas.
pub(crate) fn change_body(next: &Descriptor) -> Bytes {
    let entry = Entry {
        change: Some(next.encode()),
        ..Entry::default()
    };
    entry.encode_to_vec().into()
}

/// The body of an entry that splits the range.
pub(crate) fn split_body(split: Split) -> Bytes {
    let entry = Entry {
        split: Some(split),
        ..Entry::default()
    };
    entry.encode_to_vec().into()
}

/// The body of an entry at which each replica hashes its rows.
pub(crate) fn check_body(check: Check) -> Bytes {
    let entry = Entry {
        check: Some(check),
        ..Entry::default()
    };
    entry.encode_to_vec().into()
}

/// Whether [`check_body`] has made the body. No other field is set in such an entry.
pub(crate) fn is_check(body: &[u8]) -> bool {
    body.first() == Some(&CHECK_FIELD)
}

/// The descriptor after the change of replicas in `body`.
pub(crate) fn change(body: Bytes) -> Result<Descriptor, RecordError> {
    let change = Entry::decode(body)?.change;
    Descriptor::decode(change.ok_or(RecordError::Invalid("change of replicas"))?)
}

/// Decodes the body of an entry.
pub(crate) fn read(body: Bytes) -> Result<Entry, RecordError> {
    Ok(Entry::decode(body)?)
}

/// Adds the row of a replicated entry to `batch`.
pub(crate) fn put(batch: &mut WriteBatch, range: RangeId, entry: &group::Entry) {
    let term = Entry {
        term: entry.term,
        ..Entry::default()
    };
    // Encoded fields may come in any order, so the body can follow the term as it is.
    let mut row = BytesMut::with_capacity(1 + term.encoded_len() + entry.body.len());
    row.put_u8(ENTRY_VERSION);
    row.put_slice(&term.encode_to_vec());
    row.put_slice(&entry.body);
    batch.put(RAFT_LOG, key(range, entry.index), row.freeze());
}

/// Deletes the rows of entries.
pub(crate) fn delete(batch: &mut WriteBatch, range: RangeId, indexes: std::ops::Range<u64>) {
    for index in indexes {
        batch.delete(RAFT_LOG, key(range, index));
    }
}

/// Loads all entries after the index `before`.
pub(crate) fn load(
    read: &dyn Read,
    range: RangeId,
    before: u64,
) -> Result<Vec<group::Entry>, OpenError> {
    load_page(read, range, before + 1..u64::MAX, usize::MAX)
}

/// Loads entries with these indexes, up to the end of the log or until they have `bytes_max` bytes.
pub(crate) fn load_page(
    read: &dyn Read,
    range: RangeId,
    indexes: std::ops::Range<u64>,
    bytes_max: usize,
) -> Result<Vec<group::Entry>, OpenError> {
    let start = key(range, indexes.start);
    let mut total = 0;
    let end = prefix_end(&range.0.to_be_bytes());
    let end = end.as_ref().map(Vec::as_slice);
    let rows = read.range(RAFT_LOG, Bound::Included(&start), end, Direction::Forward);
    let mut entries: Vec<group::Entry> = Vec::new();
    for (index, row) in indexes.zip(rows) {
        let (found, bytes) = row?;
        if found != key(range, index) {
            return Err(OpenError::Damaged(format!(
                "the log of range {} has entries after {index}, but not {index}",
                range.0
            )));
        }
        total += bytes.len();
        if total > bytes_max && !entries.is_empty() {
            break;
        }
        let entry = decode(range, index, bytes)?;
        let term = entry.term;
        if entries.last().is_some_and(|before| before.term > term) {
            return Err(OpenError::Damaged(format!(
                "entry {index} of range {} has a lower term than the entry before it",
                range.0
            )));
        }
        entries.push(group::Entry {
            index,
            term,
            is_change: entry.change.is_some(),
            body: Entry { term: 0, ..entry }.encode_to_vec().into(),
        });
    }
    Ok(entries)
}

/// Decodes the row of an entry.
pub(crate) fn decode(range: RangeId, index: u64, bytes: Bytes) -> Result<Entry, OpenError> {
    record::decode(bytes, ENTRY_VERSION).map_err(|source| OpenError::Record {
        what: format!("log entry {index} of range {}", range.0),
        source,
    })
}

/// Fuzz check of stored log entries.
#[cfg(feature = "testing")]
pub(crate) fn check_entry(bytes: &Bytes) {
    check_record(
        bytes,
        |bytes| record::decode::<Entry>(bytes, ENTRY_VERSION),
        |entry| record::encode(ENTRY_VERSION, entry),
    );
}

/// Key of the row of an entry.
pub(crate) fn key(range: RangeId, index: u64) -> Bytes {
    let mut key = BytesMut::with_capacity(16);
    key.put_u64(range.0);
    key.put_u64(index);
    key.freeze()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn entries_round_trip(
            term: u64, commands: Vec<Vec<u8>>, change: Option<Vec<u8>>, boundary: u64,
            split: Option<(u64, Vec<u8>, u64)>, check: Option<(u64, bool)>,
        ) {
            let commands = commands.into_iter().map(Bytes::from).collect();
            let split = split.map(|(boundary, key, child)| Split { boundary, key: key.into(), child });
            let change = change.map(Bytes::from);
            let check = check.map(|(time_ms, is_urgent)| Check { time_ms, is_urgent });
            prop_assert!(check.is_none_or(|check| is_check(&check_body(check))));
            let entry = Entry { term, commands, change, boundary, split, runs: Vec::new(), check };
            let bytes = record::encode(ENTRY_VERSION, &entry);
            prop_assert_eq!(decode(RangeId(7), 1, bytes).unwrap(), entry);
        }
    }
}
