//! Makes the ranges of a store usable again after an operator has accepted the loss of synced writes.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::mpsc;
use std::time::Duration;

use bifrust_storage::{Direction, Read, StorageError, Store, WriteBatch};
use bytes::Bytes;

use super::meta::{self, Progress};
use super::{held, log};
use crate::{KV_META, OpenError, RAFT_LOG, RangeId, group, prefix_end};

/// Terms that a replica skips: more than a range goes through in the time that one journal covers.
/// So the replica cannot vote twice in a term, and a leader that counts on its lost entries steps down.
const SKIPPED_TERMS: u64 = 1 << 20;

/// A later time counts as this one, so that terms stay far below the limit for messages, 2^62.
const UNIX_SECONDS_MAX: u64 = 1 << 40;

/// Entries of a held log that one batch deletes.
const DELETED_MAX: usize = 1_024;

/// The term of each stored entry, by index.
type Terms = BTreeMap<u64, u64>;

/// Closes the gaps in the logs of the ranges of these services. Call it before the ranges are opened.
/// Returns when the changes are durable, and can be repeated. `now` is the time since the Unix epoch.
pub fn repair_after_loss(store: &Store, services: &[&str], now: Duration) -> Result<(), OpenError> {
    let mut batch = WriteBatch::new();
    for service in services {
        for range in meta::ranges(store.read(), service)? {
            let found = meta::progress(store.read(), range)?;
            delete_held_log(store, range, found.log_first)?;
            let terms = terms(store.read(), range)?;
            // A range that was never shared has no commit index.
            let is_replicated = found.commit > 0 || found.is_blank;
            let (progress, last) = if is_replicated {
                mend_replicated(found, &terms, now)
            } else {
                if found.applied > 0 && !terms.contains_key(&found.applied) {
                    log::put(&mut batch, range, &empty_entry(found));
                }
                (found, run_end(&terms, found.applied))
            };
            let kept = progress.log_first..=last;
            for index in terms.keys().filter(|index| !kept.contains(index)) {
                batch.delete(RAFT_LOG, log::key(range, *index));
            }
            batch.put(KV_META, meta::progress_key(range), progress.encode());
        }
    }
    let (tell, told) = mpsc::channel();
    store.write(batch, Box::new(move || tell.send(()).unwrap_or_default()))?;
    told.recv()
        .map_err(|_| OpenError::Storage(StorageError::Closed))
}

/// Deletes the entries before `log_first`: a held log may have gaps too, and a snapshot can replace it.
fn delete_held_log(store: &Store, range: RangeId, log_first: u64) -> Result<(), OpenError> {
    // The segments go first, so that none refers to deleted entries after a crash.
    let mut batch = WriteBatch::new();
    for segment in held::load(store.read(), range)? {
        segment.delete_row(&mut batch, range);
    }
    // A scan also finds the entries of segments that were lost.
    let (mut after, end) = (log::key(range, 0), log::key(range, log_first.max(1)));
    loop {
        let (start, end) = (Bound::Excluded(&after[..]), Bound::Excluded(&end[..]));
        let rows = store.read().range(RAFT_LOG, start, end, Direction::Forward);
        for row in rows.take(DELETED_MAX) {
            // A slice would keep the entry's block in memory.
            after = Bytes::copy_from_slice(&row?.0);
            batch.delete(RAFT_LOG, after.clone());
        }
        if batch.is_empty() {
            break;
        }
        store.write_unsynced(std::mem::take(&mut batch))?;
    }
    Ok(())
}

/// The progress of a replica whose log has no gap, and the index of its last entry.
fn mend_replicated(found: Progress, terms: &Terms, now: Duration) -> (Progress, u64) {
    // The lost writes may include the skip after an earlier loss. Only the time is certain to be beyond that one.
    let term_min = now.as_secs().min(UNIX_SECONDS_MAX) * SKIPPED_TERMS;
    let mut progress = Progress {
        term: found.term.saturating_add(SKIPPED_TERMS).max(term_min),
        vote: 0,
        ..found
    };
    let mut last = run_end(terms, found.log_first.saturating_sub(1));
    if last < found.applied {
        // The gap is among applied entries, which only followers that lag would need.
        let nearest = (terms.range(found.applied..).next()).or_else(|| terms.last_key_value());
        progress.log_first = found.applied + 1;
        progress.before_term = nearest.map_or(found.term, |(_, term)| *term);
        last = run_end(terms, found.applied);
    }
    progress.commit = found.commit.min(last);
    (progress, last)
}

/// The index up to which entries follow `before` without a gap, and without a lower term.
fn run_end(terms: &Terms, before: u64) -> u64 {
    let mut last = before;
    while terms
        .get(&(last + 1))
        .is_some_and(|term| Some(term) >= terms.get(&last))
    {
        last += 1;
    }
    last
}

/// Stands in for the last applied entry, which a range with one replica expects to find.
fn empty_entry(progress: Progress) -> group::Entry {
    group::Entry {
        index: progress.applied,
        term: progress.term,
        is_change: false,
        body: Bytes::new(),
    }
}

fn terms(read: &dyn Read, range: RangeId) -> Result<Terms, OpenError> {
    let start = range.0.to_be_bytes();
    let end = prefix_end(&start);
    let end = end.as_ref().map(Vec::as_slice);
    let mut terms = Terms::new();
    for row in read.range(RAFT_LOG, Bound::Included(&start), end, Direction::Forward) {
        let (key, bytes) = row?;
        if let Some(index) = key.last_chunk().copied().map(u64::from_be_bytes) {
            terms.insert(index, log::decode(range, index, bytes)?.term);
        }
    }
    Ok(terms)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bifrust_model::NodeId;
    use bifrust_storage::{Engine, Keyspace, Rows};
    use parking_lot::Mutex;

    use super::*;
    use crate::Core;

    const RANGE: RangeId = RangeId(1);

    /// Mends a log with the entries 2 to 9 except `lost`, of which those up to 6 are applied.
    fn mended(commit: u64, lost: u64) -> (Progress, Vec<u64>) {
        let store = Store::memory(crate::keyspaces());
        let mut batch = Core::first_rows(RANGE, "notes", &[NodeId(1)]);
        let progress = Progress {
            applied: 6,
            term: 3,
            vote: 1,
            commit,
            ..Progress::FIRST
        };
        batch.put(KV_META, meta::progress_key(RANGE), progress.encode());
        for applied in (2..=9).filter(|index| *index != lost) {
            let entry = empty_entry(Progress {
                applied,
                ..progress
            });
            log::put(&mut batch, RANGE, &entry);
        }
        store.write_unsynced(batch).unwrap();
        repair_after_loss(&store, &["notes"], Duration::ZERO).unwrap();
        let indexes = terms(store.read(), RANGE).unwrap().into_keys().collect();
        (meta::progress(store.read(), RANGE).unwrap(), indexes)
    }

    #[test]
    fn a_replica_keeps_the_entries_next_to_the_applied_one_and_skips_terms() {
        let (progress, indexes) = mended(9, 4);
        assert_eq!(indexes, [7, 8, 9]);
        assert_eq!((progress.log_first, progress.before_term), (7, 3));
        assert_eq!((progress.term, progress.vote), (3 + SKIPPED_TERMS, 0));
        let (progress, indexes) = mended(9, 8);
        assert_eq!(indexes, [2, 3, 4, 5, 6, 7]);
        assert_eq!((progress.log_first, progress.commit), (2, 7));
    }

    /// An engine that records its batches.
    struct Recorder(Store, Arc<Mutex<Vec<WriteBatch>>>);

    impl Read for Recorder {
        fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
            self.0.read().get(ks, key)
        }

        fn range<'a>(
            &'a self,
            ks: Keyspace,
            start: Bound<&[u8]>,
            end: Bound<&[u8]>,
            direction: Direction,
        ) -> Rows<'a> {
            self.0.read().range(ks, start, end, direction)
        }
    }

    impl Engine for Recorder {
        fn write(&self, batch: WriteBatch) -> Result<(), StorageError> {
            self.1.lock().push(batch.clone());
            self.0.write_unsynced(batch)
        }

        fn sync(&self) -> Result<(), StorageError> {
            Ok(())
        }

        fn snapshot(&self) -> Box<dyn Read> {
            self.0.snapshot()
        }

        fn check(&self) -> Result<(), StorageError> {
            Ok(())
        }

        fn disk_bytes(&self) -> u64 {
            0
        }
    }

    /// A log with the entries 1 to 3,001. All but the last are held, and the row of the second segment is lost.
    fn with_held_log() -> Store {
        let store = Store::memory(crate::keyspaces());
        let mut batch = Core::first_rows(RANGE, "notes", &[NodeId(1)]);
        let progress = Progress {
            applied: 3_001,
            commit: 3_001,
            log_first: 3_001,
            ..Progress::FIRST
        };
        batch.put(KV_META, meta::progress_key(RANGE), progress.encode());
        for index in 1..=3_001 {
            let entry = group::Entry {
                index,
                ..empty_entry(progress)
            };
            log::put(&mut batch, RANGE, &entry);
        }
        for before in [0, 2_000] {
            let mut segment = held::Segment::default();
            (segment.before.index, segment.last.index) = (before, before + 1_000);
            segment.put(&mut batch, RANGE);
        }
        store.write_unsynced(batch).unwrap();
        store
    }

    #[test]
    fn a_held_log_is_deleted_in_small_batches_and_a_crash_may_follow_each() {
        let recorded = Arc::new(Mutex::new(Vec::new()));
        let store = Store::over(Recorder(with_held_log(), recorded.clone()));
        repair_after_loss(&store, &["notes"], Duration::ZERO).unwrap();
        let batches = recorded.lock().clone();
        let sizes: Vec<_> = batches.iter().map(WriteBatch::len).collect();
        assert_eq!(sizes, [2 + 1_024, 1_024, 952, 1]);
        for written in 1..=batches.len() {
            let store = with_held_log();
            for batch in &batches[..written] {
                store.write_unsynced(batch.clone()).unwrap();
            }
            assert!(held::load(store.read(), RANGE).unwrap().is_empty());
            repair_after_loss(&store, &["notes"], Duration::ZERO).unwrap();
            assert!(terms(store.read(), RANGE).unwrap().into_keys().eq([3_001]));
        }
    }

    #[test]
    fn a_second_loss_skips_the_terms_that_followed_the_first() {
        let term_at = |seconds| {
            let now = Duration::from_secs(seconds);
            mend_replicated(Progress::FIRST, &Terms::new(), now).0.term
        };
        assert!(term_at(1_800_000_001) > term_at(1_800_000_000) + 1_000);
        assert!(term_at(u64::MAX) < 1 << 61);
    }

    #[test]
    fn a_range_that_is_not_shared_gets_its_applied_entry_back_and_ends_at_a_gap() {
        assert_eq!(mended(0, 6).1, [2, 3, 4, 5, 6, 7, 8, 9]);
        assert_eq!(mended(0, 8).1, [2, 3, 4, 5, 6, 7]);
    }
}
