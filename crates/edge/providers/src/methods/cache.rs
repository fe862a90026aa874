//! A bounded cache of a server's answers.
//!
//! Its keys are keyed hashes of the questions, so it holds no password. The hash key is random for each start.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bifrust_model::TenantName;
use bifrust_plugin_api::Counter;
use parking_lot::{Mutex, MutexGuard};

use super::{ServerLimits, Surroundings};

pub(super) type Key = blake3::Hash;

pub(super) struct Cache<T> {
    hash_key: [u8; 32],
    keep_for: Duration,
    /// Maximum weight of one generation.
    weight_max: usize,
    generations: Mutex<Generations<T>>,
    hits: Counter,
    /// Set if the methods of tenants share the cache.
    added: Option<Mutex<Added>>,
}

/// The weight that each tenant has added since a time.
type Added = (Instant, HashMap<TenantName, usize>);

/// While its answers are kept, a tenant may add this part of a generation to a shared cache.
const TENANT_PART: usize = 8;

/// New entries go to `new`. When that is full, it replaces `old`, so eviction needs no search.
struct Generations<T> {
    new: HashMap<Key, (Instant, T)>,
    old: HashMap<Key, (Instant, T)>,
    new_weight: usize,
}

impl<T: Clone> Cache<T> {
    pub(super) fn new(limits: &ServerLimits, around: Surroundings<'_>) -> Result<Self, String> {
        let mut hash_key = [0; 32];
        getrandom::fill(&mut hash_key).map_err(|error| error.to_string())?;
        Ok(Self {
            hash_key,
            added: None,
            keep_for: limits.cache_for,
            weight_max: limits.cache_max / 2,
            generations: Mutex::new(Generations {
                new: HashMap::new(),
                old: HashMap::new(),
                new_weight: 0,
            }),
            hits: around.meters.counter(around.meter(
                "bifrust_auth_cache_hits",
                "Checks that a named authenticator answered from its cache.",
            )),
        })
    }

    /// Lets no tenant evict the answers of the others.
    pub(super) fn shared(self) -> Self {
        Self {
            added: Some(Mutex::new((Instant::now(), HashMap::new()))),
            ..self
        }
    }

    /// Whether a tenant may add an answer of this weight.
    pub(super) fn admits(&self, tenant: &TenantName, weight: usize, now: Instant) -> bool {
        self.added.as_ref().is_none_or(|added| {
            let mut added = added.lock();
            if now >= added.0 + self.keep_for {
                *added = (now, HashMap::new());
            }
            let own = added.1.entry(tenant.clone()).or_default();
            *own += weight;
            *own <= self.weight_max / TENANT_PART
        })
    }

    /// The key of a question with several parts.
    pub(super) fn key(&self, parts: &[&[u8]]) -> Key {
        let mut hasher = blake3::Hasher::new_keyed(&self.hash_key);
        for part in parts {
            hasher.update(&part.len().to_le_bytes()).update(part);
        }
        hasher.finalize()
    }

    pub(super) fn get(&self, key: &Key, now: Instant) -> Option<T> {
        let generations = self.generations();
        let found = (generations.new.get(key)).or_else(|| generations.old.get(key));
        let (_, answer) = found.filter(|(until, _)| now < *until)?;
        self.hits.add(1);
        Some(answer.clone())
    }

    /// Keeps an answer for the configured time, but not longer than `valid_for`.
    pub(super) fn put(
        &self,
        key: Key,
        answer: T,
        weight: usize,
        valid_for: Duration,
        now: Instant,
    ) {
        let keep_for = self.keep_for.min(valid_for);
        if keep_for.is_zero() || weight > self.weight_max {
            return;
        }
        let mut generations = self.generations();
        let mut evicted = HashMap::new();
        if generations.new_weight + weight > self.weight_max {
            let full = std::mem::take(&mut generations.new);
            evicted = std::mem::replace(&mut generations.old, full);
            generations.new_weight = 0;
        }
        if (generations.new.insert(key, (now + keep_for, answer))).is_none() || weight > 1 {
            generations.new_weight += weight;
        }
        // Other threads need not wait while the entries are freed.
        drop(generations);
        drop(evicted);
    }

    fn generations(&self) -> MutexGuard<'_, Generations<T>> {
        self.generations.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::methods::pool::tests::{limits, with_surroundings};

    #[test]
    fn a_tenant_adds_only_its_part_to_a_shared_cache() {
        let limits = ServerLimits {
            cache_max: 160,
            ..limits()
        };
        let cache = with_surroundings(|around| Cache::<()>::new(&limits, around))
            .unwrap()
            .shared();
        let (now, [a, b]) = (
            Instant::now(),
            ["a", "b"].map(|it| TenantName::new(it).unwrap()),
        );
        assert_eq!(
            [&a, &a, &b].map(|it| cache.admits(it, 10, now)),
            [true, false, true]
        );
        assert!(cache.admits(&a, 10, now + limits.cache_for));
    }

    #[test]
    fn answers_expire_and_old_ones_make_room() {
        let cache = with_surroundings(|around| Cache::new(&limits(), around)).unwrap();
        let (now, second) = (Instant::now(), Duration::from_secs(1));
        let key = |number: u8| cache.key(&[&[number]]);
        assert_ne!(cache.key(&[b"ab", b"c"]), cache.key(&[b"a", b"bc"]));
        cache.put(key(0), 0, 1, second, now);
        cache.put(key(1), 1, 1, Duration::MAX, now);
        assert_eq!(cache.get(&key(0), now), Some(0));
        assert_eq!(cache.get(&key(0), now + second), None);
        assert_eq!(cache.get(&key(1), now + second), Some(1));
        assert_eq!(cache.get(&key(1), now + limits().cache_for), None);
        (0..100).for_each(|number| cache.put(key(number), number, 1, second, now));
        let kept = (0..100).filter_map(|number| cache.get(&key(number), now));
        let kept: Vec<u8> = kept.collect();
        assert!(
            kept.len() <= limits().cache_max && kept.contains(&99),
            "{kept:?}"
        );
    }
}
