//! What a range remembers of the [streams](crate::stream) that commands arrive in: one small row
//! for each, in the keyspace `kv_meta`.

use std::collections::BTreeMap;
use std::ops::Bound;

#[cfg(feature = "testing")]
use bifrust_model::fuzz::check_record;
use bifrust_model::record;
use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::{Direction, Read, StorageError, WriteBatch};
use bytes::{BufMut, Bytes, BytesMut};

use crate::descriptor::RangeId;
use crate::stream::{Mark, StreamId};
use crate::{ExecuteError, KV_META, OpenError, prefix_end};

const VERSION: u8 = 1;

const PREFIX: &[u8] = b"stream/";

/// Streams that a range remembers. A new one replaces the one that was silent for longest; its
/// sender then begins another stream. The limit has to be the same on all replicas.
const STREAMS_MAX: usize = 1_024;

/// The last command that was applied of a stream.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Last {
    #[prost(uint64, tag = "1")]
    number: u64,
    /// Index of its log entry.
    #[prost(uint64, tag = "2")]
    index: u64,
}

/// The streams of a range, with the changes that are not written yet.
#[derive(Default)]
pub(crate) struct Streams {
    last: BTreeMap<StreamId, Last>,
    /// Streams whose rows have to be written or, if they are forgotten, deleted.
    changed: Vec<StreamId>,
}

impl Streams {
    pub(crate) fn load(read: &dyn Read, range: RangeId) -> Result<Self, OpenError> {
        let mut last = BTreeMap::new();
        for row in rows(read, range) {
            let (key, row) = row?;
            let found = record::decode(row, VERSION).map_err(|source| OpenError::Record {
                what: format!("a stream of range {}", range.0),
                source,
            })?;
            let id = key.last_chunk().copied().map(u64::from_be_bytes);
            last.insert(StreamId(id.unwrap_or_default()), found);
        }
        Ok(Self {
            last,
            changed: Vec::new(),
        })
    }

    /// Whether the command was applied before, or can no longer be applied because a later one was.
    pub(crate) fn has(&self, mark: Mark) -> bool {
        let last = self.last.get(&mark.stream);
        last.is_some_and(|last| mark.number <= last.number) && !planted(Fault::RepeatsApplied)
    }

    /// Decides whether a command of the log entry `index` is applied, and remembers it if so.
    pub(crate) fn admit(&mut self, mark: Mark, index: u64) -> Result<(), ExecuteError> {
        if self.has(mark) {
            return Err(ExecuteError::AppliedBefore);
        }
        let Some(last) = self.last.get_mut(&mark.stream) else {
            if mark.after > 0 && !planted(Fault::GapsIgnored) {
                return Err(ExecuteError::OutOfOrder);
            }
            self.begin(mark, index);
            return Ok(());
        };
        if mark.after > last.number && !planted(Fault::GapsIgnored) {
            return Err(ExecuteError::OutOfOrder);
        }
        last.number = mark.number.max(last.number);
        if last.index != index {
            last.index = index;
            self.changed.push(mark.stream);
        }
        Ok(())
    }

    fn begin(&mut self, mark: Mark, index: u64) {
        if self.last.len() >= STREAMS_MAX {
            let streams = self.last.iter().map(|(id, last)| (last.index, *id));
            if let Some((_, silent)) = streams.min() {
                self.last.remove(&silent);
                self.changed.push(silent);
            }
        }
        let number = mark.number;
        self.last.insert(mark.stream, Last { number, index });
        self.changed.push(mark.stream);
    }

    /// Adds the changes since the last call to `batch`.
    pub(crate) fn put(&mut self, range: RangeId, batch: &mut WriteBatch) {
        self.changed.sort_unstable();
        self.changed.dedup();
        for id in self.changed.drain(..) {
            match self.last.get(&id) {
                Some(last) if !planted(Fault::StreamsNotWritten) => {
                    batch.put(KV_META, key(range, id), record::encode(VERSION, last));
                }
                Some(_) => {}
                None => batch.delete(KV_META, key(range, id)),
            }
        }
    }
}

/// The rows of a range's streams, which a snapshot includes.
pub(crate) fn rows(read: &dyn Read, range: RangeId) -> bifrust_storage::Rows<'_> {
    let start = prefix(range);
    let end = prefix_end(&start);
    let end = end.as_ref().map(Vec::as_slice);
    read.range(KV_META, Bound::Included(&start), end, Direction::Forward)
}

/// Deletes these rows.
pub(crate) fn delete(
    read: &dyn Read,
    range: RangeId,
    batch: &mut WriteBatch,
) -> Result<(), StorageError> {
    for row in rows(read, range) {
        batch.delete(KV_META, row?.0);
    }
    Ok(())
}

/// Whether a row with this key belongs to a stream of the range.
pub(crate) fn is_key(range: RangeId, key: &[u8]) -> bool {
    let prefix = prefix(range);
    key.starts_with(&prefix) && key.len() == prefix.len() + 8
}

/// Fuzz check of the rows.
#[cfg(feature = "testing")]
pub(crate) fn check_row(bytes: &Bytes) {
    check_record(
        bytes,
        |bytes| record::decode::<Last>(bytes, VERSION),
        |last| record::encode(VERSION, last),
    );
}

fn prefix(range: RangeId) -> Bytes {
    [PREFIX, &range.0.to_be_bytes()].concat().into()
}

fn key(range: RangeId, stream: StreamId) -> Bytes {
    let mut key = BytesMut::with_capacity(PREFIX.len() + 16);
    key.put_slice(PREFIX);
    key.put_u64(range.0);
    key.put_u64(stream.0);
    key.freeze()
}

#[cfg(test)]
mod tests {
    use bifrust_storage::{Engine, open_memory};

    use super::*;

    const RANGE: RangeId = RangeId(7);

    fn mark(stream: u64, number: u64, after: u64) -> Mark {
        let stream = StreamId(stream);
        Mark {
            stream,
            number,
            after,
        }
    }

    #[test]
    fn a_command_is_applied_once_and_only_after_the_one_before_it() {
        let mut streams = Streams::default();
        let mut admit = |number, after| streams.admit(mark(1, number, after), 5);
        assert_eq!(admit(1, 0), Ok(()));
        assert_eq!(admit(1, 0), Err(ExecuteError::AppliedBefore));
        assert_eq!(admit(3, 2), Err(ExecuteError::OutOfOrder));
        assert_eq!(admit(3, 1), Ok(()));
        assert_eq!(admit(2, 1), Err(ExecuteError::AppliedBefore));
    }

    #[test]
    fn streams_are_found_again_and_the_most_silent_one_makes_room() {
        let engine = open_memory(crate::keyspaces());
        let mut streams = Streams::default();
        for id in 1..=STREAMS_MAX as u64 + 1 {
            streams.admit(mark(id, 1, 0), id).unwrap();
            let mut batch = WriteBatch::new();
            streams.put(RANGE, &mut batch);
            engine.write(batch).unwrap();
        }
        let found = Streams::load(&engine, RANGE).unwrap();
        assert_eq!(found.last, streams.last);
        assert_eq!(found.last.len(), STREAMS_MAX);
        assert!(!found.has(mark(1, 1, 0)) && found.has(mark(2, 1, 0)));
        assert_eq!(rows(&engine, RangeId(8)).count(), 0);
    }
}
