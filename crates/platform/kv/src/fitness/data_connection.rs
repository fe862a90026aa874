//! Judges the connection that carries commands and messages to one node, by pings and by its progress.
//!
//! The probes on the other connection are small, and still pass if a network drops large packets. A ping needs no credit
//! of the receiver, and waits only for the bytes in the socket. So the connection is stalled only if a ping is late and
//! these bytes do not move.

use bifrust_rpc::{CallError, Traffic};

use super::judge::SAMPLES_PER_SECOND;

/// Bytes of a large ping. They fill a packet even with jumbo frames.
const LARGE_BYTES: usize = 9_000;

/// Samples between two pings, between two large ones, and between two large ones near a broken link.
const PING_EVERY: u32 = SAMPLES_PER_SECOND;
const LARGE_EVERY: u32 = 60 * SAMPLES_PER_SECOND;
const URGENT_LARGE_EVERY: u32 = 2 * SAMPLES_PER_SECOND;

/// The connection is stalled when samples without progress outnumber the others by this many, until a ping is answered.
const STALLED_AFTER: u32 = SAMPLES_PER_SECOND;

/// Pings in a row that were lost with their connection, from which large packets count as lost. The first may be small.
const LOST_PINGS: u32 = 2;

/// What to find out about the data connection to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataProbe {
    /// Send a ping of this many bytes, and pass its result to [`Observer::handle_pong`](super::Observer::handle_pong).
    Ping(usize),
    /// Pass the connection's traffic to [`Observer::handle_traffic`](super::Observer::handle_traffic).
    Traffic,
}

#[derive(Default)]
pub(super) struct DataConnection {
    /// Samples until the next ping, and until the next large one.
    ping_in: u32,
    large_in: u32,
    awaits_pong: bool,
    has_failed: bool,
    /// Pings in a row for which the nodes could connect, and which got no answer.
    lost_pings: u32,
    /// Samples without progress since the last answer, minus those with progress.
    waited: u32,
    traffic: Option<Traffic>,
}

impl DataConnection {
    /// To be called once per sample. `is_urgent` if either end has a broken link: whether its other links carry large
    /// packets decides which end steps down.
    pub(super) fn next_probe(&mut self, is_urgent: bool) -> Option<DataProbe> {
        self.ping_in = self.ping_in.saturating_sub(1);
        self.large_in = self.large_in.saturating_sub(1);
        if self.awaits_pong {
            return Some(DataProbe::Traffic);
        }
        if self.has_failed {
            self.wait();
        }
        // A new connection carries small packets again, so only a large ping shows that the fault has ended.
        let is_large = self.has_failed
            || self.large_in == 0
            || (is_urgent && self.large_in <= LARGE_EVERY - URGENT_LARGE_EVERY);
        if is_large {
            self.large_in = LARGE_EVERY;
        } else if self.ping_in > 0 {
            return None;
        }
        (self.ping_in, self.awaits_pong, self.traffic) = (PING_EVERY, true, None);
        Some(DataProbe::Ping(if is_large { LARGE_BYTES } else { 0 }))
    }

    pub(super) fn handle_traffic(&mut self, traffic: Option<Traffic>) {
        // Without the kernel's numbers, a late ping may be behind a long transfer.
        if !self.awaits_pong || (traffic.is_none() && !self.has_failed) {
            return;
        }
        let before = std::mem::replace(&mut self.traffic, traffic);
        if (before.zip(traffic)).is_some_and(|(before, now)| now.progress_since(before) > 0) {
            self.waited = self.waited.saturating_sub(1);
        } else {
            self.wait();
        }
    }

    pub(super) fn handle_pong(&mut self, result: &Result<(), CallError>) {
        (self.awaits_pong, self.has_failed) = (false, result.is_err());
        match result {
            Ok(()) => (self.lost_pings, self.waited) = (0, 0),
            Err(CallError::Lost) => self.lost_pings = self.lost_pings.saturating_add(1),
            Err(_) => self.lost_pings = 0,
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.waited >= STALLED_AFTER
    }

    /// Whether the small packets of a handshake pass, and a large ping does not.
    pub(super) fn loses_large_packets(&self) -> bool {
        self.is_stalled() && self.lost_pings >= LOST_PINGS
    }

    /// The limit leaves room for the progress that the handshake of a new connection makes.
    fn wait(&mut self) {
        self.waited = (self.waited + 1).min(2 * STALLED_AFTER);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the connection is stalled after a ping has waited for 10 s with this traffic in each sample.
    fn stalls(traffic: fn(u64) -> Option<Traffic>) -> bool {
        let mut connection = DataConnection::default();
        connection.next_probe(false);
        for sample in 0..40 {
            assert_eq!(connection.next_probe(false), Some(DataProbe::Traffic));
            connection.handle_traffic(traffic(sample));
        }
        connection.is_stalled()
    }

    fn traffic(delivered: u64, received: u64, has_backlog: bool) -> Option<Traffic> {
        Some(Traffic {
            delivered,
            received,
            has_backlog,
        })
    }

    #[test]
    fn a_late_ping_is_a_stall_only_if_the_bytes_before_it_do_not_move() {
        assert!(stalls(|_| traffic(1, 1, true)));
        assert!(stalls(|at| traffic(at, 1, false)), "only requests pass");
        assert!(!stalls(|at| traffic(at, 1, true)), "a long transfer");
        assert!(!stalls(|at| traffic(1, at, false)), "long answers");
        assert!(!stalls(|_| None));
    }

    #[test]
    fn a_working_connection_gets_a_ping_each_second_and_a_large_one_each_minute() {
        let mut connection = DataConnection::default();
        let mut pings = Vec::new();
        for _ in 0..120 * SAMPLES_PER_SECOND {
            pings.extend(connection.next_probe(false));
            connection.handle_pong(&Ok(()));
        }
        let large = pings.iter().filter(|it| **it != DataProbe::Ping(0));
        assert_eq!((pings.len(), large.count()), (120, 2));
    }
}
