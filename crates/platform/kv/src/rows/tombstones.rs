//! Tombstones: small rows that say when another row was removed.
//!
//! A command may reach its range again after later ones were applied. A late copy of a command that
//! creates a row would restore the row after its removal, so the service leaves a tombstone in its
//! place. The leader lists the tombstones here and deletes them when no older command can arrive
//! any more.

use std::collections::VecDeque;

use bifrust_model::Hlc;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::stream::Span;

/// Lifetime of a tombstone. A command that is delayed for longer could restore a removed row.
const REMEMBERED_MS: u64 = 60_000;

/// Tombstones that are kept for their full lifetime. If there are more, the oldest are deleted
/// early.
const REMEMBERED_MAX: usize = 65_536;

/// Tombstones in the list. Those that do not fit are deleted after the next start.
const LISTED_MAX: usize = 2 * REMEMBERED_MAX;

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

/// The tombstones that exist, roughly in the order of their stamps.
#[derive(Debug, Default)]
pub struct Tombstones(Mutex<VecDeque<Stamped>>);

impl Tombstones {
    /// Adds a tombstone.
    pub fn add(&self, removal: Stamped) {
        let mut listed = self.lock();
        if listed.len() == LISTED_MAX {
            listed.pop_front();
        }
        listed.push_back(removal);
    }

    /// Takes tombstones off the list that can be deleted at `now`.
    pub fn take_due(&self, now: Hlc) -> Vec<Stamped> {
        let mut listed = self.lock();
        let excess = listed.len().saturating_sub(REMEMBERED_MAX);
        let is_over = |removal: &Stamped, ms| removal.stamp.millis() + ms < now.millis();
        let is_due = |removal: &Stamped| is_over(removal, REMEMBERED_MS);
        let waits = |first| !is_over(first, REMEMBERED_MS + GATHERED_MS);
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
        listed.drain(..due).collect()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Stamped>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn removal(ms: u64) -> Stamped {
        Stamped {
            key: Bytes::from_static(b"k"),
            stamp: Hlc::from_millis(ms),
        }
    }

    #[test]
    fn a_few_expired_tombstones_wait_for_more() {
        let tombstones = Tombstones::default();
        tombstones.add(removal(1_000));
        tombstones.add(removal(2_000));
        tombstones.add(removal(9_000));
        assert_eq!(tombstones.take_due(Hlc::from_millis(66_000)), []);
        let both = [removal(1_000), removal(2_000)];
        assert_eq!(tombstones.take_due(Hlc::from_millis(66_001)), both);
        assert_eq!(tombstones.take_due(Hlc::from_millis(66_001)), []);
    }

    #[test]
    fn many_expired_tombstones_are_due_at_once() {
        let tombstones = Tombstones::default();
        let due = |ms| tombstones.take_due(Hlc::from_millis(ms)).len();
        (0..=FORGOTTEN_MAX).for_each(|_| tombstones.add(removal(1_000)));
        assert_eq!(due(61_000), 0);
        assert_eq!(due(61_001), FORGOTTEN_MAX);
        assert_eq!(due(61_001), 0);
    }

    #[test]
    fn excess_tombstones_are_due_early_and_the_list_is_bounded() {
        let tombstones = Tombstones::default();
        let due = || tombstones.take_due(Hlc::from_millis(1)).len();
        (1..REMEMBERED_MAX + FORGOTTEN_MAX).for_each(|_| tombstones.add(removal(1)));
        assert_eq!(due(), 0);
        tombstones.add(removal(1));
        assert_eq!(due(), FORGOTTEN_MAX);
        (0..LISTED_MAX).for_each(|_| tombstones.add(removal(1)));
        assert_eq!(tombstones.lock().len(), LISTED_MAX);
    }
}
