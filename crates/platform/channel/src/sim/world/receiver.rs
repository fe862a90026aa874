//! The receiving node.

use bifrust_planted::{channel::Fault, planted};
use bytes::Bytes;

use super::{Arrival, Event, World};
use crate::channel::{ChannelTerms, Lane};
use crate::receiver::{Receiver, Verdict};
use crate::sim::clock::Clock;
use crate::sim::record::Number;
use crate::sim::schedule::{MS, Micros};
use crate::wire::Answer;

pub(super) struct ReceivingNode {
    pub(super) clock: Clock,
    pub(super) incarnation: u64,
    pub(super) paused_until: Micros,
    lanes: [Receiver; 2],
    /// Tenants with too much queued.
    pub(super) crowded: Vec<u64>,
}

impl ReceivingNode {
    pub(super) fn new(terms: ChannelTerms, rng: &mut fastrand::Rng) -> Self {
        Self {
            clock: Clock::new(rng, terms.publishes.drift_percent),
            incarnation: 1,
            paused_until: 0,
            lanes: Lane::ALL.map(|lane| Receiver::new(*terms.of(lane))),
            crowded: Vec::new(),
        }
    }

    /// Loses the state of channels, but is the same incarnation.
    pub(super) fn forget(&mut self, terms: ChannelTerms) {
        self.lanes = Lane::ALL.map(|lane| Receiver::new(*terms.of(lane)));
    }
}

impl World {
    /// Does what `shell.rs` does with a batch. `None` if it has no answer.
    pub(super) fn receive(&mut self, arrival: &Arrival) -> Result<Option<Answer>, String> {
        let (head, lane) = (&arrival.head, arrival.sent.lane);
        let now_ms = self.b.clock.ms(self.now);
        let verdict = self.b.lanes[lane as usize].judge(now_ms, arrival.from, head);
        let parcels = head.parcels(&arrival.payload);
        let parcels = parcels.map_err(|error| error.to_string())?;
        match verdict {
            Verdict::Handle => {
                let numbers: Vec<Number> = parcels.iter().map(|(_, body)| number(body)).collect();
                if planted(Fault::AcknowledgedFirst) {
                    let handling = Event::Handle(self.b.incarnation, numbers);
                    self.schedule.at(self.now + 5 * MS, handling);
                } else {
                    self.handle_all(self.b.incarnation, &numbers)?
                }
            }
            Verdict::Skip | Verdict::Late if head.sequence > 0 => self.record.count("refused"),
            Verdict::Skip | Verdict::Late => {}
            Verdict::Outdated => return Ok(None),
        }
        let crowded = &self.b.crowded;
        let is_crowded = |tenant| crowded.contains(&tenant);
        let receiver = &mut self.b.lanes[lane as usize];
        Ok(Some(receiver.answer(now_ms, verdict, head, is_crowded)))
    }

    pub(super) fn handle_all(&mut self, to: u64, numbers: &[Number]) -> Result<(), String> {
        if to != self.b.incarnation {
            return Ok(());
        }
        let mut numbers = numbers.iter();
        numbers.try_for_each(|number| self.record.handle(self.now, *number))
    }
}

/// The number of a parcel, which its body begins with.
fn number(body: &Bytes) -> Number {
    let bytes = body.first_chunk().expect("parcels have a number");
    Number::from_le_bytes(*bytes)
}
