//! Decides which messages are broadcasts, and writes them in [passes](crate::context::broadcasts).

use bifrust_model::Message;

use super::Fanout;

/// A message with this many receivers in a shard is a broadcast.
const RECEIVERS_MIN: usize = 32;

/// Number of connections at the end of a pass whose acknowledgements stand for those of all.
const SAMPLE: usize = 8;

impl Fanout<'_> {
    /// Whether the copies of this message wait for the next pass. Not while tenants share the shard: one tenant's
    /// broadcasts would then delay another's.
    pub(super) fn begin_broadcast(&mut self, message: &Message, receivers: usize) -> bool {
        let is_broadcast = receivers >= RECEIVERS_MIN
            && !self.cx.edge.config.is_low_latency
            && !self.cx.scheduler.is_contended(self.cx.now_ms);
        if is_broadcast {
            let bytes =
                message.topic.as_str().len() + message.properties.len() + message.payload.len();
            self.cx.broadcasts.bytes = self.cx.broadcasts.bytes.saturating_add(bytes);
            self.cx.agenda.request_flush();
        }
        is_broadcast
    }

    /// Writes to the connections with broadcasts, if their pass is due.
    pub(super) fn flush_broadcasts(&mut self) {
        if !self.cx.broadcasts.has_waiting() && self.transit.series.is_none() {
            return;
        }
        let now = self.cx.edge.time.now();
        if self.cx.broadcasts.is_due(now) && self.are_receivers_behind() {
            self.cx.broadcasts.postpone(now);
        }
        if self.cx.broadcasts.is_due(now)
            && let Some(series) = self.transit.series.take()
        {
            self.deliver_series(&series, true);
        }
        let Some(slots) = self.cx.broadcasts.take_due(now) else {
            return;
        };
        for slot in &slots {
            // The slot may have a new connection by now, which does not wait.
            self.write(*slot, |client| client.flush_broadcast());
        }
        let last = slots.into_iter().rev().take(SAMPLE);
        let sample = last
            .filter_map(|slot| Some((slot, self.connections.at(slot)?.phase.session()?.next_seq)));
        self.cx.broadcasts.sample = sample.collect();
    }

    /// Whether most of the sampled receivers have not acknowledged the last pass.
    fn are_receivers_behind(&mut self) -> bool {
        let is_behind = |(slot, end): &&(u32, u64)| {
            let session = self.connections.at(*slot).and_then(|it| it.phase.session());
            session.is_some_and(|session| session.window.oldest().is_some_and(|seq| seq < *end))
        };
        self.cx.broadcasts.sample.iter().filter(is_behind).count() > SAMPLE / 2
    }
}
