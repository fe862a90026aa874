//! Decides when a worker lets packets gather before it asks the kernel for ready sockets, as a network card does with
//! its interrupts. Reads no clock.
//!
//! A worker that is faster than its clients wakes for every few packets, and then pays a system call for each of its
//! few writes. Under a heavy load from many clients, a short pause makes each turn carry more. A few clients that each
//! wait for their last answer would only be slowed, so they cause no pause.

use std::time::Duration;

use crate::shard::reports::Reports;

/// Under a heavy load, a worker with nothing left to do waits until this time after its last poll.
const GAP: Duration = Duration::from_micros(200);

/// A load is heavy from this many reports of ready sockets per second,
const REPORTS_MIN: f32 = 20_000.0;

/// if they concern at least this many sockets.
const SOCKETS_MIN: u32 = 32;

/// The gap after a `window` in which the worker's shards had these reports.
pub(super) fn gap(shards: impl Iterator<Item = Reports>, window: Duration) -> Option<Duration> {
    let (mut count, mut sockets) = (0.0, 0);
    for reports in shards {
        count += reports.count as f32;
        sockets += reports.sockets.count_ones();
    }
    (count >= REPORTS_MIN * window.as_secs_f32() && sockets >= SOCKETS_MIN).then_some(GAP)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The gap of a worker with two shards, each with these sockets and reports in 50 ms.
    fn gap_after(sockets: usize, count: usize) -> Option<Duration> {
        let mut reports = Reports::default();
        (0..count).for_each(|n| reports.add(n % sockets));
        gap([reports; 2].into_iter(), Duration::from_millis(50))
    }

    #[test]
    fn only_many_packets_of_many_clients_cause_a_pause() {
        assert_eq!(gap_after(16, 501), Some(GAP));
        assert_eq!(gap_after(1_000, 501), Some(GAP));
        assert_eq!(gap_after(15, 100_000), None);
        assert_eq!(gap_after(1_000, 499), None);
    }
}
