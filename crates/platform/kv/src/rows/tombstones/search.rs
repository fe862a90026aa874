//! Finds the tombstones that did not fit into the list, by reading the rows between their keys.
//!
//! The search reads this node's own store, which may be outdated. That is safe, because a service deletes a tombstone only if
//! it still has the stamp that was read.

use std::ops::Bound;
use std::sync::Arc;

use bifrust_model::Hlc;
use bifrust_storage::{Direction, StorageError};
use bytes::Bytes;

use super::{
    FORGOTTEN_MAX, REMEMBERED_MS, SHORT_KEY_BYTES_MAX, Stamped, Tombstones, is_due, long_bytes,
};
use crate::rows::next_key;
use crate::{QueryError, Then};

/// Rows that one page reads.
const ROWS_MAX: usize = 4_096;

/// A page ends with the row whose key exceeds this sum, in bytes.
const KEY_BYTES_MAX: usize = 1 << 20;

/// Keys among which there are tombstones.
#[derive(Clone)]
pub(super) struct Stretch {
    from: Bytes,
    /// The last key, [shortened](shortened).
    last: Bytes,
    latest: Hlc,
}

fn shortened(key: &[u8]) -> &[u8] {
    &key[..key.len().min(SHORT_KEY_BYTES_MAX)]
}

/// Where the tombstones are that the list lacks.
#[derive(Default)]
pub(super) struct Unlisted {
    /// Is searched when all its tombstones are due. It takes no new ones, which would put the search off again and again.
    sealed: Option<Stretch>,
    open: Option<Stretch>,
    is_reading: bool,
}

impl Unlisted {
    pub(super) fn add(&mut self, removal: &Stamped) {
        let key = Bytes::copy_from_slice(shortened(&removal.key));
        let open = self.open.get_or_insert_with(|| Stretch {
            from: key.clone(),
            last: key.clone(),
            latest: removal.stamp,
        });
        open.latest = open.latest.max(removal.stamp);
        if key < open.from {
            open.from = key;
        } else if key > open.last {
            open.last = key;
        }
    }

    pub(super) fn begin_page(&mut self, now: Hlc) -> Option<Stretch> {
        if self.sealed.is_none() {
            // A stamp from a wrong clock must not hold up the other tombstones.
            let latest_max = Hlc::from_millis(now.millis() + REMEMBERED_MS);
            self.sealed = self.open.take().map(|open| Stretch {
                latest: open.latest.min(latest_max),
                ..open
            });
        }
        let sealed = self.sealed.as_ref();
        let page = sealed.filter(|it| !self.is_reading && is_due(it.latest, now))?;
        self.is_reading = true;
        Some(page.clone())
    }
}

/// One page of the search. The page is repeated if it is dropped before its tombstones were deleted.
pub struct TombstoneSearch {
    tombstones: Arc<Tombstones>,
    keys: Stretch,
    now: Hlc,
}

impl TombstoneSearch {
    pub(super) fn new(tombstones: Arc<Tombstones>, keys: Stretch, now: Hlc) -> Self {
        Self {
            tombstones,
            keys,
            now,
        }
    }

    /// Returns the job for a reader thread. If the page has tombstones, `delete` gets the key of the first one, all of them,
    /// and a callback for whether they were deleted. `go_on` runs when the next page can begin.
    pub fn into_job(
        self,
        delete: impl FnOnce(&[u8], Vec<Stamped>, Then<bool>) + Send + 'static,
        go_on: impl FnOnce() + Send + 'static,
    ) -> Then<Result<(), QueryError>> {
        Box::new(move |turn| {
            if turn.is_err() {
                return;
            }
            let (found, next) = self.read().unwrap_or_else(|error| {
                tracing::warn!(%error, "could not search for old records of removals; they stay until the next start");
                (Vec::new(), None)
            });
            let done = move |is_deleted| {
                if is_deleted {
                    self.finish(next);
                    go_on();
                }
            };
            match found.first().map(|first| first.key.clone()) {
                Some(key) => delete(&key, found, Box::new(done)),
                None => done(true),
            }
        })
    }

    /// Returns the tombstones that are due, and the key at which the next page begins.
    fn read(&self) -> Result<(Vec<Stamped>, Option<Bytes>), StorageError> {
        let (tombstones, from) = (&self.tombstones, Bound::Included(&self.keys.from[..]));
        let snapshot = tombstones.store.snapshot();
        let rows = snapshot.range(
            tombstones.keyspace,
            from,
            Bound::Unbounded,
            Direction::Forward,
        );
        let (mut found, mut bytes) = (Vec::new(), 0);
        for (row, count) in rows.zip(1..) {
            let (key, value) = row?;
            if *shortened(&key) > *self.keys.last {
                break;
            }
            // Short keys are in the list.
            if long_bytes(&key) > 0
                && let Some(stamp) = (tombstones.stamp_of)(value)
                && is_due(stamp, self.now)
            {
                let key = Bytes::copy_from_slice(&key);
                found.push(Stamped { key, stamp });
            }
            bytes += key.len();
            if count == ROWS_MAX || bytes >= KEY_BYTES_MAX || found.len() == FORGOTTEN_MAX {
                return Ok((found, Some(next_key(&key))));
            }
        }
        Ok((found, None))
    }

    fn finish(self, next: Option<Bytes>) {
        self.tombstones.lock().unlisted.sealed = next.map(|from| Stretch {
            from,
            ..self.keys.clone()
        });
    }
}

impl Drop for TombstoneSearch {
    fn drop(&mut self) {
        self.tombstones.lock().unlisted.is_reading = false;
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::mpsc::channel;

    use bifrust_storage::{Keyspace, Store, WriteBatch};

    use super::super::LONG_BYTES_MAX;
    use super::*;

    const KEYSPACE: Keyspace = Keyspace("rows");

    /// Keys that fit into the list.
    const LISTED: u32 = (LONG_BYTES_MAX / KEY_BYTES) as u32;
    const KEY_BYTES: usize = 16 << 10;

    /// A tombstone has its time in milliseconds as its value, and any other row has a word.
    fn tombstones() -> Arc<Tombstones> {
        let stamp_of =
            |row: Bytes| Some(Hlc::from_millis(str::from_utf8(&row).ok()?.parse().ok()?));
        Arc::new(Tombstones::new(
            Store::memory(&[KEYSPACE]),
            KEYSPACE,
            stamp_of,
        ))
    }

    /// The keys of a hundred numbers differ only in their last bytes.
    fn key(number: u32) -> Bytes {
        format!(
            "{:04}{number:0>width$}",
            number / 100,
            width = KEY_BYTES - 4
        )
        .into()
    }

    fn put(tombstones: &Tombstones, key: Bytes, value: String) {
        let mut batch = WriteBatch::default();
        batch.put(KEYSPACE, key, value);
        tombstones.store.write_unsynced(batch).unwrap();
    }

    fn remove(tombstones: &Tombstones, numbers: Range<u32>, ms: u64) {
        for key in numbers.rev().map(key) {
            put(tombstones, key.clone(), ms.to_string());
            let stamp = Hlc::from_millis(ms);
            tombstones.add(&Stamped { key, stamp });
        }
    }

    /// The keys of the next page. `None` if no search is due.
    fn page(tombstones: &Arc<Tombstones>, ms: u64, is_deleted: bool) -> Option<Vec<Bytes>> {
        let (now, (tell, told)) = (Hlc::from_millis(ms), channel());
        let job = tombstones.begin_search(now)?.into_job(
            move |_, found, done| {
                tell.send(found).unwrap();
                done(is_deleted);
            },
            || {},
        );
        assert!(tombstones.begin_search(now).is_none(), "one page at a time");
        job(Ok(()));
        Some(told.iter().flatten().map(|it| it.key).collect())
    }

    fn search(tombstones: &Arc<Tombstones>, ms: u64) -> Vec<Bytes> {
        std::iter::from_fn(|| page(tombstones, ms, true))
            .flatten()
            .collect()
    }

    #[test]
    fn long_keys_beyond_the_list_are_found_when_they_are_due() {
        let tombstones = tombstones();
        remove(&tombstones, 900..900 + LISTED, 1_000);
        remove(&tombstones, 100..400, 1_000);
        assert_eq!(tombstones.lock().listed.len(), LISTED as usize);
        put(&tombstones, key(200), "restored".into());
        assert_eq!(page(&tombstones, 61_000, true), None);
        let expected = (100..400).filter(|number| *number != 200).map(key);
        assert!(search(&tombstones, 61_001).into_iter().eq(expected));

        assert_eq!(
            tombstones.take_due(Hlc::from_millis(70_000)).len(),
            LISTED as usize
        );
        remove(&tombstones, 0..LISTED, 70_000);
        assert_eq!(
            page(&tombstones, 200_000, true),
            None,
            "the list has room again"
        );
    }

    #[test]
    fn later_tombstones_neither_delay_the_search_nor_are_deleted_early() {
        let tombstones = tombstones();
        remove(&tombstones, 900..900 + LISTED, 1_000);
        remove(&tombstones, 0..5, 1_000);
        assert_eq!(page(&tombstones, 2_000, true), None);
        remove(&tombstones, 3..8, 50_000);
        assert!(search(&tombstones, 62_000).into_iter().eq((0..3).map(key)));
        assert!(search(&tombstones, 111_000).ends_with(&Vec::from_iter((3..8).map(key))));
    }

    #[test]
    fn a_stamp_from_a_wrong_clock_does_not_stop_the_search() {
        let tombstones = tombstones();
        remove(&tombstones, 900..900 + LISTED, 1_000);
        remove(&tombstones, 0..1, 1_000);
        remove(&tombstones, 1..2, 1_000_000_000);
        assert_eq!(page(&tombstones, 2_000, true), None);
        assert!(search(&tombstones, 123_000) == [key(0)]);
    }

    #[test]
    fn a_page_is_repeated_until_its_tombstones_are_deleted() {
        let tombstones = tombstones();
        remove(&tombstones, 900..900 + LISTED, 1_000);
        remove(&tombstones, 0..1, 1_000);
        let refused = tombstones.begin_search(Hlc::from_millis(70_000)).unwrap();
        refused.into_job(|_, _, _| panic!("nothing was read"), || {})(Err(QueryError::Failed));
        assert!(page(&tombstones, 70_000, false) == Some(vec![key(0)]));
        assert!(search(&tombstones, 70_000) == [key(0)]);
    }
}
