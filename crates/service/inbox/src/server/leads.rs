//! The ranges of sessions that this node leads.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bifrust_kv::{Bounds, RangeId};

/// The keys of the ranges that this node leads, as far as their effects have told.
pub(crate) struct Leads {
    is_replicated: bool,
    ranges: Mutex<BTreeMap<RangeId, Bounds>>,
}

impl Leads {
    pub(crate) fn new(is_replicated: bool) -> Self {
        Self {
            is_replicated,
            ranges: Mutex::default(),
        }
    }

    pub(super) fn begin(&self, range: RangeId, keys: Bounds) {
        self.lock().insert(range, keys);
    }

    pub(super) fn end(&self, range: RangeId) {
        self.lock().remove(&range);
    }

    /// Whether this node leads the range of a key.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        !self.is_replicated || self.lock().values().any(|keys| keys.contains(key))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<RangeId, Bounds>> {
        self.ranges.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
