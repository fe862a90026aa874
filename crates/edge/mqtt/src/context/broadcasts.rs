//! Collects the copies of messages that go to many connections, so that each write carries several.
//!
//! A write costs as much as some dozen copies. A shard that wrote to all receivers after every turn would spend its
//! time in the kernel, and its other clients would wait behind that. So a steady stream of such messages is written in
//! passes, with a gap that grows with the number of connections. Short bursts are written at once.
//!
//! The gap may double while the receivers have not acknowledged the last pass. They are slow or far away, so an earlier
//! write would reach them hardly sooner.

use std::time::{Duration, Instant};

use bifrust_model::Qos;

/// Each connection written in a pass delays the next pass by this much: about three times the cost of a write. It doubles
/// at QoS 1 and 2, where each write also causes a read.
const GAP_PER_CONNECTION: Duration = Duration::from_micros(20);

/// Maximum time from one pass to the next, if the receivers keep up.
const GAP_MAX: Duration = Duration::from_millis(10);

/// After a quiet time, passes whose gaps add up to this follow each other at once.
const BURST: Duration = Duration::from_millis(50);

/// Bytes of messages from which a pass is due at once. Larger writes would save little more.
const BYTES_MAX: usize = 8 << 10;

/// Time after which a pass that waits for acknowledgements checks them again.
const RECHECK: Duration = Duration::from_millis(1);

/// The connections that wait for the next pass, and when it is due.
#[derive(Default)]
pub(crate) struct Broadcasts {
    slots: Vec<u32>,

    /// Bytes of the messages since the last pass; each message counts once.
    pub(crate) bytes: usize,
    /// The sum of the gaps of `slots`.
    gap: Duration,
    /// `None` before the first pass.
    next_pass: Option<Instant>,
    /// Until when the next pass may wait for acknowledgements.
    latest_pass: Option<Instant>,
    /// The last connections of the last pass, each with the sequence number behind its last message.
    pub(crate) sample: Vec<(u32, u64)>,
}

impl Broadcasts {
    /// When the next pass is due, if connections wait for it.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.next_pass.filter(|_| self.has_waiting())
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.slots.is_empty()
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.bytes >= BYTES_MAX || self.next_pass.is_none_or(|due| due <= now)
    }

    pub(crate) fn add(&mut self, slot: u32, qos: Qos) {
        self.slots.push(slot);
        self.gap += GAP_PER_CONNECTION * if qos == Qos::AtMostOnce { 1 } else { 2 };
    }

    /// Lets a pass that is due wait a little longer, unless it has waited long enough.
    pub(crate) fn postpone(&mut self, now: Instant) {
        if let Some(latest) = self.latest_pass.filter(|latest| now < *latest) {
            self.next_pass = Some(latest.min(now + RECHECK));
        }
    }

    /// Returns the waiting connections if their pass is due.
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<Vec<u32>> {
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

    /// When the next pass is due; `None` before the first one.
    pub(crate) fn next_pass(&self) -> Option<Instant> {
        self.next_pass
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
