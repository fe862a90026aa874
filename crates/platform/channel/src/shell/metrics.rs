//! Metrics of channels.

use bifrust_plugin_api::{Counter, Meter, Meters};

use crate::parcel::Outcome;

#[derive(Debug)]
pub(super) struct Metrics {
    ended: Vec<Counter>,
    /// In the same order; nothing for messages that were handled.
    dropped: Vec<Option<Counter>>,
    /// Batches of other nodes that were too old.
    pub(super) late: Counter,
    /// Batches of other nodes that could not be read.
    pub(super) malformed: Counter,
}

impl Metrics {
    pub(super) fn new(meters: &dyn Meters) -> Self {
        let ended = |outcome: Outcome| {
            let help = "Messages to other nodes, by how they ended: handled there, or why they were dropped.";
            let meter = Meter::new("bifrust_channel_messages", help);
            meters.counter(meter.label("outcome", outcome.name()))
        };
        let dropped = |outcome: Outcome| {
            let help = "Messages that did not reach a receiver.";
            let meter = Meter::new("bifrust_messages_dropped", help);
            let meter = meter.label("reason", format!("node_{}", outcome.name()));
            (outcome != Outcome::Handled).then(|| meters.counter(meter))
        };
        Self {
            ended: Outcome::ENDS.map(ended).into(),
            dropped: Outcome::ENDS.map(dropped).into(),
            late: meters.counter(Meter::new(
                "bifrust_channel_late_batches",
                "Batches of other nodes that were refused because they came too late.",
            )),
            malformed: meters.counter(Meter::new(
                "bifrust_channel_malformed_batches",
                "Batches of other nodes that could not be read.",
            )),
        }
    }

    /// Counts messages of clients as dropped, if they have ended without being handled.
    pub(super) fn dropped(&self, outcome: Outcome, messages: u32) {
        if let Some(Some(counter)) = self.dropped.get(outcome as usize) {
            counter.add(u64::from(messages));
        }
    }

    /// Counts the end of messages.
    pub(super) fn ended(&self, outcome: Outcome, messages: u32) {
        if let Some(counter) = self.ended.get(outcome as usize) {
            counter.add(u64::from(messages));
        }
    }
}
