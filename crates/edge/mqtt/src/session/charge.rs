//! Memory that the connections of a shard share, and who holds how much of it.
//!
//! Each session's queue has its own limits, but many full queues together could exceed the node's
//! memory. A message that waits for many sessions is in memory once, so it counts once. Stored
//! messages on their way to clients have [pools of their own](crate::context::outflow).
//!
//! An owner may use all of a pool while no other needs it. Its fair share is an equal part among the owners that hold
//! anything, and it is never refused below that. The pool is then overfull until the end of the turn, when the owners
//! above their share [give way](crate::fanout).

use std::hash::Hash;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use ahash::RandomState;
use bifrust_model::Message;
use hashbrown::HashMap;

/// Bytes that a queue entry needs in addition to its message.
const ENTRY_BYTES: usize = 64;

/// Bytes that a message needs in addition to its topic, payload and properties.
const MESSAGE_BYTES: usize = 256;

/// Bytes that a message takes of a loan in addition to its topic, payload and properties.
pub(super) const LENT_OVERHEAD_BYTES: usize = MESSAGE_BYTES + ENTRY_BYTES;

/// A stored message of this many bytes is large: it is charged on its own, and may have to wait for its memory.
pub(crate) const LARGE_BYTES: usize = 32 << 10;

/// A smaller payload counts for each queue, because looking it up would cost more than it saves.
const SHARED_BYTES: usize = 1 << 10;

/// While more than 3/4 of the memory is in use, queues that hold at least 1/64 of the total take no
/// further messages.
const SMALL_PART: usize = 64;

/// The memory of one shard for one purpose, by owner.
pub(crate) struct Pool<K> {
    space: Arc<Space>,
    rooms: HashMap<K, Room, RandomState>,
}

/// The counters are atomic only because the shard may move to another thread. One thread uses them at a time.
#[derive(Debug)]
struct Space {
    used: AtomicUsize,
    /// Number of owners that hold anything.
    holders: AtomicUsize,
    max: usize,
}

/// What one owner holds of a pool; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Room(Arc<Account>);

#[derive(Debug)]
struct Account {
    used: AtomicUsize,
    space: Arc<Space>,
}

/// The memory of a message in one queue. Clones stand for the same message in other queues.
/// Dropping it frees the memory.
#[derive(Debug)]
pub(crate) struct Charge(Arc<Charged>);

#[derive(Debug)]
struct Charged {
    room: Room,
    bytes: usize,
    /// The memory of a payload that is not part of `bytes`, because other messages may share it.
    _payload: Option<Arc<Loan>>,
}

/// The payloads in a shard's queues, by their address and length. The inbox and the retained store give each session a
/// message of its own, but these messages can have one buffer for their payload.
#[derive(Default)]
pub(crate) struct QueuedPayloads(HashMap<(usize, usize), Weak<Loan>, RandomState>);

/// Memory that one connection uses, for example for messages that its session could read again.
/// Dropping it frees the memory.
#[derive(Debug)]
pub(crate) struct Loan {
    room: Room,
    bytes: usize,
}

impl<K: Eq + Hash> Pool<K> {
    pub(crate) fn of(max: usize) -> Self {
        let (used, holders) = Default::default();
        Self {
            space: Arc::new(Space { used, holders, max }),
            rooms: HashMap::default(),
        }
    }

    pub(crate) fn room(&mut self, owner: K) -> &Room {
        self.rooms.entry(owner).or_insert_with(|| {
            let (used, space) = (AtomicUsize::new(0), self.space.clone());
            Room(Arc::new(Account { used, space }))
        })
    }

    pub(crate) fn used(&self) -> usize {
        self.space.used.load(Relaxed)
    }

    /// Whether an owner gets more memory if the pool may be filled to `level`. Below its share of that level, it does until
    /// the pool has a further three quarters of its size.
    pub(crate) fn admits(&self, owner: &K, level: usize) -> bool {
        let used = self.used();
        used < level || {
            let own = self.rooms.get(owner).map_or(0, Room::used);
            let holders = self.space.holders.load(Relaxed) + usize::from(own == 0);
            own < level / holders && used < level + self.space.max / 4 * 3
        }
    }

    /// Whether the owner had a charge or a loan at the last [`Self::tidy`], or has had one since.
    pub(crate) fn knows(&self, owner: &K) -> bool {
        self.rooms.contains_key(owner)
    }

    /// Whether owners have to give way.
    #[inline]
    pub(crate) fn is_overfull(&self) -> bool {
        self.space.is_overfull()
    }

    /// Forgets the owners without charges and loans.
    pub(crate) fn tidy(&mut self) {
        self.rooms.retain(|_, room| Arc::strong_count(&room.0) > 1);
        self.rooms.shrink_to(2 * self.rooms.len());
    }
}

impl Space {
    #[inline]
    fn is_overfull(&self) -> bool {
        self.used.load(Relaxed) > self.max && self.holders.load(Relaxed) > 1
    }
}

impl Room {
    /// The room of the only owner of a new pool.
    #[cfg(test)]
    pub(crate) fn of(max: usize) -> Self {
        Pool::of(max).room(()).clone()
    }

    /// Counts a message that enters a queue.
    pub(crate) fn charge(&self, message: &Message) -> Charge {
        self.charge_with(message.weight(), None)
    }

    fn charge_with(&self, weight: usize, payload: Option<Arc<Loan>>) -> Charge {
        let bytes = weight + MESSAGE_BYTES;
        self.add(bytes + ENTRY_BYTES);
        Charge(Arc::new(Charged {
            room: self.clone(),
            bytes,
            _payload: payload,
        }))
    }

    /// An empty loan for one connection.
    pub(crate) fn lend(&self) -> Loan {
        Loan {
            room: self.clone(),
            bytes: 0,
        }
    }

    fn add(&self, bytes: usize) {
        self.set_used(self.used() + bytes);
    }

    fn subtract(&self, bytes: usize) {
        self.set_used(self.used() - bytes);
    }

    fn set_used(&self, now: usize) {
        let (before, Space { used, holders, .. }) = (self.used(), &*self.0.space);
        self.0.used.store(now, Relaxed);
        used.store(used.load(Relaxed) - before + now, Relaxed);
        holders.store(
            holders.load(Relaxed) - usize::from(before > 0) + usize::from(now > 0),
            Relaxed,
        );
    }

    /// Bytes that the owner holds.
    pub(crate) fn used(&self) -> usize {
        self.0.used.load(Relaxed)
    }

    fn fair_share(&self) -> usize {
        self.0.space.max / self.0.space.holders.load(Relaxed).max(1)
    }

    /// Whether more than this many quarters of the pool are in use, and of the owner's share too.
    pub(crate) fn is_above(&self, quarters: usize) -> bool {
        let space = &self.0.space;
        space.used.load(Relaxed) > space.max / 4 * quarters
            && self.used() > self.fair_share() / 4 * quarters
    }

    /// Whether the owner's messages should leave their queues if they can, before the pool runs out.
    #[inline]
    pub(crate) fn is_scarce(&self) -> bool {
        self.is_above(2)
    }

    /// Whether the owner gets no more memory.
    pub(crate) fn is_full(&self) -> bool {
        self.is_above(4)
    }

    /// The same for one of its queues, which holds `queued` bytes. The largest queues are limited first.
    pub(crate) fn is_full_for(&self, queued: u64) -> bool {
        let space = &self.0.space;
        let is_large = queued >= (space.max / SMALL_PART) as u64;
        // An owner that is alone has the whole pool as its share.
        let may_be_limited = || self.used() > self.fair_share() || space.holders.load(Relaxed) == 1;
        self.is_full() || is_large && self.is_above(3) && may_be_limited()
    }

    /// Whether the owner is one of those that have made the pool overfull.
    pub(crate) fn has_overdrawn(&self) -> bool {
        self.0.space.is_overfull() && self.is_full()
    }

    /// Whether such an owner has yet to give back memory. An eighth of the pool is freed, so that this is rare.
    pub(crate) fn must_give_way(&self) -> bool {
        let space = &self.0.space;
        space.used.load(Relaxed) > space.max / 8 * 7 && self.used() > self.fair_share()
    }
}

impl QueuedPayloads {
    /// Like [`Room::charge`], but a payload that is already in a queue does not count again.
    pub(crate) fn charge(&mut self, room: &Room, message: &Message) -> Charge {
        let payload = &message.payload;
        if payload.len() < SHARED_BYTES {
            return room.charge(message);
        }
        let known = (self.0.entry((payload.as_ptr().addr(), payload.len()))).or_default();
        let loan = known.upgrade().unwrap_or_else(|| {
            let mut loan = room.lend();
            loan.resize(payload.len());
            let loan = Arc::new(loan);
            *known = Arc::downgrade(&loan);
            loan
        });
        room.charge_with(message.weight() - payload.len(), Some(loan))
    }

    /// Forgets the payloads that have left all queues.
    pub(crate) fn tidy(&mut self) {
        self.0.retain(|_, loan| loan.strong_count() > 0);
        self.0.shrink_to(2 * self.0.len());
    }
}

impl Charge {
    /// See [`Room::is_scarce`].
    #[inline]
    pub(crate) fn is_scarce(&self) -> bool {
        self.0.room.is_scarce()
    }

    /// Whether a queue that already holds `queued` bytes cannot take this message.
    pub(crate) fn is_too_much(&self, queued: u64) -> bool {
        self.0.room.is_full_for(queued)
    }
}

impl Loan {
    pub(crate) fn take(&mut self, message: &Message) {
        let bytes = lent(message);
        self.room.add(bytes);
        self.bytes += bytes;
    }

    pub(crate) fn give_back(&mut self, message: &Message) {
        let bytes = lent(message);
        self.room.subtract(bytes);
        self.bytes -= bytes;
    }

    /// Changes the loan to this many bytes, even if its room is full.
    pub(crate) fn resize(&mut self, bytes: usize) {
        self.room.set_used(self.room.used() - self.bytes + bytes);
        self.bytes = bytes;
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn room(&self) -> &Room {
        &self.room
    }

    /// Whether memory is too short to load messages in advance.
    pub(crate) fn is_over(&self) -> bool {
        self.room.is_above(1)
    }

    /// Bytes that the owner can take until memory [is short](Self::is_over).
    pub(crate) fn spare_bytes(&self) -> usize {
        let (room, space) = (&self.room, &self.room.0.space);
        let of_pool = (space.max / 4).saturating_sub(space.used.load(Relaxed));
        let holders = space.holders.load(Relaxed) + usize::from(room.used() == 0);
        of_pool.max((space.max / 4 / holders).saturating_sub(room.used()))
    }
}

#[inline]
pub(crate) fn is_large(message: &Message) -> bool {
    message.weight() >= LARGE_BYTES
}

/// The bytes that a message takes of a loan.
pub(super) fn lent(message: &Message) -> usize {
    message.weight() + LENT_OVERHEAD_BYTES
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.room.subtract(self.bytes);
    }
}

impl Clone for Charge {
    fn clone(&self) -> Self {
        self.0.room.add(ENTRY_BYTES);
        Self(self.0.clone())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.0.room.subtract(ENTRY_BYTES);
    }
}

impl Drop for Charged {
    fn drop(&mut self) {
        self.room.subtract(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_queue_is_limited_early_only_above_the_share_of_its_owner() {
        let mut pool = Pool::of(6_400);
        let (mut above, mut below) = (pool.room(1).lend(), pool.room(2).lend());
        above.resize(3_500);
        below.resize(2_500);
        assert!(above.room().is_full_for(3_500));
        assert!(!above.room().is_full_for(99));
        assert!(!below.room().is_full_for(2_500));
    }
}
