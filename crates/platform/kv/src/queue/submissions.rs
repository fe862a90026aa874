//! Where commands arrive at a range: a bounded queue that wakes the worker only when enough
//! commands wait.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use bifrust_fair_queue::{Room, Usage};
use bifrust_model::TenantNumber;
use parking_lot::{Mutex, MutexGuard};

use crate::progress::ProgressCounters;
use crate::queue::proposal::Proposal;
use crate::{Ack, CommandSet, Coprocessor, ExecuteError};

/// The queue between the callers and the worker of a range.
pub(crate) struct Submissions<C: Coprocessor> {
    state: Mutex<State<C>>,
    gather_commands: usize,
    gather_bytes: usize,
    /// Whether commands may wait for their tenant's window. Only then must the end of each sync wake the worker.
    awaits_window: AtomicBool,
    /// Only a range on a node without a cluster counts here.
    pub(crate) progress: ProgressCounters,
}

struct State<C: Coprocessor> {
    arrivals: VecDeque<Proposal<C>>,
    /// Counts the commands that have arrived and those that wait in lanes.
    room: Room,
    /// When an arrival wakes the worker.
    wake_on: WakeOn,
    is_closed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WakeOn {
    /// At the next arrival.
    Any,
    /// When enough commands wait, or at a command that waits for no sync.
    Enough,
    /// Never: the worker already knows that commands wait.
    Never,
}

/// What the caller does after queueing a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Offered {
    /// Nothing.
    Queued,
    /// Wake the worker.
    Wake,
}

/// What the worker does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pending {
    /// No command waits; the next arrival wakes the worker.
    Nothing,
    /// Too few commands wait; the worker is woken when there are enough.
    TooFew,
    /// Take the commands.
    Enough,
}

impl<C: Coprocessor> Submissions<C> {
    pub(crate) fn new(limit: Usage, gather: Usage) -> Self {
        Self {
            state: Mutex::new(State {
                arrivals: VecDeque::new(),
                room: Room::new(limit),
                wake_on: WakeOn::Any,
                is_closed: false,
            }),
            gather_commands: gather.items,
            gather_bytes: gather.bytes,
            awaits_window: AtomicBool::new(false),
            progress: ProgressCounters::default(),
        }
    }

    /// Queues a command, which may belong to a set, or returns it with the reason for the refusal.
    pub(crate) fn offer(
        &self,
        set: Option<&CommandSet>,
        proposal: Proposal<C>,
    ) -> Result<Offered, (Proposal<C>, ExecuteError)> {
        self.queue(&mut self.lock(), set, proposal)
    }

    /// The worker sets this before it looks at the windows. So it either sees the room that a sync has freed, or the
    /// sync sees the flag.
    pub(crate) fn set_awaits_window(&self, awaits: bool) {
        self.awaits_window.store(awaits, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Whether the worker has to be woken. Call it after freeing room in a window.
    pub(crate) fn awaits_window(&self) -> bool {
        fence(Ordering::SeqCst);
        self.awaits_window.load(Ordering::Relaxed)
    }

    /// Queues commands that arrive together, so that the worker takes them together. Returns those that are
    /// refused.
    pub(crate) fn offer_all(
        &self,
        proposals: Vec<Proposal<C>>,
    ) -> (Offered, Vec<(Proposal<C>, ExecuteError)>) {
        let mut state = self.lock();
        let (mut offered, mut refused) = (Offered::Queued, Vec::new());
        for proposal in proposals {
            match self.queue(&mut state, None, proposal) {
                Ok(Offered::Queued) => {}
                Ok(Offered::Wake) => offered = Offered::Wake,
                Err(one) => refused.push(one),
            }
        }
        (offered, refused)
    }

    #[inline]
    fn queue(
        &self,
        state: &mut State<C>,
        set: Option<&CommandSet>,
        proposal: Proposal<C>,
    ) -> Result<Offered, (Proposal<C>, ExecuteError)> {
        if state.is_closed {
            return Err((proposal, ExecuteError::Stopping));
        }
        if !CommandSet::take_room(set, &mut state.room, proposal.lane, proposal.size()) {
            return Err((proposal, ExecuteError::Busy));
        }
        let wakes = match state.wake_on {
            WakeOn::Any => true,
            WakeOn::Enough => proposal.ack == Ack::Applied || self.is_enough(state.room.used()),
            WakeOn::Never => false,
        };
        state.arrivals.push_back(proposal);
        if wakes {
            state.wake_on = WakeOn::Never;
            Ok(Offered::Wake)
        } else {
            Ok(Offered::Queued)
        }
    }

    /// Whether enough commands wait, for a worker that prefers large batches.
    pub(crate) fn pending(&self) -> Pending {
        let mut state = self.lock();
        let used = state.room.used();
        if used.items == 0 {
            state.wake_on = WakeOn::Any;
            return Pending::Nothing;
        }
        let is_urgent = state.arrivals.iter().any(|one| one.ack == Ack::Applied);
        if is_urgent || self.is_enough(used) {
            return Pending::Enough;
        }
        state.wake_on = WakeOn::Enough;
        Pending::TooFew
    }

    /// Moves all arrivals to `into`, which has to be empty. The next arrival wakes the worker.
    pub(crate) fn take(&self, into: &mut VecDeque<Proposal<C>>) {
        let mut state = self.lock();
        std::mem::swap(&mut state.arrivals, into);
        state.wake_on = WakeOn::Any;
    }

    /// Frees the space of commands that have left the queue.
    pub(crate) fn release(&self, freed: impl Iterator<Item = (TenantNumber, Usage)>) {
        let mut state = self.lock();
        for (lane, usage) in freed {
            state.room.give(lane, usage);
        }
    }

    /// Refuses all further commands.
    pub(crate) fn close(&self) {
        self.lock().is_closed = true;
    }

    fn is_enough(&self, used: Usage) -> bool {
        used.items >= self.gather_commands || used.bytes >= self.gather_bytes
    }

    fn lock(&self) -> MutexGuard<'_, State<C>> {
        // Nothing that can panic runs under this lock.
        self.state.lock()
    }
}
