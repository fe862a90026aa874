//! The sending side of a channel: one lane for control messages, one for publishes.

use bifrust_planted::{channel::Fault, planted};

use crate::memory::Memory;
use crate::parcel::{Done, Parcel};
use crate::sender::{Sender, State, Transmission, TransmissionId};
use crate::terms::Terms;
use crate::wire::Answer;

/// A lane of a channel. Each has its own queue, numbers, window, memory and connection, so neither delays
/// the other, and messages of different lanes have no order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Lane {
    /// Leases, notices and takeovers.
    Control = 0,
    /// Live publishes.
    Publishes = 1,
}

impl Lane {
    /// All lanes, in the order in which they are sent.
    pub const ALL: [Self; 2] = [Self::Control, Self::Publishes];

    /// A name for logs and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Publishes => "publishes",
        }
    }
}

/// Terms of both lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChannelTerms {
    /// Terms of control messages.
    pub control: Terms,
    /// Terms of publishes.
    pub publishes: Terms,
}

impl Default for ChannelTerms {
    fn default() -> Self {
        Self {
            control: Terms::CONTROL,
            publishes: Terms::PUBLISHES,
        }
    }
}

impl ChannelTerms {
    /// The terms of a lane.
    pub fn of(&self, lane: Lane) -> &Terms {
        match lane {
            Lane::Control => &self.control,
            Lane::Publishes => &self.publishes,
        }
    }
}

/// Memory of both lanes, which all channels of a node share.
#[derive(Clone, Debug)]
pub struct ChannelMemory {
    /// Memory of control messages.
    pub control: Memory,
    /// Memory of publishes.
    pub publishes: Memory,
}

impl ChannelMemory {
    /// Divides `limit` bytes. Control messages have an eighth, which publishes cannot use.
    pub fn divide(limit: usize) -> Self {
        let control = limit / 8;
        Self {
            control: Memory::new(control),
            publishes: Memory::new(limit - control),
        }
    }
}

/// The sending side of a channel. `W` identifies the caller that waits for a parcel.
#[derive(Debug)]
pub struct Channel<W> {
    lanes: [Sender<W>; 2],
}

impl<W> Channel<W> {
    /// The sending side of a new channel. `number` must be higher than for earlier channels of this node to
    /// the same one since its start.
    pub fn new(terms: ChannelTerms, memory: &ChannelMemory, number: u64) -> Self {
        let control = Sender::new(terms.control, memory.control.clone(), number);
        let publishes = Sender::new(terms.publishes, memory.publishes.clone(), number);
        Self {
            lanes: [control, publishes],
        }
    }

    /// A lane.
    pub fn lane(&mut self, lane: Lane) -> &mut Sender<W> {
        &mut self.lanes[lane as usize]
    }

    /// The other node has sent something itself.
    pub fn handle_heard(&mut self, now_ms: u64) {
        for lane in Lane::ALL {
            self.lane(lane).handle_heard(now_ms);
        }
    }

    /// Whether each lane accepts messages, in the order of [`Lane::ALL`].
    pub fn states(&self) -> [State; 2] {
        self.lanes.each_ref().map(Sender::state)
    }

    /// Queues a parcel, or ends it at once.
    pub fn push(
        &mut self,
        now_ms: u64,
        lane: Lane,
        parcel: Parcel,
        waiter: W,
        done: &mut Vec<Done<W>>,
    ) {
        let lane = if planted(Fault::ControlBehindPublishes) {
            Lane::Publishes
        } else {
            lane
        };
        self.lane(lane).push(now_ms, parcel, waiter, done);
    }

    /// What to send next, control messages first. Call it until it returns `None`, after every other call.
    pub fn poll(&mut self, now_ms: u64, done: &mut Vec<Done<W>>) -> Option<(Lane, Transmission)> {
        let mut lanes = Lane::ALL.into_iter();
        lanes.find_map(|lane| Some((lane, self.lane(lane).poll(now_ms, done)?)))
    }

    /// Handles the answer to a transmission; `None` if there was none, for whatever reason.
    pub fn handle_result(
        &mut self,
        now_ms: u64,
        lane: Lane,
        id: TransmissionId,
        answer: Option<Answer>,
        done: &mut Vec<Done<W>>,
    ) {
        match answer {
            Some(answer) => self.lane(lane).handle_answer(now_ms, id, answer, done),
            None => self.lane(lane).handle_failure(now_ms, id, done),
        }
    }

    /// Refuses further parcels, and ends those that were not sent.
    pub fn close(&mut self, done: &mut Vec<Done<W>>) {
        self.lanes.iter_mut().for_each(|lane| lane.close(done));
    }

    /// Whether no parcel is left.
    pub fn is_idle(&self) -> bool {
        self.lanes.iter().all(Sender::is_idle)
    }

    /// Time at which [`poll`](Self::poll) must be called if nothing happens before.
    pub fn due_ms(&self) -> u64 {
        let due = self.lanes.iter().map(Sender::due_ms);
        due.min().unwrap_or(u64::MAX)
    }
}
