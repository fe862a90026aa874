//! What senders hand to a channel, and how each of them ends.

use bifrust_fair_queue::Admitted;
use bytes::Bytes;

use crate::memory::Charge;

/// Messages of one tenant that are sent, and answered, together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parcel {
    /// The tenant's number; 0 for messages of the cluster itself.
    pub tenant: u64,
    /// Number of messages in the body, for metrics.
    pub messages: u32,
    /// The messages. The channel does not look at them.
    pub body: Bytes,
    /// Whether the messages wait for a node that stands still. Otherwise they are dropped when it does not answer.
    /// Those that wait have no other way to their receivers, so the channel counts them as dropped if they do not arrive.
    pub waits: bool,
}

/// Memory that a waiting parcel needs in addition to its body, in bytes.
const PARCEL_BYTES: usize = 256;

/// A parcel with more bytes gets a batch of its own. Neither the sender nor the receiver then has to copy it.
pub(crate) const LARGE_BYTES: usize = 64 << 10;

impl Parcel {
    /// Bytes that count against limits.
    pub(crate) fn cost(&self) -> usize {
        self.body.len() + PARCEL_BYTES
    }
}

/// How a parcel has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Outcome {
    /// The other node has handled the messages: each is queued there, or counted as dropped.
    Handled,
    /// Dropped: the tenant, or all together, have too much queued. The messages were not sent.
    Full,
    /// Dropped: the parcel is larger than a link accepts.
    TooLarge,
    /// Dropped: the other node does not answer.
    Down,
    /// Dropped: the messages reached their time limit.
    Late,
    /// Dropped: the other node has lost the state of the channel, or the channel was closed.
    Reset,
}

impl Outcome {
    /// All ends of a parcel, in the order of their declaration.
    pub const ENDS: [Self; 6] = [
        Self::Handled,
        Self::Full,
        Self::TooLarge,
        Self::Down,
        Self::Late,
        Self::Reset,
    ];

    /// A name for metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Handled => "handled",
            Self::Full => "full",
            Self::TooLarge => "too_large",
            Self::Down => "down",
            Self::Late => "late",
            Self::Reset => "reset",
        }
    }
}

/// The end of a parcel: from now on the other node will not handle it, if it has not yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done<W> {
    /// The caller that waits for it.
    pub waiter: W,
    /// Number of messages in the parcel.
    pub messages: u32,
    /// [`Parcel::waits`].
    pub waits: bool,
    /// How it ended.
    pub outcome: Outcome,
}

/// A parcel that has not ended, without its body.
#[derive(Debug)]
pub(crate) struct Open<W> {
    pub(crate) waiter: W,
    pub(crate) messages: u32,
    pub(crate) charge: Charge,
    /// Set when it leaves the queue.
    pub(crate) admitted: Admitted,
    pub(crate) waits: bool,
}

impl<W> Open<W> {
    /// Ends the parcel and frees its memory.
    pub(crate) fn end(self, outcome: Outcome) -> Done<W> {
        Done {
            waiter: self.waiter,
            messages: self.messages,
            waits: self.waits,
            outcome,
        }
    }
}
