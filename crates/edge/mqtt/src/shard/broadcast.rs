//! Collects the copies of messages that go to many connections, so that each write carries several.
//!
//! A write costs as much as some dozen copies. A shard that wrote to all receivers after every turn would spend its
//! time in the kernel, and its other clients would wait behind that. So a steady stream of such messages is written in
//! passes, with a gap that grows with the number of connections. Short bursts are written at once.
//!
//! The gap may double while the receivers have not acknowledged the last pass. They are slow or far away, so an earlier
//! write would reach them hardly sooner.

use std::time::{Duration, Instant};

use bifrust_model::{Message, Qos};

use super::Shard;
use super::series::Series;

/// A message with this many receivers in a shard is a broadcast.
const RECEIVERS_MIN: usize = 32;

/// Each connection written in a pass delays the next pass by this much: about three times the cost of a write. It doubles
/// at QoS 1 and 2, where each write also causes a read.
const GAP_PER_CONNECTION: Duration = Duration::from_micros(20);

/// Maximum time from one pass to the next, if the receivers keep up.
const GAP_MAX: Duration = Duration::from_millis(10);

/// After a quiet time, passes whose gaps add up to this follow each other at once.
const BURST: Duration = Duration::from_millis(50);

/// Bytes of messages from which a pass is due at once. Larger writes would save little more.
const BYTES_MAX: usize = 8 << 10;

/// Number of connections at the end of a pass whose acknowledgements stand for those of all.
const SAMPLE: usize = 8;

/// Time after which a pass that waits for acknowledgements checks them again.
const RECHECK: Duration = Duration::from_millis(1);

/// The connections that wait for the next pass, and when it is due.
#[derive(Default)]
pub(super) struct Broadcasts {
    slots: Vec<u32>,
    /// The latest messages, if they are not copied to their receivers yet.
    pub(super) series: Option<Series>,
    /// Bytes of the messages since the last pass; each message counts once.
    bytes: usize,
    /// The sum of the gaps of `slots`.
    gap: Duration,
    /// `None` before the first pass.
    next_pass: Option<Instant>,
    /// Until when the next pass may wait for acknowledgements.
    latest_pass: Option<Instant>,
    /// The last connections of the last pass, each with the sequence number behind its last message.
    sample: Vec<(u32, u64)>,
}

impl Broadcasts {
    /// When the next pass is due, if connections wait for it.
    pub(super) fn due(&self) -> Option<Instant> {
        self.next_pass.filter(|_| self.has_waiting())
    }

    fn has_waiting(&self) -> bool {
        !self.slots.is_empty() || self.series.is_some()
    }

    fn is_due(&self, now: Instant) -> bool {
        self.bytes >= BYTES_MAX || self.next_pass.is_none_or(|due| due <= now)
    }

    fn add(&mut self, slot: u32, qos: Qos) {
        self.slots.push(slot);
        self.gap += GAP_PER_CONNECTION * if qos == Qos::AtMostOnce { 1 } else { 2 };
    }

    /// Lets a pass that is due wait a little longer, unless it has waited long enough.
    fn postpone(&mut self, now: Instant) {
        if let Some(latest) = self.latest_pass.filter(|latest| now < *latest) {
            self.next_pass = Some(latest.min(now + RECHECK));
        }
    }

    /// Returns the waiting connections if their pass is due.
    fn take_due(&mut self, now: Instant) -> Option<Vec<u32>> {
        if !self.is_due(now) {
            return None;
        }
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let from = (self.next_pass).map_or(earliest, |due| due.clamp(earliest, now));
        let gap = std::mem::take(&mut self.gap).min(GAP_MAX);
        (self.next_pass, self.latest_pass) = (Some(from + gap), Some(from + 2 * gap));
        self.bytes = 0;
        Some(std::mem::take(&mut self.slots))
    }
}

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

    /// Marks a connection that has a broadcast to write. Any other write takes the broadcast along.
    pub(super) fn mark_broadcast(&mut self, slot: u32, qos: Qos) {
        if let Some(connection) = self.connections.get_mut(slot as usize)
            && !std::mem::replace(&mut connection.has_broadcast, true)
        {
            self.broadcasts.add(slot, qos);
        }
    }

    /// Writes to the connections with broadcasts, if their pass is due.
    pub(super) fn flush_broadcasts(&mut self) {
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

    /// Writes to a connection if it still waits for a pass. The slot may have a new connection by now.
    pub(super) fn flush_broadcast(&mut self, slot: u32) {
        if let Some(connection) = self.connections.get_mut(slot as usize)
            && std::mem::take(&mut connection.has_broadcast)
        {
            self.flush_connection(slot);
        }
    }

    /// Whether broadcasts wait to be copied to their receivers.
    pub(crate) fn has_series(&self) -> bool {
        self.broadcasts.series.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has this many connections wait, and makes passes at `now` until one has to wait. Returns the number of passes.
    fn passes(broadcasts: &mut Broadcasts, connections: u32, qos: Qos, now: Instant) -> usize {
        let is_due = |_: &usize| {
            if broadcasts.slots.is_empty() {
                (0..connections).for_each(|slot| broadcasts.add(slot, qos));
            }
            broadcasts.take_due(now).is_some()
        };
        (0..1_000).take_while(is_due).count()
    }

    #[test]
    fn after_a_burst_the_gap_grows_with_the_connections_up_to_a_limit() {
        let start = Instant::now() + BURST;
        for (connections, qos, millis) in [
            (50, Qos::AtMostOnce, 1),
            (50, Qos::AtLeastOnce, 2),
            (250, Qos::AtMostOnce, 5),
            (100_000, Qos::AtMostOnce, 10),
        ] {
            let mut broadcasts = Broadcasts::default();
            let (gap, burst) = (Duration::from_millis(millis), 50 / millis as usize + 1);
            assert_eq!(passes(&mut broadcasts, connections, qos, start), burst);
            assert_eq!(broadcasts.due(), Some(start + gap));
            assert_eq!(passes(&mut broadcasts, connections, qos, start + gap), 1);
            let later = start + Duration::from_secs(60);
            assert_eq!(passes(&mut broadcasts, connections, qos, later), burst);
        }
    }

    #[test]
    fn a_pass_waits_for_acknowledgements_for_one_more_gap_but_not_in_a_burst() {
        let (mut broadcasts, start) = (Broadcasts::default(), Instant::now() + BURST);
        let mut times = Vec::new();
        while times.len() < 8 {
            let now = broadcasts.next_pass.map_or(start, |due| due.max(start));
            if broadcasts.slots.is_empty() {
                (0..250).for_each(|slot| broadcasts.add(slot, Qos::AtLeastOnce));
            }
            broadcasts.postpone(now);
            if broadcasts.take_due(now).is_some() {
                times.push((now - start).as_millis());
            }
        }
        assert_eq!(times, [0, 0, 0, 0, 0, 10, 30, 50]);
    }

    #[test]
    fn many_bytes_do_not_wait_and_do_not_lengthen_the_gap() {
        let (mut broadcasts, now) = (Broadcasts::default(), Instant::now() + BURST);
        passes(&mut broadcasts, 250, Qos::AtMostOnce, now);
        for _ in 0..3 {
            broadcasts.bytes = BYTES_MAX;
            assert_eq!(passes(&mut broadcasts, 250, Qos::AtMostOnce, now), 1);
            assert_eq!(broadcasts.due(), Some(now + Duration::from_millis(5)));
        }
    }
}
