//! Bounds of the service.

use std::num::NonZeroUsize;
use std::time::Duration;

/// Bounds of the routes in memory, the match cache, and the remembered gaps between routes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Maximum size of the routes that are held to match new topics, 1 MiB to 4 GiB. Each takes about
    /// 20 bytes, or 45 for persistent sessions with a filter of their own. New topics of a tenant whose
    /// routes do not fit are matched by reading rows.
    pub index_bytes_max: usize,
    /// Maximum number of topics with a cached match, 1,000 to 1,000,000. Each takes about 0.5 KiB.
    /// More of them save reads of routes.
    pub cache_entries_max: NonZeroUsize,
    /// Maximum size of all cached matches, 1 MiB to 1 GiB. A match larger than this is read anew
    /// for each publish.
    pub cache_bytes_max: NonZeroUsize,
    /// Maximum size of the remembered gaps between routes, 1 MiB to 64 MiB. Each takes about 160
    /// bytes. More of them save reads for new topics that match no filter.
    pub gaps_bytes_max: usize,
    /// How long another node must be down before the routes to its live sessions are removed. Until then a new leader
    /// of routes waits three seconds for the node's lease to end.
    pub give_up_after: Duration,
    /// Fixes the hashes of the cache of topics, so that a simulation repeats itself. With `None` they are
    /// random, and no client can choose topics that keep others out of the cache.
    pub hash_seed: Option<u64>,
}

impl Config {
    /// Bounds for routes of `index_bytes`, a cache of `cache_bytes` and gaps of `gaps_bytes`.
    pub fn within(index_bytes: usize, cache_bytes: usize, gaps_bytes: usize) -> Self {
        let positive = |n| NonZeroUsize::new(n).unwrap_or(NonZeroUsize::MIN);
        Self {
            index_bytes_max: index_bytes,
            cache_entries_max: positive(cache_bytes / ENTRY_BYTES),
            cache_bytes_max: positive(cache_bytes),
            gaps_bytes_max: gaps_bytes,
            give_up_after: Duration::from_secs(600),
            hash_seed: None,
        }
    }
}

/// Least memory per cached match, in bytes, including its index entry and three copies of the
/// topic.
const ENTRY_BYTES: usize = 512;

impl Default for Config {
    fn default() -> Self {
        Self::within(64 << 20, 64 << 20, 16 << 20)
    }
}
