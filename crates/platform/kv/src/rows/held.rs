//! The index of a held log: the applied entries that a replica has only on disk, for replicas that lag.
//!
//! A held log ends right before [`Progress::log_first`](super::meta::Progress::log_first). It consists of segments, each
//! with a row that has its term and size. So a replica opens and cuts a held log without reading an entry.

use std::ops::{Bound, Range};

use bifrust_model::record;
use bifrust_storage::{Direction, Read, WriteBatch};
use bytes::Bytes;

use super::log;
use crate::group::Position;
use crate::{KV_META, OpenError, RangeId};

const VERSION: u8 = 1;

/// Consecutive entries of one term.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Segment {
    /// Position of the entry before the first one.
    #[prost(message, required, tag = "1")]
    pub(crate) before: Position,
    #[prost(message, required, tag = "2")]
    pub(crate) last: Position,
    /// Approximate size of the entries' rows.
    #[prost(uint64, tag = "3")]
    pub(crate) bytes: u64,
}

impl Segment {
    pub(crate) fn indexes(&self) -> Range<u64> {
        self.before.index + 1..self.last.index + 1
    }

    pub(crate) fn entries(&self) -> u64 {
        self.last.index - self.before.index
    }

    /// Writes the row of a new or longer segment.
    pub(crate) fn put(&self, batch: &mut WriteBatch, range: RangeId) {
        let row = record::encode(VERSION, self);
        batch.put(KV_META, key(range, self.before.index), row);
    }

    /// Deletes the segment with its entries.
    pub(crate) fn delete(&self, batch: &mut WriteBatch, range: RangeId) {
        self.delete_row(batch, range);
        log::delete(batch, range, self.indexes());
    }

    /// Deletes the segment and leaves its entries.
    pub(crate) fn delete_row(&self, batch: &mut WriteBatch, range: RangeId) {
        batch.delete(KV_META, key(range, self.before.index));
    }
}

/// The segments of a range, oldest first.
pub(crate) fn load(read: &dyn Read, range: RangeId) -> Result<Vec<Segment>, OpenError> {
    let (start, end) = (key(range, 0), key(range, u64::MAX));
    let (start, end) = (Bound::Included(&start[..]), Bound::Included(&end[..]));
    let rows = read.range(KV_META, start, end, Direction::Forward);
    rows.map(|row| {
        record::decode(row?.1, VERSION).map_err(|source| OpenError::Record {
            what: format!("the held log of range {}", range.0),
            source,
        })
    })
    .collect()
}

/// Whether the segments follow each other without a gap, up to the entry `last`.
pub(crate) fn ends_at(segments: &[Segment], last: Position) -> bool {
    let next = segments.iter().skip(1).map(|one| one.before).chain([last]);
    let mut pairs = segments.iter().zip(next);
    pairs.all(|(one, next)| one.before.index < one.last.index && one.last == next)
}

fn key(range: RangeId, before: u64) -> Bytes {
    [&b"held/"[..], &log::key(range, before)].concat().into()
}
