//! Bounds of the service.

use std::num::NonZeroUsize;
use std::time::Duration;

use bifrust_model::Settings;

/// The sizes by which a queue without a chosen limit is judged when room is short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueStandard {
    /// A queue with fewer messages than this, and fewer `bytes`, is full only if its whole tenant takes too much of the
    /// disk. QoS 0 messages are queued only within these two.
    pub messages: u32,
    /// See `messages`.
    pub bytes: u64,
    /// A queue with fewer bytes than this is small, and is the last of its tenant to be full.
    pub small_bytes: u64,
}

impl QueueStandard {
    /// The standard of the product.
    pub const DEFAULT: Self = Self {
        messages: Settings::QUEUE_MESSAGES,
        bytes: Settings::QUEUE_BYTES,
        small_bytes: 64 << 10,
    };
}

/// Bounds of the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Memory for the state of sessions in use, in all ranges of the node, 8 MiB to 4 GiB. A session takes about
    /// 0.5 KiB, plus 4 bytes per message of a short queue, and an absent one at least 32 bytes.
    /// With less memory, sessions are read from disk again more often.
    pub heads_bytes_max: usize,
    /// A queue is long from this many messages on, or from 512 times as many bytes; 1 to 16,384. A long queue is
    /// never read as a whole, but costs a few more writes.
    pub long_queue_min: u32,
    /// Only a simulation with tiny disks has another standard than the default.
    pub standard_queue: QueueStandard,
    /// For how long the disk must be nearly full before a session ends. Journals, logs and deleted rows give their space
    /// back within this time.
    pub shortage_before_eviction: Duration,
    /// Number of messages that one command to a group's queue lends, moves or deletes, at least 1. A message counts
    /// once more for each 2 KiB. Other tenants wait during a command, and further commands cost a round of consensus.
    pub group_work_max: u32,
    /// Maximum number of sessions per insert command, 16 to 4,096. Large commands delay others;
    /// small ones store more copies of the message in the log.
    pub targets_max: NonZeroUsize,
    /// A message for more sessions than this is a broadcast, and about this many of its copies are under way at a time;
    /// at least 1. The tenant's other commands wait behind these copies, but too few leave the ranges idle.
    pub broadcast_window: NonZeroUsize,
    /// Maximum size of an insert command, 1 MiB to 64 MiB. Only a single larger message exceeds it.
    pub insert_bytes_max: usize,
    /// Size from which the payload of a message for many sessions is stored once, in bytes.
    pub shared_payload_min: usize,
    /// Maximum number of wills, expiries and cleanups that run at once, 16 to 4,096. More of them
    /// finish the work after a restart sooner, but slow down clients meanwhile. Wills that publishes
    /// wait for may raise the number to twice as many.
    pub tasks_max: NonZeroUsize,
    /// Pause between searches for sessions and wills that become due, 1 to 60 minutes. Shorter
    /// pauses need less memory, longer ones save reads.
    pub scan_every: Duration,
}

impl Default for Config {
    fn default() -> Self {
        let positive = |n| NonZeroUsize::new(n).expect("the literals are above 0");
        Self {
            heads_bytes_max: 64 << 20,
            long_queue_min: 4_096,
            standard_queue: QueueStandard::DEFAULT,
            shortage_before_eviction: Duration::from_secs(120),
            group_work_max: 1_024,
            targets_max: positive(512),
            broadcast_window: positive(16_384),
            insert_bytes_max: 8 << 20,
            shared_payload_min: 4 << 10,
            tasks_max: positive(256),
            scan_every: Duration::from_secs(3600),
        }
    }
}
