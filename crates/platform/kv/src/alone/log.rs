//! The log of a range: one entry per batch of commands. Of those whose rows are stored, it keeps only
//! the last few, because a range with a single replica has no follower that could need older ones.

use std::ops::Bound;

use bifrust_model::record;
use bifrust_storage::{Direction, Read, WriteBatch};
use bytes::Bytes;

use crate::descriptor::RangeId;
use crate::rows::deferral::ENTRIES_MAX;
use crate::rows::log::{ENTRY_VERSION, Entry, decode, key};
use crate::rows::meta::Progress;
use crate::{OpenError, RAFT_LOG, prefix_end};

/// Number of entries kept before the last one.
const KEPT: u64 = 8;

/// Maximum number of old entries that one batch deletes.
const TRUNCATED_PER_BATCH: u64 = 2 * ENTRIES_MAX;

/// The log of a range.
pub(crate) struct Log {
    range: RangeId,
    term: u64,
    /// Index of the first entry that is not deleted.
    first: u64,
    /// Index of the last entry; 0 if the log is empty.
    last: u64,
}

impl Log {
    /// Opens the log, and returns the entries that are not applied yet.
    pub(crate) fn open(
        read: &dyn Read,
        range: RangeId,
        progress: Progress,
    ) -> Result<(Self, Vec<Entry>), OpenError> {
        let mut log = Self {
            range,
            term: progress.term,
            first: progress.log_first.max(1),
            last: progress.applied,
        };
        let start = key(range, progress.applied);
        let end = prefix_end(&range.0.to_be_bytes());
        let rows = read.range(
            RAFT_LOG,
            Bound::Included(&start),
            end.as_ref().map(Vec::as_slice),
            Direction::Forward,
        );
        let mut unapplied = Vec::new();
        let mut expected = progress.applied;
        for row in rows {
            let (found, bytes) = row?;
            // Index 0 has no entry: a range that has applied nothing starts with 1.
            expected = expected.max(1);
            if found != key(range, expected) {
                break;
            }
            if expected > progress.applied {
                unapplied.push(decode(range, expected, bytes)?);
                log.last = expected;
            }
            expected += 1;
        }
        if progress.applied > 0 && expected == progress.applied {
            return Err(OpenError::Damaged(format!(
                "the log of range {} ends before entry {}, which has been applied",
                range.0, progress.applied
            )));
        }
        Ok((log, unapplied))
    }

    /// Adds an entry to `batch`.
    pub(crate) fn append(&mut self, batch: &mut WriteBatch, commands: Vec<Bytes>) {
        let entry = Entry {
            term: self.term,
            commands,
            ..Entry::default()
        };
        self.last += 1;
        batch.put(
            RAFT_LOG,
            key(self.range, self.last),
            record::encode(ENTRY_VERSION, &entry),
        );
    }

    pub(crate) fn range(&self) -> RangeId {
        self.range
    }

    /// Index of the first entry that is kept.
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// Index of the last entry.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// Deletes old entries. `batch` must complete the rows of all entries.
    pub(crate) fn truncate(&mut self, batch: &mut WriteBatch) {
        let keep_from = self.last.saturating_sub(KEPT);
        let until = keep_from.min(self.first + TRUNCATED_PER_BATCH);
        while self.first < until {
            batch.delete(RAFT_LOG, key(self.range, self.first));
            self.first += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_storage::{Engine, open_memory};

    use super::*;

    const RANGE: RangeId = RangeId(7);

    fn write(engine: &impl Engine, log: &mut Log, entries: u64) {
        for n in 0..entries {
            let mut batch = WriteBatch::new();
            log.append(&mut batch, vec![n.to_be_bytes().to_vec().into()]);
            log.truncate(&mut batch);
            engine.write(batch).unwrap();
        }
    }

    fn progress(applied: u64) -> Progress {
        Progress {
            applied,
            ..Progress::default()
        }
    }

    fn indexes(engine: &impl Engine) -> usize {
        engine
            .range(
                RAFT_LOG,
                Bound::Unbounded,
                Bound::Unbounded,
                Direction::Forward,
            )
            .count()
    }

    #[test]
    fn only_the_last_entries_are_kept() {
        let engine = open_memory(crate::keyspaces());
        let (mut log, _) = Log::open(&engine, RANGE, Progress::default()).unwrap();
        write(&engine, &mut log, 100);
        assert_eq!(log.last(), 100);
        assert_eq!(log.first(), 92);
        assert_eq!(indexes(&engine), 9);
    }

    #[test]
    fn entries_that_are_not_applied_are_returned() {
        let engine = open_memory(crate::keyspaces());
        let (mut log, unapplied) = Log::open(&engine, RANGE, Progress::default()).unwrap();
        assert!(unapplied.is_empty());
        write(&engine, &mut log, 5);
        for applied in 0..=5 {
            let (log, unapplied) = Log::open(&engine, RANGE, progress(applied)).unwrap();
            assert_eq!(log.last(), 5);
            let expected: Vec<Bytes> = (applied..5)
                .map(|n| n.to_be_bytes().to_vec().into())
                .collect();
            let found: Vec<Bytes> = unapplied.into_iter().flat_map(|e| e.commands).collect();
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn a_log_without_the_last_applied_entry_is_reported_as_damaged() {
        let engine = open_memory(crate::keyspaces());
        let (mut log, _) = Log::open(&engine, RANGE, Progress::default()).unwrap();
        write(&engine, &mut log, 5);
        assert!(matches!(
            Log::open(&engine, RANGE, progress(6)),
            Err(OpenError::Damaged(_))
        ));
    }
}
