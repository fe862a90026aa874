//! Tells whether a topic was matched before, so that only topics that are used repeatedly take room in
//! a cache.

use std::sync::atomic::{AtomicU16, Ordering};

use ahash::RandomState;
use bifrust_model::TenantNumber;

/// Topics that are remembered at most; a new one replaces another one at its place.
const PLACES: usize = 65_536;

/// Hashes of topics that were matched lately.
pub struct Recent {
    places: Box<[AtomicU16]>,
    hasher: RandomState,
}

impl Default for Recent {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for Recent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recent").finish_non_exhaustive()
    }
}

impl Recent {
    /// No topics.
    pub fn new() -> Self {
        Self {
            places: (0..PLACES).map(|_| AtomicU16::new(0)).collect(),
            hasher: RandomState::new(),
        }
    }

    /// No topics, and the same hashes in each process.
    pub fn with_seed(seed: u64) -> Self {
        Self {
            hasher: RandomState::with_seeds(seed, 0, 0, 0),
            ..Self::new()
        }
    }

    /// Remembers the topic. Returns whether it was remembered already. Another topic may be taken for
    /// it, once in 65,536 times.
    pub fn note(&self, tenant: TenantNumber, topic: &str) -> bool {
        let hash = self.hasher.hash_one((tenant, topic));
        let mark = (hash >> 48) as u16;
        let Some(place) = self.places.get(hash as usize % PLACES) else {
            return false;
        };
        let is_known = place.load(Ordering::Relaxed) == mark;
        if !is_known {
            place.store(mark, Ordering::Relaxed);
        }
        is_known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_known_from_its_second_use_on() {
        let recent = Recent::new();
        let one = TenantNumber(1);
        assert!(!recent.note(one, "a"));
        assert!(recent.note(one, "a"));
        assert!(recent.note(one, "a"));
        assert!(!recent.note(TenantNumber(2), "a"));
    }
}
