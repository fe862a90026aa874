//! Decides which messages are broadcasts, and writes them in [passes](crate::context::passes).

use bifrust_model::Message;

use crate::shard::Shard;

/// A message with this many receivers in a shard is a broadcast.
const RECEIVERS_MIN: usize = 32;

/// Number of connections at the end of a pass whose acknowledgements stand for those of all.
const SAMPLE: usize = 8;

impl Shard {
    /// Whether the copies of this message wait for the next pass. Not while tenants share the shard: one tenant's
    /// broadcasts would then delay another's.
    pub(super) fn begin_broadcast(&mut self, message: &Message, receivers: usize) -> bool {
        let is_broadcast = receivers >= RECEIVERS_MIN && !self.turns.is_shared(self.now_ms);
        if is_broadcast {
            let bytes =
                message.topic.as_str().len() + message.properties.len() + message.payload.len();
            self.broadcasts.bytes = self.broadcasts.bytes.saturating_add(bytes);
            self.request_flush();
        }
        is_broadcast
    }

    /// Writes to the connections with broadcasts, if their pass is due.
    pub(crate) fn flush_broadcasts(&mut self) {
        if !self.broadcasts.has_waiting() {
            return;
        }
        let now = self.edge.time.now();
        if self.broadcasts.is_due(now) && self.are_receivers_behind() {
            self.broadcasts.postpone(now);
        }
        if self.broadcasts.is_due(now)
            && let Some(series) = self.broadcasts.series.take()
        {
            self.deliver_series(&series, true);
        }
        let Some(slots) = self.broadcasts.take_due(now) else {
            return;
        };
        for slot in &slots {
            self.flush_broadcast(*slot);
        }
        let last = slots.into_iter().rev().take(SAMPLE);
        let sample = last.filter_map(|slot| Some((slot, self.session_at(slot)?.next_seq)));
        self.broadcasts.sample = sample.collect();
    }

    /// Whether most of the sampled receivers have not acknowledged the last pass.
    fn are_receivers_behind(&mut self) -> bool {
        let is_behind = |(slot, end): &&(u32, u64)| {
            let session = (self.connections.get_mut(*slot as usize)).and_then(|it| it.session());
            session.is_some_and(|session| session.window.oldest().is_some_and(|seq| seq < *end))
        };
        self.broadcasts.sample.iter().filter(is_behind).count() > SAMPLE / 2
    }

    /// Whether broadcasts wait to be copied to their receivers.
    pub(super) fn has_series(&self) -> bool {
        self.broadcasts.series.is_some()
    }
}
