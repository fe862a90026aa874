//! Moves clients to other nodes: all of them in a drain, before the node is stopped, or a surplus, to even out the nodes.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

/// Whether this node moves its clients to other nodes. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Drain(Arc<Orders>);

#[derive(Debug, Default)]
struct Orders {
    /// The rate of the drain; 0 without a drain.
    clients_per_second: AtomicU32,
    /// Whether the node still serves all clients, so that load balancers can notice the drain first.
    is_announcing: AtomicBool,
    /// Number of clients that the shards still have to disconnect, although the node accepts clients.
    surplus: AtomicU32,
    surplus_per_second: AtomicU32,
}

impl Drain {
    /// Accepts no client from now on, and disconnects this many in each second.
    pub fn begin(&self, clients_per_second: NonZeroU32) {
        (self.0.clients_per_second).store(clients_per_second.get(), Relaxed);
    }

    /// While this is set, a drain neither refuses nor disconnects clients.
    pub fn set_announcing(&self, is_announcing: bool) {
        self.0.is_announcing.store(is_announcing, Relaxed);
    }

    /// Whether a drain has begun, and still serves all clients.
    pub fn is_announcing(&self) -> bool {
        self.clients_per_second().is_some() && self.0.is_announcing.load(Relaxed)
    }

    /// The rate of a drain that is past its announcement.
    pub(crate) fn rate_in_force(&self) -> Option<NonZeroU32> {
        (self.clients_per_second()).filter(|_| !self.0.is_announcing.load(Relaxed))
    }

    /// Changes the rate of a drain. Does nothing if the drain has ended.
    pub fn set_rate(&self, clients_per_second: NonZeroU32) {
        let changed = |before: u32| (before > 0).then_some(clients_per_second.get());
        let _ = (self.0.clients_per_second).try_update(Relaxed, Relaxed, changed); // as said above
    }

    /// Serves clients again.
    pub fn end(&self) {
        self.0.clients_per_second.store(0, Relaxed);
    }

    /// The rate of the drain; `None` without a drain.
    pub fn clients_per_second(&self) -> Option<NonZeroU32> {
        NonZeroU32::new(self.0.clients_per_second.load(Relaxed))
    }

    /// Disconnects this many clients in about a second, and goes on accepting clients. Returns what was left of the
    /// earlier surplus, which no longer applies.
    pub fn set_surplus(&self, clients: u32) -> u32 {
        self.0.surplus_per_second.store(clients, Relaxed);
        self.0.surplus.swap(clients, Relaxed)
    }

    /// Number of clients of the surplus that are not disconnected yet.
    pub fn surplus(&self) -> u32 {
        self.0.surplus.load(Relaxed)
    }

    pub(crate) fn surplus_per_second(&self) -> Option<NonZeroU32> {
        NonZeroU32::new(self.0.surplus_per_second.load(Relaxed)).filter(|_| self.surplus() > 0)
    }

    /// Lets a shard disconnect one client of the surplus. False if none is left.
    pub(crate) fn take_surplus(&self) -> bool {
        let taken = (self.0.surplus).try_update(Relaxed, Relaxed, |left| left.checked_sub(1));
        taken.is_ok()
    }
}

/// Progress of a shard that moves its clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moving {
    last_ms: u64,
    /// What all shards together could have moved until `last_ms`, in thousandths of a client.
    earned: u64,
    moved: u64,
}

impl Moving {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self {
            last_ms: now_ms,
            earned: 0,
            moved: 0,
        }
    }

    /// How many clients one of `shards` shards has to disconnect now. The rate applies since the last call.
    pub(crate) fn due(&mut self, now_ms: u64, per_second: NonZeroU32, shards: usize) -> u64 {
        let elapsed = now_ms.saturating_sub(std::mem::replace(&mut self.last_ms, now_ms));
        let earned = elapsed.saturating_mul(u64::from(per_second.get()));
        self.earned = self.earned.saturating_add(earned);
        let due = self.earned / (1_000 * shards.max(1) as u64);
        (due + 1).saturating_sub(self.moved)
    }

    pub(crate) fn count(&mut self) {
        self.moved += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_moved_at_the_chosen_rate() {
        let rate = NonZeroU32::new(20).unwrap();
        let mut moving = Moving::new(5_000);
        assert_eq!(moving.due(5_000, rate, 2), 1, "the first one at once");
        moving.count();
        assert_eq!(moving.due(5_050, rate, 2), 0);
        assert_eq!(moving.due(5_100, rate, 2), 1);
        assert_eq!(moving.due(6_000, rate, 2), 10);
        let faster = NonZeroU32::new(200).unwrap();
        assert_eq!(moving.due(6_100, faster, 2), 20, "not for the past");
    }

    #[test]
    fn a_new_rate_does_not_begin_a_drain() {
        let drain = Drain::default();
        drain.begin(NonZeroU32::MAX);
        drain.set_rate(NonZeroU32::MIN);
        assert_eq!(drain.clients_per_second(), Some(NonZeroU32::MIN));
        drain.end();
        drain.set_rate(NonZeroU32::MIN);
        assert_eq!(drain.clients_per_second(), None);
    }
}
