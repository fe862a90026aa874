//! The events that wait for the webhooks of all tenants, within one limit.

use std::collections::{HashMap, VecDeque};

use bifrust_fair_queue::{Room, Usage};
use bifrust_plugin_api::Gauge;

use crate::queue::{Lane, Queued};

/// A batch ends with the event that makes it larger than this.
const BATCH_BYTES_FULL: usize = 64 << 10;

/// One sink may hold this part of the room.
const SINK_PART: usize = 16;

pub(super) struct Backlogs<T> {
    /// By the number of the sink. A sink has an entry exactly while it has a task.
    sinks: HashMap<u64, Backlog<T>>,
    /// Also has the batches that are being sent.
    room: Room<Lane>,
    bytes_max: usize,
    queued: Gauge,
}

struct Backlog<T> {
    events: VecDeque<Queued<T>>,
    bytes: usize,
}

impl<T> Backlogs<T> {
    pub(super) fn new(bytes_max: usize, queued: Gauge) -> Self {
        let room = Room::new(Usage {
            items: usize::MAX,
            bytes: bytes_max,
        });
        Self {
            sinks: HashMap::new(),
            room,
            bytes_max,
            queued,
        }
    }

    /// Returns whether the sink needs a task; `None` if there is no room.
    pub(super) fn add(&mut self, sink: u64, event: Queued<T>) -> Option<bool> {
        let held = self.sinks.get(&sink).map(|it| it.bytes);
        if held >= Some(self.bytes_max / SINK_PART) || !self.room.take(event.lane, event.bytes) {
            return None;
        }
        self.queued.add(1);
        let backlog = self.backlog(sink);
        backlog.bytes += event.bytes;
        backlog.events.push_back(event);
        Some(held.is_none())
    }

    /// The oldest events. The caller releases them or puts them back.
    pub(super) fn take_batch(&mut self, sink: u64) -> Vec<Queued<T>> {
        let (backlog, mut batch, mut bytes) = (self.backlog(sink), Vec::new(), 0);
        while bytes < BATCH_BYTES_FULL
            && let Some(event) = backlog.events.pop_front()
        {
            bytes += event.bytes;
            batch.push(event);
        }
        backlog.bytes -= bytes;
        batch
    }

    pub(super) fn put_back(&mut self, sink: u64, batch: Vec<Queued<T>>) {
        let backlog = self.backlog(sink);
        for event in batch.into_iter().rev() {
            backlog.bytes += event.bytes;
            backlog.events.push_front(event);
        }
    }

    pub(super) fn release(&mut self, events: &[Queued<T>]) {
        for event in events {
            self.room.give(
                event.lane,
                Usage {
                    items: 1,
                    bytes: event.bytes,
                },
            );
        }
        self.queued.add(-(events.len() as i64));
    }

    /// Drops the newest events beyond an equal share of half the room, and returns their number. So receivers that are
    /// down leave the other half to those that work.
    pub(super) fn trim(&mut self, sink: u64) -> usize {
        self.keep(sink, self.bytes_max / 2 / self.sinks.len().max(1))
    }

    /// Ends the task of a sink, and returns the number of its dropped events.
    pub(super) fn end(&mut self, sink: u64) -> usize {
        let dropped = self.keep(sink, 0);
        self.sinks.remove(&sink);
        dropped
    }

    /// Returns whether it has ended the task of the sink.
    pub(super) fn end_if_empty(&mut self, sink: u64) -> bool {
        self.backlog(sink).events.is_empty() && self.end(sink) == 0
    }

    fn keep(&mut self, sink: u64, bytes: usize) -> usize {
        let (backlog, mut dropped) = (self.backlog(sink), Vec::new());
        while backlog.bytes > bytes
            && let Some(event) = backlog.events.pop_back()
        {
            backlog.bytes -= event.bytes;
            dropped.push(event);
        }
        backlog.events.shrink_to(2 * backlog.events.len());
        self.release(&dropped);
        dropped.len()
    }

    fn backlog(&mut self, sink: u64) -> &mut Backlog<T> {
        self.sinks.entry(sink).or_insert_with(|| Backlog {
            events: VecDeque::new(),
            bytes: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantNumber;

    use super::*;

    fn fill(backlogs: &mut Backlogs<()>, sink: u64) -> usize {
        let event = |seq| Queued {
            lane: Some(TenantNumber(sink)),
            seq,
            bytes: 1000,
            item: (),
        };
        (1..)
            .map_while(|seq| backlogs.add(sink, event(seq)))
            .count()
    }

    #[test]
    fn receivers_that_are_down_leave_room_and_keep_their_oldest_events() {
        let mut backlogs = Backlogs::new(1_600_000, Gauge::default());
        let down: Vec<_> = (1..=100)
            .filter(|sink| fill(&mut backlogs, *sink) > 0)
            .collect();
        for sink in &down {
            let batch = backlogs.take_batch(*sink);
            backlogs.put_back(*sink, batch);
            backlogs.trim(*sink);
        }
        assert_eq!(fill(&mut backlogs, 200), 100);
        let batch = backlogs.take_batch(1);
        assert!(batch.len() > 8 && batch.iter().zip(1..).all(|(event, seq)| event.seq == seq));
        backlogs.release(&batch);
        for sink in down.into_iter().chain([200]) {
            backlogs.end(sink);
        }
        assert_eq!(
            (backlogs.room.used().bytes, backlogs.queued.value()),
            (0, 0)
        );
    }
}
