//! Times and limits of a lane.

use bifrust_planted::{channel::Fault, planted};

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// Times and limits of one lane. All nodes of a cluster need the same times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// Milliseconds without an answer after which the sender asks whether the other node is there.
    pub ask_after_ms: u64,
    /// Milliseconds without an answer after which messages are dropped, except those that may wait for a node that
    /// stands still.
    pub down_after_ms: u64,
    /// Milliseconds without an answer after which those are dropped too.
    pub waits_ms: u64,
    /// Largest error of each node's clock: it runs up to this many percent too fast or too slow.
    pub drift_percent: u8,
    /// Milliseconds that a message may wait before it is sent for the first time. With `down_after_ms`
    /// this is the time limit of a message. Time in which the other node does not answer is not part of it.
    pub queued_max_ms: u64,
    /// Pause in milliseconds before anything is sent again after a failure.
    pub retry_ms: u64,
    /// Milliseconds between two questions whether tenants with too much queued have room again.
    pub relief_ms: u64,
    /// Size in bytes from which a batch takes no more parcels.
    pub batch_bytes: usize,
    /// Maximum number of bytes that are sent and not acknowledged. A single batch may exceed it.
    pub window_bytes: usize,
    /// Maximum number of batches that are sent and not acknowledged.
    pub batches_max: usize,
    /// Maximum size in bytes of a parcel. Links refuse larger messages.
    pub parcel_max: usize,
}

impl Terms {
    /// Terms for live publishes: a message is dropped when it is 10 seconds old, or when the other node has not
    /// answered for 15 seconds. By then, that node has closed its clients.
    pub const PUBLISHES: Self = Self {
        ask_after_ms: 1_000,
        down_after_ms: 3_000,
        waits_ms: 15_000,
        drift_percent: 10,
        queued_max_ms: 7_000,
        retry_ms: 50,
        relief_ms: 100,
        batch_bytes: 256 * KIB,
        window_bytes: 4 * MIB,
        batches_max: 64,
        parcel_max: 16 * MIB + 256 * KIB,
    };

    /// Terms for leases, notices and takeovers.
    pub const CONTROL: Self = Self {
        batch_bytes: 64 * KIB,
        window_bytes: MIB,
        parcel_max: 2 * MIB,
        waits_ms: 3_000,
        ..Self::PUBLISHES
    };

    /// Milliseconds for which a receiver accepts batches with one of its tokens.
    ///
    /// The slowest receiver (rate 1 - d) must refuse them before the fastest sender (rate 1 + d) reports
    /// them as dropped: `accepted / (1 - d) <= down_after / (1 + d)`.
    pub(crate) fn accepted_for_ms(&self) -> u64 {
        if planted(Fault::DriftIgnored) {
            return self.down_after_ms;
        }
        let drift = u64::from(self.drift_percent.min(50));
        self.down_after_ms * (100 - drift) / (100 + drift)
    }
}
