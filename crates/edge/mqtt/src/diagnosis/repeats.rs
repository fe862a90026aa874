//! Counts trouble that repeats, so that the history gets every occurrence without an entry being created for each.
//!
//! The first occurrence of a kind for a client goes into the history, and opens a counter here. Further ones only add to
//! the counter, until [`Repeats::take_all`] closes it: each second, and before the history is read.

use std::hash::Hash;

use ahash::RandomState;
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::drop_sums::Cause;
use super::history::Filed;

/// Number of locks, so that threads seldom wait for each other.
const PARTS: usize = 32;

/// Maximum number of open counters behind one lock. Trouble without a counter goes into the history each time.
const COUNTERS_MAX: usize = 512;

/// The occurrences that an entry of the history does not have yet.
pub(super) struct Repeated {
    /// `None` if the history does not keep this trouble.
    pub(super) filed: Option<Filed>,
    /// Set if the occurrences are dropped messages.
    pub(super) cause: Option<Cause>,
    pub(super) count: u64,
    /// The time of the latest occurrence, in milliseconds since 1970.
    pub(super) last_ms: u64,
}

#[derive(Default)]
pub(super) struct Repeats {
    hasher: RandomState,
    parts: [Mutex<HashMap<u64, Repeated, RandomState>>; PARTS],
}

impl Repeats {
    pub(super) fn key(&self, alike: impl Hash) -> u64 {
        self.hasher.hash_one(alike)
    }

    /// Adds to the counter. Returns false if none is open.
    pub(super) fn add(&self, key: u64, count: u64, now_ms: u64) -> bool {
        let mut counters = self.parts[key as usize % PARTS].lock();
        let Some(repeated) = counters.get_mut(&key) else {
            return false;
        };
        repeated.count += count;
        repeated.last_ms = now_ms;
        true
    }

    /// Opens a counter, unless another thread has just done so.
    pub(super) fn open(&self, key: u64, filed: Option<Filed>, cause: Option<Cause>) {
        let mut counters = self.parts[key as usize % PARTS].lock();
        if counters.len() < COUNTERS_MAX {
            counters.entry(key).or_insert(Repeated {
                filed,
                cause,
                count: 0,
                last_ms: 0,
            });
        }
    }

    /// Closes all counters, and returns those that have counted something.
    pub(super) fn take_all(&self) -> Vec<Repeated> {
        let mut taken = Vec::new();
        for part in &self.parts {
            let mut counters = part.lock();
            taken.extend(counters.drain().map(|it| it.1).filter(|it| it.count > 0));
        }
        taken
    }
}
