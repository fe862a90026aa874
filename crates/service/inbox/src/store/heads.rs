//! The states of sessions in use, within a memory bound.

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ahash::RandomState;
use bifrust_kv::Rows;
use bifrust_model::{ClientId, SessionKey, TenantNumber};
use bifrust_planted::{planted, ranges::Fault};
use hashbrown::{Equivalent, HashMap};

use super::head::Head;
use super::usage_counters::Change;

/// Number of uses between checks of the memory bound. A check keeps the states that were used since the previous one.
const USES_BETWEEN_LOOKS: u32 = 512;

/// A tail of this many entries takes long to read again. Only queues that are not indexed yet have one.
const COSTLY_TAIL: u32 = 65_536;

/// A state with such a tail stays until other states were used this many times.
const COSTLY_KEPT_USES: u64 = 1 << 20;

/// An eviction removes one in this many states.
const PART_GIVEN_UP: usize = 4;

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
    pub(crate) fn find(&mut self, rows: &Rows<'_>, named: Named<'_>) -> Option<&mut Head> {
        self.make_room();
        // The borrow checker does not allow returning the result of a first lookup, hence the
        // second one.
        if !self.map.contains_key(&named) {
            let session = SessionKey {
                tenant: named.tenant,
                client: named.client.clone(),
            };
            let head = Head::load(rows, &session)?;
            self.insert(session, head);
        }
        let used = self.map.get_mut(&named)?;
        used.tick = self.tick;
        self.bytes -= used.weight;
        used.weight = used.head.weight();
        self.bytes += used.weight;
        Some(&mut used.head)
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

    /// Like [`Self::find`], for an owned key.
    pub(crate) fn get(&mut self, rows: &Rows<'_>, session: &SessionKey) -> Option<&mut Head> {
        let named = Named {
            tenant: session.tenant,
            client: &session.client,
        };
        self.find(rows, named)
    }

    /// Whether the state of a session is in memory.
    pub(super) fn contains(&self, session: &SessionKey) -> bool {
        self.map.contains_key(session)
    }

    /// Adds the state of a new session.
    pub(crate) fn insert(&mut self, session: SessionKey, head: Head) {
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

    fn make_room(&mut self) {
        self.tick += 1;
        self.uses_until_look -= 1;
        if self.uses_until_look > 0 {
            return;
        }
        self.uses_until_look = USES_BETWEEN_LOOKS;
        if !self.share.report(self.bytes) {
            return;
        }
        let mut ticks: Vec<u64> = self.map.values().map(|used| used.tick).collect();
        let part = ticks.len() / PART_GIVEN_UP;
        let (_, oldest_kept, _) = ticks.select_nth_unstable(part);
        let oldest_kept = *oldest_kept;
        let mut given_up = 0;
        self.map.retain(|_, used| {
            let unused = self.tick - used.tick;
            let is_kept = used.tick > oldest_kept
                || unused <= USES_BETWEEN_LOOKS.into()
                || (unused <= COSTLY_KEPT_USES && used.head.tail_reaches(COSTLY_TAIL));
            given_up += if is_kept { 0 } else { used.weight };
            is_kept
        });
        self.bytes -= given_up;
        self.share.report(self.bytes);
    }
}
