//! The ranges of sessions that this node leads.

use std::collections::BTreeMap;

use bifrust_kv::{Bounds, RangeId};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::SessionRanges;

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

    /// Returns the keys that the range had.
    pub(super) fn end(&self, range: RangeId) -> Option<Bounds> {
        self.lock().remove(&range)
    }

    pub(crate) fn sessions(&self) -> SessionRanges {
        SessionRanges(self.lock().values().cloned().collect())
    }

    /// The first key from `key` on whose range this node leads.
    pub(super) fn first_from(&self, key: Bytes) -> Option<Bytes> {
        if !self.is_replicated {
            return Some(key);
        }
        let ranges = self.lock();
        let later = (ranges.values()).filter(|keys| keys.end.as_ref().is_none_or(|end| key < *end));
        later.map(|keys| (&keys.start).max(&key)).min().cloned()
    }

    /// Whether this node leads the range of a key.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        !self.is_replicated || self.lock().values().any(|keys| keys.contains(key))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<RangeId, Bounds>> {
        self.ranges.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_skips_the_ranges_of_other_leaders() {
        let leads = Leads::new(true);
        for (range, start, end) in [(1, "m", "p"), (2, "c", "f")] {
            let (start, end) = (start.into(), Some(end.into()));
            leads.begin(RangeId(range), Bounds { start, end });
        }
        let found = ["", "d", "f", "p"].map(|key| leads.first_from(key.into()));
        assert_eq!(
            found,
            [Some("c"), Some("d"), Some("m"), None].map(|key| key.map(Bytes::from))
        );
    }
}
