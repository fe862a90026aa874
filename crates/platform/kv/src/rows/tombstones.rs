//! Tombstones: small rows that say when another row was removed.
//!
//! A command may reach its range again after later ones were applied. A late copy of a command that
//! creates a row would restore the row after its removal, so the service leaves a tombstone in its
//! place. The leader lists the tombstones here and deletes them when no older command can arrive
//! any more. Long keys that do not fit into the list are found again by a [`search`].

mod search;

use std::collections::VecDeque;
use std::sync::Arc;

use bifrust_model::Hlc;
use bifrust_storage::{Keyspace, Store};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

pub use self::search::TombstoneSearch;
use self::search::Unlisted;
use crate::stream::Span;

/// Lifetime of a tombstone. A command that is delayed for longer could restore a removed row.
const REMEMBERED_MS: u64 = 60_000;

/// Tombstones that are kept for their full lifetime. If there are more, the oldest are deleted
/// early.
const REMEMBERED_MAX: usize = 65_536;

/// Tombstones in the list. Those that do not fit are deleted after the next start.
const LISTED_MAX: usize = 2 * REMEMBERED_MAX;

/// A key with more bytes is long. Topics and filters can have 16 KiB, so the number of keys alone does not bound the list.
const SHORT_KEY_BYTES_MAX: usize = 256;

/// Bytes of all long keys in the list.
const LONG_BYTES_MAX: usize = 256 << 10;

/// Tombstones deleted with one command: a command for each would cost as much as the removal.
const FORGOTTEN_MAX: usize = 256;

/// How much longer a few expired tombstones wait for more, to be deleted together.
const GATHERED_MS: u64 = 5_000;

/// A key, and the stamp of a command that changed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stamped {
    /// Key of the row.
    pub key: Bytes,
    /// Stamp of the command.
    pub stamp: Hlc,
}

impl Stamped {
    /// The span of these keys. `None` if there are none.
    pub fn span(all: &[Self]) -> Option<Span> {
        Span::over(all.iter().map(|one| one.key.clone()))
    }

    /// Those with keys before `at`, and the others.
    pub fn divide(all: Vec<Self>, at: &[u8]) -> [Vec<Self>; 2] {
        let (before, behind) = all.into_iter().partition(|one| *one.key < *at);
        [before, behind]
    }
}

/// The tombstones of a service that this node has to delete.
pub struct Tombstones {
    store: Store,
    keyspace: Keyspace,
    stamp_of: fn(Bytes) -> Option<Hlc>,
    list: Mutex<List>,
}

#[derive(Default)]
struct List {
    /// Roughly in the order of the stamps.
    listed: VecDeque<Stamped>,
    long_bytes: usize,
    unlisted: Unlisted,
}

impl List {
    fn pop(&mut self) -> Option<Stamped> {
        let oldest = self.listed.pop_front()?;
        self.long_bytes -= long_bytes(&oldest.key);
        Some(oldest)
    }
}

fn long_bytes(key: &[u8]) -> usize {
    match key.len() {
        ..=SHORT_KEY_BYTES_MAX => 0,
        bytes => bytes,
    }
}

fn is_due(stamp: Hlc, now: Hlc) -> bool {
    stamp.millis() + REMEMBERED_MS < now.millis()
}

impl Tombstones {
    /// For the tombstones in `keyspace`. `stamp_of` gets the value of a row, and returns its stamp if the row is a
    /// tombstone.
    pub fn new(store: Store, keyspace: Keyspace, stamp_of: fn(Bytes) -> Option<Hlc>) -> Self {
        Self {
            store,
            keyspace,
            stamp_of,
            list: Mutex::default(),
        }
    }

    /// Adds a tombstone.
    pub fn add(&self, removal: &Stamped) {
        let (mut list, bytes) = (self.lock(), long_bytes(&removal.key));
        if list.long_bytes + bytes > LONG_BYTES_MAX {
            return list.unlisted.add(removal);
        }
        if list.listed.len() == LISTED_MAX {
            list.pop();
        }
        list.long_bytes += bytes;
        list.listed.push_back(Stamped {
            // The key is a part of a log entry, which would stay in memory with the payloads of its other commands.
            key: Bytes::copy_from_slice(&removal.key),
            stamp: removal.stamp,
        });
    }

    /// Begins the next page of the search for tombstones that did not fit into the list. `None` if none of them can be
    /// deleted at `now`, or the previous page is still in progress.
    pub fn begin_search(self: &Arc<Self>, now: Hlc) -> Option<TombstoneSearch> {
        let page = self.lock().unlisted.begin_page(now)?;
        Some(TombstoneSearch::new(self.clone(), page, now))
    }

    /// Takes tombstones off the list that can be deleted at `now`.
    pub fn take_due(&self, now: Hlc) -> Vec<Stamped> {
        let mut list = self.lock();
        let listed = &list.listed;
        let excess = listed.len().saturating_sub(REMEMBERED_MAX);
        let is_due = |removal: &Stamped| is_due(removal.stamp, now);
        let waits =
            |first: &Stamped| first.stamp.millis() + REMEMBERED_MS + GATHERED_MS >= now.millis();
        let has_few = !listed.get(FORGOTTEN_MAX - 1).is_some_and(is_due);
        if excess < FORGOTTEN_MAX && has_few && listed.front().is_none_or(waits) {
            return Vec::new();
        }
        // The list is only roughly in order, so an expired tombstone may wait behind a later one.
        let due = listed
            .iter()
            .enumerate()
            .take(FORGOTTEN_MAX)
            .take_while(|(at, removal)| *at < excess || is_due(removal))
            .count();
        std::iter::from_fn(|| list.pop()).take(due).collect()
    }

    fn lock(&self) -> MutexGuard<'_, List> {
        self.list.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty() -> Tombstones {
        let keyspace = Keyspace("tombstones");
        Tombstones::new(Store::memory(&[keyspace]), keyspace, |_| None)
    }

    fn removal(ms: u64) -> Stamped {
        Stamped {
            key: Bytes::from_static(b"k"),
            stamp: Hlc::from_millis(ms),
        }
    }

    #[test]
    fn a_few_expired_tombstones_wait_for_more() {
        let tombstones = empty();
        tombstones.add(&removal(1_000));
        tombstones.add(&removal(2_000));
        tombstones.add(&removal(9_000));
        assert_eq!(tombstones.take_due(Hlc::from_millis(66_000)), []);
        let both = [removal(1_000), removal(2_000)];
        assert_eq!(tombstones.take_due(Hlc::from_millis(66_001)), both);
        assert_eq!(tombstones.take_due(Hlc::from_millis(66_001)), []);
    }

    #[test]
    fn a_listed_key_keeps_no_log_entry_in_memory() {
        let (tombstones, entry) = (empty(), Bytes::from(vec![0; 1_000]));
        tombstones.add(&Stamped {
            key: entry.slice(..10),
            ..removal(1)
        });
        assert!(entry.is_unique());
    }

    #[test]
    fn many_expired_tombstones_are_due_at_once() {
        let tombstones = empty();
        let due = |ms| tombstones.take_due(Hlc::from_millis(ms)).len();
        (0..=FORGOTTEN_MAX).for_each(|_| tombstones.add(&removal(1_000)));
        assert_eq!(due(61_000), 0);
        assert_eq!(due(61_001), FORGOTTEN_MAX);
        assert_eq!(due(61_001), 0);
    }

    #[test]
    fn excess_tombstones_are_due_early_and_the_list_is_bounded() {
        let tombstones = empty();
        let due = || tombstones.take_due(Hlc::from_millis(1)).len();
        (1..REMEMBERED_MAX + FORGOTTEN_MAX).for_each(|_| tombstones.add(&removal(1)));
        assert_eq!(due(), 0);
        tombstones.add(&removal(1));
        assert_eq!(due(), FORGOTTEN_MAX);
        (0..LISTED_MAX).for_each(|_| tombstones.add(&removal(1)));
        assert_eq!(tombstones.lock().listed.len(), LISTED_MAX);
    }
}
