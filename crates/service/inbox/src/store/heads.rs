//! The states of sessions in use, within a memory bound. When memory is short, absent sessions keep only a
//! [small head](super::small_head). A session never has both, so a command that changes a head outdates no small head.

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ahash::RandomState;
use bifrust_kv::Rows;
use bifrust_model::{ClientId, SessionKey, TenantNumber};
use bifrust_planted::{planted, ranges::Fault};
use hashbrown::{Equivalent, HashMap};

use super::head::Head;
use super::row_source::AscendingRows;
use super::small_head::SmallHead;
use super::small_heads::SmallHeads;
use super::usage_counters::Change;
use crate::schema::Prefix;

/// Number of uses between checks of the memory bound. A check keeps the states that were used since the previous one.
const USES_BETWEEN_LOOKS: u32 = 512;

/// A tail of this many entries takes long to read again. Only queues that are not indexed yet have one.
const COSTLY_TAIL: u32 = 65_536;

/// A state with such a tail stays until other states were used this many times.
const COSTLY_KEPT_USES: u64 = 1 << 20;

/// An eviction removes one in this many states.
const PART_GIVEN_UP: usize = 4;

/// An eviction frees at least this fraction of a cache's memory, so that evictions are rare.
const PART_FREED_MIN: usize = 32;

/// Connected sessions leave this fraction of a cache's memory to absent ones.
const PART_OF_ABSENT: usize = 16;

/// The memory for the caches of all ranges of a node. While it is exceeded, caches with more than an equal share evict.
#[derive(Debug)]
pub(crate) struct HeadMemory {
    bytes_max: usize,
    bytes: AtomicUsize,
    caches: AtomicUsize,
}

impl HeadMemory {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            bytes: AtomicUsize::new(0),
            caches: AtomicUsize::new(0),
        })
    }

    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }
}

/// The part of a [`HeadMemory`] that one cache takes.
#[derive(Debug)]
pub(super) struct MemoryShare {
    memory: Arc<HeadMemory>,
    reported: usize,
}

impl MemoryShare {
    pub(super) fn of(memory: Arc<HeadMemory>) -> Self {
        memory.caches.fetch_add(1, Ordering::Relaxed);
        Self {
            memory,
            reported: 0,
        }
    }

    /// Sets the bytes that the cache takes. Returns whether it has to evict.
    pub(super) fn report(&mut self, bytes: usize) -> bool {
        let (memory, before) = (&self.memory, std::mem::replace(&mut self.reported, bytes));
        memory
            .bytes
            .fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
        memory.bytes.load(Ordering::Relaxed) > memory.bytes_max
            && bytes > memory.bytes_max / memory.caches.load(Ordering::Relaxed).max(1)
    }

    /// Whether three quarters of the node's memory for caches are taken.
    fn is_short(&self) -> bool {
        self.memory.bytes.load(Ordering::Relaxed) > self.memory.bytes_max / 4 * 3
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        self.report(0);
        self.memory.caches.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A cache of session states. Evicted ones are read from their rows again.
#[derive(Debug)]
pub(crate) struct Heads {
    map: HashMap<SessionKey, Used, RandomState>,
    /// Number of uses so far. The state with the lowest number was unused for the longest time.
    tick: u64,
    uses_until_look: u32,
    /// Memory of all states in bytes, each as measured at its latest use. Measuring all of them
    /// anew would take longer the more sessions there are.
    bytes: usize,
    small: SmallHeads,
    share: MemoryShare,
    /// What the command that is being applied has changed, and of which tenant.
    pub(super) changed: Option<(TenantNumber, Change)>,
}

#[derive(Debug)]
struct Used {
    tick: u64,
    /// The share of this state in [`Heads::bytes`].
    weight: usize,
    /// In a box, because the range stands still while the map grows and moves all its entries.
    head: Box<Head>,
}

/// A borrowed [`SessionKey`], for lookups without an allocation.
#[derive(Clone, Copy)]
pub(crate) struct Named<'a> {
    pub(crate) tenant: TenantNumber,
    pub(crate) client: &'a ClientId,
}

impl<'a> From<&'a SessionKey> for Named<'a> {
    fn from(session: &'a SessionKey) -> Self {
        Self {
            tenant: session.tenant,
            client: &session.client,
        }
    }
}

impl Named<'_> {
    pub(super) fn session(self) -> SessionKey {
        SessionKey {
            tenant: self.tenant,
            client: self.client.clone(),
        }
    }
}

impl Hash for Named<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // Must give the same result as the derived hash of `SessionKey`.
        self.tenant.hash(state);
        self.client.hash(state);
    }
}

impl Equivalent<SessionKey> for Named<'_> {
    fn equivalent(&self, key: &SessionKey) -> bool {
        self.tenant == key.tenant && *self.client == key.client
    }
}

impl Heads {
    /// Creates an empty cache.
    pub(crate) fn within(memory: Arc<HeadMemory>) -> Self {
        Self {
            map: HashMap::default(),
            tick: 0,
            uses_until_look: USES_BETWEEN_LOOKS,
            bytes: 0,
            small: SmallHeads::default(),
            share: MemoryShare::of(memory),
            changed: None,
        }
    }

    /// The change that the present command makes. A command concerns one tenant.
    pub(super) fn change(&mut self, tenant: TenantNumber) -> &mut Change {
        &mut self
            .changed
            .get_or_insert_with(|| (tenant, Change::default()))
            .1
    }

    /// Returns the state of a session, reading it if necessary. `None` if there is no such session.
    pub(crate) fn find(&mut self, mut rows: &Rows<'_>, named: Named<'_>) -> Option<&mut Head> {
        self.count_use();
        // The borrow checker does not allow returning the result of a first lookup, hence the
        // second one.
        if !self.map.contains_key(&named) {
            let session = named.session();
            let head = Head::load(&mut rows, &session)?;
            self.insert(session, head);
        }
        self.cached(named)
    }

    /// Reads the states of sessions that are not in memory. Neighbours cost far less like this than one by one.
    pub(super) fn load_all(&mut self, rows: &Rows<'_>, mut sessions: Vec<Named<'_>>) {
        sessions.sort_unstable_by_key(|it| (it.tenant, it.client));
        sessions.dedup_by_key(|it| (it.tenant, it.client));
        let Some(last) = sessions.last() else {
            return;
        };
        let mut rows = AscendingRows::below(rows, Prefix::of(last.tenant, last.client).after());
        for session in sessions.into_iter().map(Named::session) {
            self.count_use();
            if let Some(head) = Head::load(&mut rows, &session) {
                self.insert(session, head);
            }
        }
    }

    /// The state of a session, if it is in memory. Call [`Self::count_use`] first.
    #[inline]
    pub(super) fn cached(&mut self, named: Named<'_>) -> Option<&mut Head> {
        let used = self.map.get_mut(&named)?;
        used.tick = self.tick;
        self.bytes -= used.weight;
        used.weight = used.head.weight();
        self.bytes += used.weight;
        Some(&mut used.head)
    }

    /// The small head of this incarnation of a session, if it has one.
    pub(super) fn small(&mut self, named: Named<'_>, incarnation: u64) -> Option<&mut SmallHead> {
        if self.small.len() == 0 {
            return None;
        }
        self.small
            .get_mut(self.small.fingerprint(named, incarnation))
    }

    /// For a command that changes the rows of a session without its state.
    pub(super) fn remove_small(&mut self, session: &SessionKey, incarnation: u64) {
        self.small.remove(session.into(), incarnation);
    }

    /// Replaces the state of an absent session by a small head if memory is short, so that a broadcast evicts no others.
    pub(super) fn shrink(&mut self, named: Named<'_>) {
        if !self.share.is_short() {
            return;
        }
        // A small head would lose the count that decides about a later effect.
        let head = self.map.get(&named).map(|used| &used.head);
        let head = head.filter(|it| it.new_publishers == 0);
        if let Some(small) = head.and_then(|it| SmallHead::of(it))
            && let Some(used) = self.map.remove(&named)
        {
            self.bytes -= used.weight;
            let fingerprint = self.small.fingerprint(named, used.head.meta.incarnation);
            self.small.insert(fingerprint, small);
        }
    }

    /// The state of a session, if the connection with this epoch owns it.
    pub(crate) fn owned(
        &mut self,
        rows: &Rows<'_>,
        session: &SessionKey,
        epoch: u64,
    ) -> Option<&mut Head> {
        let head = self.get(rows, session)?;
        let is_latest = head.meta.epoch == epoch || planted(Fault::OwnersUnfenced);
        (is_latest && head.meta.owner.is_some()).then_some(head)
    }

    /// The session, if the connection with this epoch was its last one and has ended.
    pub(crate) fn left(
        &mut self,
        rows: &Rows<'_>,
        session: &SessionKey,
        epoch: u64,
    ) -> Option<&mut Head> {
        let head = self.get(rows, session)?;
        let has_left = head.meta.epoch == epoch && head.meta.owner.is_none();
        (has_left || planted(Fault::StoredChangesUnfenced)).then_some(head)
    }

    /// [`Self::owned`] if the connection has to be open, and otherwise [`Self::left`].
    pub(crate) fn in_epoch(
        &mut self,
        rows: &Rows<'_>,
        session: &SessionKey,
        epoch: u64,
        is_connected: bool,
    ) -> Option<&mut Head> {
        if is_connected {
            self.owned(rows, session, epoch)
        } else {
            self.left(rows, session, epoch)
        }
    }

    /// Like [`Self::find`], for an owned key.
    pub(crate) fn get(&mut self, rows: &Rows<'_>, session: &SessionKey) -> Option<&mut Head> {
        self.find(rows, session.into())
    }

    /// Whether the state of a session is in memory.
    pub(super) fn contains(&self, named: Named<'_>) -> bool {
        self.map.contains_key(&named)
    }

    /// Adds the state of a session.
    pub(crate) fn insert(&mut self, session: SessionKey, head: Head) {
        self.remove_small(&session, head.meta.incarnation);
        let (tick, weight) = (self.tick, head.weight());
        let head = Box::new(head);
        let used = Used { tick, weight, head };
        let before = self.map.insert(session, used);
        self.bytes += weight;
        self.bytes -= before.map_or(0, |used| used.weight);
    }

    /// Removes the state of an ended session.
    pub(crate) fn remove(&mut self, session: &SessionKey) -> Option<Head> {
        let used = self.map.remove(session)?;
        self.bytes -= used.weight;
        Some(*used.head)
    }

    /// Number of states in memory.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.map.len()
    }

    /// The memory of all states: the running total, and the sum measured now.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> (usize, usize) {
        let weights = self.map.values().map(|used| used.head.weight());
        (self.bytes, weights.sum())
    }

    /// The number of small heads, and their memory.
    #[cfg(test)]
    pub(crate) fn small_heads(&self) -> (usize, usize) {
        (self.small.len(), self.small.bytes())
    }

    /// Counts the use of a session, and sometimes makes room.
    #[inline]
    pub(super) fn count_use(&mut self) {
        self.tick += 1;
        self.uses_until_look -= 1;
        if self.uses_until_look == 0 {
            self.uses_until_look = USES_BETWEEN_LOOKS;
            self.make_room();
        }
    }

    /// Absent sessions give up their states first, and then their small heads. So a broadcast to them evicts no connected
    /// session.
    fn make_room(&mut self) {
        let total = self.bytes + self.small.bytes();
        if !self.share.report(total) {
            return;
        }
        self.evict(|head| head.meta.owner.is_none());
        if self.bytes + self.small.bytes() > total - total / PART_FREED_MIN {
            let connected = (self.map.values()).filter(|used| used.head.meta.owner.is_some());
            if connected.map(|used| used.weight).sum::<usize>() > total - total / PART_OF_ABSENT {
                self.evict(|_| true);
            } else {
                self.small.evict(total / PART_FREED_MIN);
            }
        }
        self.share.report(self.bytes + self.small.bytes());
    }

    /// Evicts the chosen states that were unused for the longest time, up to a part of all states.
    fn evict(&mut self, is_chosen: impl Fn(&Head) -> bool) {
        let chosen = self.map.values().filter(|used| is_chosen(&used.head));
        let mut ticks: Vec<u64> = chosen.map(|used| used.tick).collect();
        let Some(last) = ticks.len().checked_sub(1) else {
            return;
        };
        let part = last.min(self.map.len() / PART_GIVEN_UP);
        let newest_evicted = *ticks.select_nth_unstable(part).1;
        self.map.retain(|session, used| {
            let unused = self.tick - used.tick;
            let is_kept = used.tick > newest_evicted
                || !is_chosen(&used.head)
                || unused <= USES_BETWEEN_LOOKS.into()
                || (unused <= COSTLY_KEPT_USES && used.head.tail_reaches(COSTLY_TAIL));
            if is_kept {
                return true;
            }
            self.bytes -= used.weight;
            if let Some(small) = SmallHead::of(&used.head) {
                let fingerprint =
                    (self.small).fingerprint(session.into(), used.head.meta.incarnation);
                self.small.insert(fingerprint, small);
            }
            false
        });
    }
}
