//! Faults of the channel between two nodes; the simulation in `bifrust-channel` has to find each of them.

/// One way to break what a channel promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The receiver handles a batch again that was sent again after a broken connection.
    DuplicateHandled,
    /// The receiver handles batches whatever their age.
    LateHandled,
    /// The receiver accepts batches for as long as the sender waits, as if clocks were right.
    DriftIgnored,
    /// The receiver acknowledges a batch that it refused.
    RefusedAcknowledged,
    /// The receiver handles batches that were sent before it lost its state.
    OldSessionHandled,
    /// The receiver handles a batch although an earlier one is missing.
    GapIgnored,
    /// The sender reports a batch as dropped when its connection breaks, and sends it again.
    DroppedTooSoon,
    /// Messages that may wait for a silent node are dropped like all others.
    NothingWaits,
    /// Control messages wait in the queue of the publishes.
    ControlBehindPublishes,
    /// The shell answers a batch before it has handled it.
    AcknowledgedFirst,
}

impl Fault {
    /// All faults.
    pub const ALL: [Self; 10] = [
        Self::DuplicateHandled,
        Self::LateHandled,
        Self::DriftIgnored,
        Self::RefusedAcknowledged,
        Self::OldSessionHandled,
        Self::GapIgnored,
        Self::DroppedTooSoon,
        Self::NothingWaits,
        Self::ControlBehindPublishes,
        Self::AcknowledgedFirst,
    ];
}
