//! Recognises repeated messages for transient sessions, so that these get a QoS 2 message or a will once (guarantee C5).
//!
//! A persistent publisher repeats a message whose acknowledgement it has not got, perhaps on another node. The shard
//! remembers the routing keys of the messages that it has delivered: for two to four minutes, and as far as they fit.

use std::hash::Hash;

use ahash::RandomState;
use bifrust_dist::Publication;
use bifrust_model::TenantNumber;
use hashbrown::{HashMap, HashSet};

use crate::others::KEPT_MS;

/// Maximum number of keys; each takes about 16 bytes. Beyond it, the tenant with the most forgets its older ones.
const KEYS_MAX: usize = 1 << 17;

#[derive(Default)]
pub(crate) struct Repeats {
    tenants: HashMap<TenantNumber, Keys, RandomState>,
    hasher: RandomState,
    len: usize,
    aged_ms: u64,
}

/// Hashes of keys.
#[derive(Default)]
struct Keys {
    newer: HashSet<u64, RandomState>,
    older: HashSet<u64, RandomState>,
}

impl Repeats {
    /// Whether the publication was delivered to `receiver` before. Remembers that it is now.
    #[inline]
    pub(crate) fn is_repeated(&mut self, publication: &Publication, receiver: impl Hash) -> bool {
        publication.key.is_some_and(|key| {
            let publisher = publication.message.publisher.as_str();
            let hash = self.hasher.hash_one((key, publisher, receiver));
            !self.add(publication.tenant.number, hash)
        })
    }

    /// Returns whether the hash is new.
    fn add(&mut self, tenant: TenantNumber, hash: u64) -> bool {
        if self.len >= KEYS_MAX {
            let all = self.tenants.iter_mut();
            let most =
                all.max_by_key(|(tenant, keys)| (keys.newer.len() + keys.older.len(), **tenant));
            self.len -= most.map_or(0, |(_, keys)| keys.age());
        }
        let keys = self.tenants.entry(tenant).or_default();
        let is_new = !keys.older.contains(&hash) && keys.newer.insert(hash);
        self.len += usize::from(is_new);
        // So that a tenant that has to forget keys still has its latest ones.
        if keys.newer.len() >= KEYS_MAX / 2 {
            self.len -= keys.age();
        }
        is_new
    }

    /// Forgets old keys.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        if now_ms < self.aged_ms + KEPT_MS {
            return;
        }
        self.aged_ms = now_ms;
        self.tenants.retain(|_, keys| {
            self.len -= keys.age();
            !keys.older.is_empty()
        });
    }
}

impl Keys {
    /// Forgets the older keys, and returns their number.
    fn age(&mut self) -> usize {
        std::mem::replace(&mut self.older, std::mem::take(&mut self.newer)).len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUIET: TenantNumber = TenantNumber(1);

    #[test]
    fn keys_are_kept_for_two_to_four_minutes() {
        let mut repeats = Repeats::default();
        assert!(repeats.add(QUIET, 1) && !repeats.add(QUIET, 1));
        repeats.advance(KEPT_MS);
        repeats.advance(2 * KEPT_MS - 1);
        assert!(!repeats.add(QUIET, 1));
        repeats.advance(2 * KEPT_MS);
        assert!(repeats.tenants.is_empty() && repeats.len == 0);
    }

    #[test]
    fn tenants_that_flood_the_shard_forget_only_their_own_older_keys() {
        let mut repeats = Repeats::default();
        repeats.add(QUIET, 1);
        for hash in 0..4 * KEYS_MAX as u64 {
            let tenant = TenantNumber(2 + hash % 3);
            assert!(repeats.add(tenant, hash) && repeats.len <= KEYS_MAX + 3);
        }
        assert!(!repeats.add(QUIET, 1));
    }
}
