//! The bounded queue between the threads that report items and the thread of one sink.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_fair_queue::{FairQueue, Room, Usage, Weights};
use bifrust_model::{TenantName, TenantNumber};
use bifrust_registry::Registry;
use parking_lot::{Condvar, Mutex, RwLock};

use crate::counters::Counters;

/// Bytes that a tenant of weight 1 may send per turn.
const QUANTUM: u32 = 16 << 10;

/// The tenant of an item. Items without a tenant share `None` with those of tenants that do not exist any more or yet, and with the events
/// of clients that are not authenticated, because anybody can claim a name.
pub(crate) type Lane = Option<TenantNumber>;

/// An item with its place in its lane.
pub(crate) struct Queued<T> {
    pub(crate) lane: Lane,
    /// Counts the items of the lane from 1, dropped ones included.
    pub(crate) seq: u64,
    pub(crate) bytes: usize,
    pub(crate) item: T,
}

/// How items are collected into batches.
#[derive(Clone, Copy)]
pub(crate) struct Batching {
    pub(crate) items_max: usize,
    /// A single item may be larger.
    pub(crate) bytes_max: usize,
    /// Maximum time to wait for more items.
    pub(crate) wait: Duration,
}

/// Items in one lane per tenant. The lanes take turns, and none can take the room of the others.
pub(crate) struct Queue<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
    batching: Batching,
    /// Set while the node runs.
    registry: RwLock<Option<Registry>>,
    pub(crate) counters: Arc<Counters>,
}

struct State<T> {
    waiting: FairQueue<Queued<T>, Lane>,
    room: Room<Lane>,
    /// The last sequence number of each lane.
    seqs: HashMap<Lane, u64>,
    /// The size of `seqs` at which the lanes of deleted tenants are removed from it.
    prune_at: usize,
    /// Set when the node stops: the time at which the remaining items are given up.
    deadline: Option<Instant>,
}

impl<T> Queue<T> {
    pub(crate) fn new(
        bytes: usize,
        batching: Batching,
        weights: &Weights,
        counters: Arc<Counters>,
    ) -> Arc<Self> {
        let items = usize::MAX;
        Arc::new(Self {
            state: Mutex::new(State {
                waiting: FairQueue::new(QUANTUM, weights.clone()),
                room: Room::new(Usage { items, bytes }),
                seqs: HashMap::new(),
                prune_at: 1024,
                deadline: None,
            }),
            changed: Condvar::new(),
            batching: Batching {
                // Otherwise a small queue would overflow while it waits for a full batch.
                bytes_max: batching.bytes_max.min(bytes / 4),
                ..batching
            },
            registry: RwLock::default(),
            counters,
        })
    }

    pub(crate) fn set_registry(&self, registry: Option<Registry>) {
        *self.registry.write() = registry;
    }

    fn ask_registry<R>(&self, ask: impl FnOnce(&Registry) -> Option<R>) -> Option<R> {
        let registry = self.registry.read();
        ask(registry.as_ref()?)
    }

    pub(crate) fn lane_of(&self, tenant: Option<&TenantName>) -> Lane {
        self.ask_registry(|registry| registry.owner_of(tenant?))
    }

    /// Adds an item, or drops and counts it if its lane has no room. Never waits for the sink.
    pub(crate) fn offer(&self, lane: Lane, bytes: usize, make: impl FnOnce() -> T) {
        let mut state = self.state.lock();
        let seq = self.next_seq(&mut state, lane);
        if !state.room.take(lane, bytes) {
            return self.counters.full.add(1);
        }
        let was_full = self.has_full_batch(&state);
        let item = make();
        state.waiting.push(
            lane,
            bytes,
            Queued {
                lane,
                seq,
                bytes,
                item,
            },
        );
        self.counters.queued.add(1);
        // Waking costs a system call, so it is done only twice per batch.
        let must_wake = state.waiting.len() == 1 || (!was_full && self.has_full_batch(&state));
        drop(state);
        if must_wake {
            self.changed.notify_one();
        }
    }

    fn next_seq(&self, state: &mut State<T>, lane: Lane) -> u64 {
        if state.seqs.len() >= state.prune_at {
            let exists = |number| self.ask_registry(|it| it.by_number(number)).is_some();
            state.seqs.retain(|lane, _| lane.is_none_or(exists));
            state.prune_at = state.prune_at.max(state.seqs.len() * 2);
        }
        let seq = state.seqs.entry(lane).or_default();
        *seq += 1;
        *seq
    }

    fn has_full_batch(&self, state: &State<T>) -> bool {
        let Batching {
            items_max,
            bytes_max,
            ..
        } = self.batching;
        let waiting = &state.waiting;
        waiting.len() >= items_max || waiting.cost() >= bytes_max
    }

    /// Waits for the next batch. It is empty only when the queue is closed and nothing is left to send.
    pub(crate) fn next_batch(&self) -> Vec<Queued<T>> {
        let is_idle = |state: &mut State<T>| state.waiting.is_empty() && state.deadline.is_none();
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, is_idle);
        let is_filling =
            |state: &mut State<T>| !self.has_full_batch(state) && state.deadline.is_none();
        (self.changed).wait_while_for(&mut state, is_filling, self.batching.wait);
        let (mut batch, mut total) = (Vec::new(), 0);
        if state.deadline.is_some_and(|at| at <= Instant::now()) {
            return batch;
        }
        while batch.len() < self.batching.items_max
            && let Some(&Queued { lane, bytes, .. }) = state.waiting.peek()
            && (batch.is_empty() || total + bytes <= self.batching.bytes_max)
        {
            state.room.give(lane, Usage { items: 1, bytes });
            total += bytes;
            batch.extend(state.waiting.pop());
        }
        batch
    }

    /// Waits before another attempt, less long if the queue is closed meanwhile. Returns false if the time to stop has
    /// come by then.
    pub(crate) fn pause(&self, duration: Duration) -> bool {
        let mut state = self.state.lock();
        let deadline = state.deadline;
        if deadline.is_some_and(|at| at <= Instant::now() + duration) {
            return false;
        }
        (self.changed).wait_while_for(&mut state, |state| state.deadline == deadline, duration);
        true
    }

    /// Lets the sink send what waits, until the deadline.
    pub(crate) fn close(&self, deadline: Instant) {
        self.state.lock().deadline = Some(deadline);
        self.changed.notify_one();
    }
}
