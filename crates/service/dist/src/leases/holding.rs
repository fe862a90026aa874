//! The leases of this node, one for each range of routes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bifrust_kv::{Bounds, Clock, RangeId};
use bifrust_lease::{BootTime, Changes, Holder, HolderEffect, Terms};
use bifrust_model::Qos;
use bifrust_planted::{planted, ranges::Fault};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::{Keys, now};

/// The routes in memory are always right, because no other node changes them.
const FOREVER: u64 = u64::MAX;

/// Time by which a lease is used less, because all times are rounded to milliseconds.
const ROUNDING_MS: u64 = 2;

/// What happens to the routes in memory.
pub(crate) enum Step {
    /// These rows have changed.
    Apply(Vec<Changes>),
    /// Changes are missing: everything has to be read again.
    Forget,
}

/// The leases of this node.
pub(crate) struct Holding {
    clock: Clock,
    /// The routes in memory may be used before this time since the system booted. 0: not at all.
    until_ms: AtomicU64,
    state: Mutex<State>,
}

struct State {
    holder: Holder<RangeId, Keys>,
    /// The known ranges by first key. They do not overlap.
    ranges: BTreeMap<Bytes, (RangeId, Bounds)>,
    /// Whether this node has stopped using leases for good.
    has_ended: bool,
}

impl Holding {
    /// A node that shares its routes begins without a lease. Others need none.
    pub(crate) fn new(clock: Clock, is_replicated: bool) -> Self {
        Self {
            clock,
            until_ms: AtomicU64::new(if is_replicated { 0 } else { FOREVER }),
            state: Mutex::new(State {
                holder: Holder::new(Terms::default()),
                ranges: BTreeMap::new(),
                has_ended: false,
            }),
        }
    }

    /// Whether the routes in memory may be used for a message that was received before this call. QoS 0
    /// goes on with leases that have run out, so that a failed leader does not stop it.
    #[inline]
    pub(crate) fn covers(&self, qos: Qos) -> bool {
        match self.until_ms.load(Ordering::Acquire) {
            FOREVER => true,
            0 => false,
            until_ms => {
                qos == Qos::AtMostOnce
                    || self.clock.boot_ms() < until_ms
                    || planted(Fault::LeasesNeverEnd)
            }
        }
    }

    /// Stops using leases for good. Returns the keys of the known ranges.
    pub(crate) fn end(&self) -> Vec<Bounds> {
        let mut state = self.lock();
        state.has_ended = true;
        self.until_ms.store(0, Ordering::Release);
        state
            .ranges
            .values()
            .map(|(_, keys)| keys.clone())
            .collect()
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.lock().has_ended
    }

    /// The first key whose range is not known.
    pub(crate) fn unknown_key(&self) -> Option<Bytes> {
        self.lock().unknown_key()
    }

    /// The first key of a known range.
    pub(crate) fn key_of(&self, range: RangeId) -> Option<Bytes> {
        let state = self.lock();
        let mut ranges = state.ranges.values();
        let found = ranges.find(|(known, _)| *known == range);
        found.map(|(_, keys)| keys.start.clone())
    }

    /// A range has these keys, and other ranges do not.
    pub(crate) fn handle_range(&self, range: RangeId, keys: Bounds) {
        let mut state = self.lock();
        let is_known = (state.ranges.get(&keys.start))
            .is_some_and(|(known, bounds)| *known == range && *bounds == keys);
        if is_known {
            return;
        }
        let overlaps = |_: &_, (_, bounds): &mut (_, Bounds)| bounds.overlaps(&keys);
        let outdated: Vec<_> = state.ranges.extract_if(.., overlaps).collect();
        for (_, (other, _)) in outdated {
            if other != range {
                state.holder.handle_unwanted(&other);
            }
        }
        state.ranges.insert(keys.start.clone(), (range, keys));
        state.holder.handle_wanted(now(&self.clock), range);
        self.until_ms.store(state.until_ms(), Ordering::Release);
    }

    /// The leader of a range has told its keys in a notice. After a split they are fewer: the others belong to a range
    /// that this node has to ask for a lease. A late notice may also name keys that the range had earlier.
    pub(crate) fn handle_told(&self, range: RangeId, keys: &Bounds) {
        let state = self.lock();
        let known = state.ranges.get(&keys.start);
        let has_lost_keys = known.is_some_and(|(known, bounds)| {
            *known == range && bounds != keys && bounds.covers(keys)
        });
        drop(state);
        if has_lost_keys {
            self.handle_range(range, keys.clone());
        }
    }

    /// Passes an event to the holder. `memory` carries out what it means for the routes in memory. Returns what is
    /// to be sent.
    pub(crate) fn handle(
        &self,
        event: impl FnOnce(&mut Holder<RangeId, Keys>, BootTime, &mut Vec<HolderEffect<RangeId>>),
        memory: impl Fn(Step),
    ) -> Vec<HolderEffect<RangeId>> {
        // The holder changes before the routes in memory do. If `memory` panics, no lease is renewed.
        let mut state = self.lock();
        let mut effects = Vec::new();
        event(&mut state.holder, now(&self.clock), &mut effects);
        let mut messages = Vec::new();
        for effect in effects {
            match effect {
                HolderEffect::Apply(_, changes) => memory(Step::Apply(changes)),
                HolderEffect::Drop(_) => memory(Step::Forget),
                HolderEffect::Renew(..) | HolderEffect::Acknowledge(..) => messages.push(effect),
            }
        }
        self.until_ms.store(state.until_ms(), Ordering::Release);
        messages
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn unknown_key(&self) -> Option<Bytes> {
        let mut key = Bytes::new();
        loop {
            match self.ranges.get(&key) {
                Some((_, keys)) => key = keys.end.clone()?,
                None => return Some(key),
            }
        }
    }

    /// See [`Holding::until_ms`]: all ranges count.
    fn until_ms(&self) -> u64 {
        if self.has_ended || self.unknown_key().is_some() {
            return 0;
        }
        let until = |(range, keys): &(RangeId, Bounds)| {
            // Once the range has other keys, no lease covers those that it had before.
            let span = self.holder.span(*range);
            let hold = self.holder.hold(*range);
            let Some(hold) = hold.filter(|_| span.is_some_and(|span| span.0 == *keys)) else {
                return 0;
            };
            let until = u64::try_from(self.holder.until(&hold).as_millis()).unwrap_or(0);
            until.saturating_sub(ROUNDING_MS).max(1)
        };
        self.ranges.values().map(until).min().unwrap_or(0)
    }
}
