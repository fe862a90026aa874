//! Finds the end of a session's queue, which MQTT does not mark, while new messages keep arriving.

use std::time::{Duration, Instant, SystemTime};

use crate::flow::Source as _;
use crate::link::Link;
use crate::message::Message;

/// A backlog arrives at once. The queue has ended when fewer than [`TRICKLE`] messages have taken this long.
const QUIET_FOR: Duration = Duration::from_secs(3);
const TRICKLE: usize = 20;

/// Messages that were published this long after the replay began are new, even if the broker's clock is somewhat ahead.
const NEW_AFTER: Duration = Duration::from_secs(10);

/// The weight of the messages that are taken from the session at once.
const BATCH_BYTES: usize = 500_000;

pub(super) struct QueueEnd {
    began: SystemTime,
    /// How long the replay has waited for the latest messages, and their number.
    waited: Duration,
    count: usize,
    is_reached: bool,
}

impl QueueEnd {
    pub(super) fn new() -> Self {
        Self {
            began: SystemTime::now(),
            waited: Duration::ZERO,
            count: 0,
            is_reached: false,
        }
    }

    /// The next messages; none at the end of the queue.
    pub(super) async fn receive(&mut self, from: &Link, messages_max: usize) -> Vec<Message> {
        if self.is_reached {
            return Vec::new();
        }
        let start = Instant::now();
        let receiving = tokio::time::timeout(
            QUIET_FOR.saturating_sub(self.waited),
            from.receive(messages_max, BATCH_BYTES),
        );
        let batch = receiving.await.unwrap_or_default();
        (self.waited, self.count) = (self.waited + start.elapsed(), self.count + batch.len());
        // Large messages take long on a slow network.
        if self.count >= TRICKLE
            || batch.iter().map(Message::weight).sum::<usize>() >= BATCH_BYTES / 10
        {
            (self.waited, self.count) = (Duration::ZERO, 0);
        }
        let published = batch.last().and_then(|it| it.origin().system_time());
        self.is_reached =
            self.waited >= QUIET_FOR || published.is_some_and(|at| at > self.began + NEW_AFTER);
        batch
    }
}
