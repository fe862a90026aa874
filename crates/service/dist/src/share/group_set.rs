//! A set of groups in 64 bits, so that publishers read it without a lock and its size is bounded.

use bifrust_model::TopicFilter;
use xxhash_rust::xxh3::xxh3_64;

/// Number of bits that each group sets. Nodes exchange sets, so neither this number nor the hash may change.
const BITS: u32 = 6;

/// A Bloom filter: a set of 3 groups also seems to contain 0.02 % of all others, and a set of 10 groups 5 %. Sets only
/// decide which member a group prefers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupSet(pub(super) u64);

impl GroupSet {
    /// The groups with these complete filters.
    pub(super) fn of<'a>(filters: impl IntoIterator<Item = &'a TopicFilter>) -> Self {
        let mut set = 0;
        for filter in filters {
            let hash = xxh3_64(filter.as_str().as_bytes());
            for part in 0..BITS {
                set |= 1 << ((hash >> (part * u64::BITS.ilog2())) % 64);
            }
        }
        Self(set)
    }

    pub(super) fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}
