//! Whether a node may serve clients. The other nodes [give up](super::Absent) the connections of a silent node, so a node
//! that lacks its [votes](has_votes) closes its clients before that, and one that stood still does so when it goes on.

use std::time::Duration;

use crate::balance::votes::{StoredServices, has_votes};

/// How long clients are refused after a standstill, in milliseconds: connection shards look every 250 ms.
const PAUSE_MS: u64 = 1_000;

/// A shorter lack of votes, in milliseconds, is too short for this node to declare another one down.
const DISCONNECTED_AFTER_MS: u64 = 2_000;

/// The deterministic core that decides whether a node is cut off.
pub struct ServingJudge {
    cut_off: Duration,
    standstill: Duration,
    looked_at: Option<u64>,
    without_votes_since: Option<u64>,
    is_cut_off: bool,
    /// The last look at which this node had lacked its votes for [`DISCONNECTED_AFTER_MS`].
    disconnected_at: Option<u64>,
    closed_until: u64,
}

impl ServingJudge {
    /// Time between two calls of [`Self::may_serve`].
    pub const LOOK_EVERY: Duration = Duration::from_millis(500);

    /// The node closes its clients when it has lacked its votes for `cut_off`, or has stood still for `standstill`.
    pub fn new(cut_off: Duration, standstill: Duration) -> Self {
        Self {
            cut_off,
            standstill,
            looked_at: None,
            without_votes_since: None,
            is_cut_off: false,
            disconnected_at: None,
            closed_until: 0,
        }
    }

    /// Handles a look at the nodes: what each one stores, and whether this node reaches it. `now` is in milliseconds, and
    /// includes the time in which the system was suspended.
    pub fn may_serve(&mut self, now: u64, nodes: &[(StoredServices, bool)]) -> bool {
        let since = self.looked_at.replace(now).unwrap_or(now);
        if Duration::from_millis(now - since) >= self.standstill {
            self.closed_until = now + PAUSE_MS;
        }
        self.without_votes_since =
            (!has_votes(nodes)).then(|| self.without_votes_since.unwrap_or(now));
        self.is_cut_off = (self.without_votes_since)
            .is_some_and(|since| Duration::from_millis(now - since) >= self.cut_off);
        if (self.without_votes_since).is_some_and(|since| now - since >= DISCONNECTED_AFTER_MS) {
            self.disconnected_at = Some(now);
        }
        !self.is_cut_off && now >= self.closed_until
    }

    /// Whether the node has to close its clients for lack of votes.
    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// Milliseconds from the last lasting lack of votes to the last look. Before that, other nodes may only have seemed
    /// silent.
    pub fn connected_ms(&self) -> u64 {
        let times = self.looked_at.zip(self.disconnected_at);
        times.map_or(u64::MAX, |(now, disconnected)| now - disconnected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge() -> ServingJudge {
        ServingJudge::new(Duration::from_secs(8), Duration::from_secs(12))
    }

    fn nodes(has_votes: bool) -> [(StoredServices, bool); 3] {
        [true, has_votes, false].map(|is_reached| (StoredServices::ALL, is_reached))
    }

    #[test]
    fn a_node_without_votes_closes_its_clients_until_it_has_them_again() {
        let mut judge = judge();
        let mut at = |seconds: u64, has_votes| judge.may_serve(seconds * 1000, &nodes(has_votes));
        assert!(at(0, true));
        assert!(at(1, false) && at(8, false));
        assert!(!at(9, false) && !at(15, false));
        assert!(at(16, true) && at(17, false));
        assert!(at(18, true) && at(27, true));
    }

    #[test]
    fn a_node_counts_as_connected_from_the_end_of_a_lasting_lack_of_votes() {
        let mut judge = judge();
        let mut at = |seconds: u64, has_votes| {
            judge.may_serve(seconds * 1000, &nodes(has_votes));
            judge.connected_ms()
        };
        assert_eq!([at(0, false), at(1, false), at(2, true)], [u64::MAX; 3]);
        assert_eq!(
            [at(3, false), at(5, false), at(8, true)],
            [u64::MAX, 0, 3_000]
        );
    }

    #[test]
    fn a_node_that_stood_still_closes_its_clients_once() {
        let mut judge = judge();
        let mut at = |ms| judge.may_serve(ms, &nodes(true));
        assert!(at(0) && at(11_999));
        assert!(!at(24_000) && !at(24_900));
        assert!(at(25_000) && at(25_500));
    }
}
