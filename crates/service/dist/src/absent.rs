//! Remembers gaps between route keys, to answer without a read for topics that match no filter.
//!
//! The match cache cannot hold a topic that was never published before. Most such topics match no
//! filter. The read that finds this out also sees key ranges without any route, and other new
//! topics fall into the same ranges. This module keeps these gaps. A topic needs no read if every
//! filter branch that could match it lies in a gap.
//!
//! Each tenant has its own part, with a lock, its gaps, and one empty match that all its topics without receivers share.
//!
//! Invariants, all held under this lock:
//! - No gap contains the key of a route whose addition was acknowledged. Adding a route splits its
//!   gap before the acknowledgement.
//! - Gaps from a read are stored without the keys added since the read began. If some of these keys
//!   are no longer known, the gaps are discarded.
//! - Adding a route marks the shared empty match as stale, so publishers that keep it match their topic again.
//!
//! Removing a route leaves all gaps correct; they could only be larger.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ahash::RandomState;
use bifrust_model::TenantNumber;
use bifrust_plugin_api::{Counter, Meter, Meters};
use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::Matched;
use crate::store::Gap;
use crate::topic_walk::{Branches, walk};

#[cfg(test)]
mod tests;

/// Number of parts, each with its own lock. All gaps of a tenant are in one part.
const PARTS: usize = 16;

/// Estimated memory per gap in addition to its two keys, in bytes.
const GAP_OVERHEAD_BYTES: usize = 96;

/// Longest start and end key of a stored gap together, in bytes. Gaps with longer keys are
/// discarded.
const GAP_KEYS_BYTES_MAX: usize = 4096;

/// Recently added keys remembered per part, to correct the gaps of reads that began earlier.
const ADDED_MAX: usize = 64;

/// Longest added key that is remembered, in bytes. A longer one clears the list, so that the gaps
/// of reads in progress are discarded.
const ADDED_BYTES_MAX: usize = 1024;

/// Branches checked per topic before the topic is left to a read.
const LOOKS_MAX: usize = 256;

/// Gaps between route keys, see the module's description.
pub(crate) struct Absent {
    parts: Vec<RwLock<Part>>,
    hasher: RandomState,
    /// Size of the gaps in all parts.
    bytes: AtomicUsize,
    bytes_max: usize,
    /// The part to evict from next when the current one is within its share.
    next_part: AtomicUsize,
    answered: Counter,
}

/// A position in the order in which routes were added.
#[derive(Clone, Copy)]
pub(crate) struct Moment(u64);

#[derive(Default)]
struct Part {
    gaps: Gaps,
    /// The match returned for topics without routes; replaced when a route is added.
    empty: Arc<Matched>,
    /// Number of routes added so far; `added` holds the keys of the latest ones.
    moment: u64,
    added: VecDeque<Bytes>,
    /// End key of the gap evicted last; eviction continues behind it.
    hand: Box<[u8]>,
}

impl Absent {
    pub(crate) fn new(bytes_max: usize, meters: &dyn Meters) -> Self {
        Self {
            parts: (0..PARTS).map(|_| RwLock::default()).collect(),
            hasher: RandomState::new(),
            bytes: AtomicUsize::new(0),
            bytes_max,
            next_part: AtomicUsize::new(0),
            answered: meters.counter(Meter::new(
                "bifrust_dist_known_unmatched",
                "Uncached topics found to match no filter without reading routes.",
            )),
        }
    }

    /// Returns an empty match if no filter can match the topic. Adding a route makes it stale.
    pub(crate) fn known_empty(&self, tenant: TenantNumber, topic: &str) -> Option<Arc<Matched>> {
        let part = self.read(self.place(tenant));
        if part.gaps.by_end.is_empty() {
            return None;
        }
        let mut known = Known {
            gaps: &part.gaps,
            at: None,
            looks: 0,
        };
        walk(tenant, topic, &mut known).ok()?;
        self.answered.add(1);
        Some(part.empty.clone())
    }

    /// The current position. Call this before a read whose gaps will go to [`Self::enter`].
    pub(crate) fn moment(&self, tenant: TenantNumber) -> Moment {
        Moment(self.read(self.place(tenant)).moment)
    }

    /// Stores the gaps found by a read that began at `since`.
    pub(crate) fn enter(&self, tenant: TenantNumber, since: Moment, seen: Vec<Gap>) {
        if seen.is_empty() {
            return;
        }
        let at = self.place(tenant);
        let mut part = self.write(at);
        let missed = part.moment.saturating_sub(since.0);
        let Some(missed) = usize::try_from(missed)
            .ok()
            .filter(|n| *n <= part.added.len())
        else {
            return;
        };
        let Part { gaps, added, .. } = &mut *part;
        let before = gaps.bytes;
        for Gap { start, end } in seen {
            gaps.insert(start.into(), end.into());
        }
        for key in added.iter().rev().take(missed) {
            gaps.split(key);
        }
        self.account(before, gaps.bytes);
        drop(part);
        self.make_room(at);
    }

    /// Records a new route. Call this before the addition is acknowledged.
    pub(crate) fn added(&self, tenant: TenantNumber, key: &Bytes) {
        let at = self.place(tenant);
        let mut part = self.write(at);
        let before = part.gaps.bytes;
        part.gaps.split(key);
        self.account(before, part.gaps.bytes);
        part.moment += 1;
        if key.len() > ADDED_BYTES_MAX {
            part.added.clear();
        } else {
            if part.added.len() == ADDED_MAX {
                part.added.pop_front();
            }
            part.added.push_back(key.clone());
        }
        // New references are only made under this lock, so a count of 1 means that there is no
        // other holder.
        if Arc::strong_count(&part.empty) > 1 {
            part.empty.set_stale();
            part.empty = Arc::default();
        }
        drop(part);
        self.make_room(at);
    }

    /// Removes all gaps, also those of reads in progress.
    pub(crate) fn clear(&self) {
        for at in 0..PARTS {
            let mut part = self.write(at);
            self.account(part.gaps.bytes, 0);
            part.gaps = Gaps::default();
            part.added.clear();
            part.moment += 1;
            part.empty.set_stale();
            part.empty = Arc::default();
        }
    }

    fn account(&self, before: usize, after: usize) {
        // The difference wraps around if `after` is smaller; the wrapping addition still gives the
        // right sum.
        self.bytes
            .fetch_add(after.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Evicts gaps until the total is within the bound. Starts with part `own`, and takes only from
    /// parts that exceed their share.
    fn make_room(&self, own: usize) {
        let mut at = own;
        let mut empty_parts = 0;
        while self.bytes.load(Ordering::Relaxed) > self.bytes_max && empty_parts < PARTS {
            let mut part = self.write(at);
            let before = part.gaps.bytes;
            if before > self.bytes_max / PARTS && part.give_up() {
                self.account(before, part.gaps.bytes);
            } else {
                empty_parts += 1;
                at = self.next_part.fetch_add(1, Ordering::Relaxed) % PARTS;
            }
        }
    }

    fn read(&self, at: usize) -> RwLockReadGuard<'_, Part> {
        self.parts[at].read()
    }

    fn write(&self, at: usize) -> RwLockWriteGuard<'_, Part> {
        self.parts[at].write()
    }

    fn place(&self, tenant: TenantNumber) -> usize {
        (self.hasher.hash_one(tenant) >> 32) as usize % PARTS
    }

    #[cfg(test)]
    fn usage(&self) -> (usize, usize) {
        let parts: Vec<_> = (0..PARTS).map(|at| self.read(at)).collect();
        let bytes = self.bytes.load(Ordering::Relaxed);
        let in_parts = parts.iter().map(|part| part.gaps.bytes);
        assert_eq!(bytes, in_parts.sum::<usize>());
        (parts.iter().map(|part| part.gaps.by_end.len()).sum(), bytes)
    }
}

impl Part {
    /// Evicts the gap after the one evicted last. Returns false if there is none.
    fn give_up(&mut self) -> bool {
        let behind = (Bound::Excluded(&self.hand[..]), Bound::Unbounded);
        let mut behind_hand = self.gaps.by_end.range::<[u8], _>(behind);
        let next = behind_hand
            .next()
            .or_else(|| self.gaps.by_end.iter().next());
        let Some((end, _)) = next else {
            return false;
        };
        let end = end.clone();
        self.gaps.remove(&end);
        self.hand = end;
        true
    }
}

/// Gaps that neither overlap nor touch each other.
#[derive(Default)]
struct Gaps {
    /// Maps the end of each gap to its start.
    by_end: BTreeMap<Box<[u8]>, Box<[u8]>>,
    bytes: usize,
}

impl Gaps {
    /// The start and end of the gap that contains `key`.
    fn around(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        let above = (Bound::Excluded(key), Bound::Unbounded);
        let (end, start) = self.by_end.range::<[u8], _>(above).next()?;
        (&start[..] <= key).then_some((start, end))
    }

    /// Adds a gap and merges it with all gaps that it overlaps or touches.
    fn insert(&mut self, mut start: Box<[u8]>, mut end: Box<[u8]>) {
        if start >= end || start.len() + end.len() > GAP_KEYS_BYTES_MAX {
            return;
        }
        let mut reached = Vec::new();
        let from = (Bound::Included(&start[..]), Bound::Unbounded);
        for (other_end, other_start) in self.by_end.range::<[u8], _>(from) {
            if *other_start > end {
                break;
            }
            reached.push(other_end.clone());
        }
        for other in reached {
            if let Some(other_start) = self.remove(&other) {
                start = start.min(other_start);
                end = end.max(other);
            }
        }
        self.put(start, end);
    }

    /// Removes a single key from the gap that contains it.
    fn split(&mut self, key: &[u8]) {
        let Some((start, end)) = self.around(key) else {
            return;
        };
        let (start, end): (Box<[u8]>, Box<[u8]>) = (start.into(), end.into());
        self.remove(&end);
        if *start < *key {
            self.put(start, key.into());
        }
        let after: Box<[u8]> = [key, &[0]].concat().into();
        if after < end {
            self.put(after, end);
        }
    }

    fn put(&mut self, start: Box<[u8]>, end: Box<[u8]>) {
        self.bytes += start.len() + end.len() + GAP_OVERHEAD_BYTES;
        self.by_end.insert(end, start);
    }

    fn remove(&mut self, end: &[u8]) -> Option<Box<[u8]>> {
        let start = self.by_end.remove(end)?;
        self.bytes -= start.len() + end.len() + GAP_OVERHEAD_BYTES;
        Some(start)
    }
}

/// Answers a walk from gaps alone: a branch is known to be absent, or the walk ends with
/// [`Unknown`].
struct Known<'g> {
    gaps: &'g Gaps,
    /// The gap found for the latest branch.
    at: Option<(&'g [u8], &'g [u8])>,
    looks: usize,
}

/// The gaps do not tell; the routes must be read.
struct Unknown;

impl Branches for Known<'_> {
    type Error = Unknown;

    fn has(&mut self, prefix: &[u8]) -> Result<bool, Unknown> {
        self.looks += 1;
        if self.looks > LOOKS_MAX {
            return Err(Unknown);
        }
        // Prefixes ascend during a walk, so the previous gap still applies unless it ends before
        // this prefix.
        if self.at.is_none_or(|(_, end)| end <= prefix) {
            self.at = self.gaps.around(prefix);
        }
        // If the end of the gap starts with the prefix, a key of this branch may exist there.
        let is_absent = self.at.is_some_and(|(_, end)| !end.starts_with(prefix));
        Ok(!is_absent)
    }

    fn gather(&mut self, _path: &[u8]) -> Result<(), Unknown> {
        Err(Unknown)
    }
}
