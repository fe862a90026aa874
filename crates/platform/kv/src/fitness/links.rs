//! Judges the links between nodes by probes, and finds the nodes without which all links work.
//!
//! Time is counted in samples, so a process that was paused blames no link.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bifrust_model::NodeId;
use bifrust_rpc::Segments;

use super::judge::SAMPLES_PER_SECOND;

/// A link does not work if it has brought no answer for more than this many samples.
const SILENT_AFTER: u32 = SAMPLES_PER_SECOND + 1;

/// Samples for which an answer counts.
const FRESH_FOR: u32 = 2 * SAMPLES_PER_SECOND;

/// A link does not work if it has lost one in this many segments. Congestion costs far fewer.
const LOSSY_ONE_IN: u64 = 10;

/// That counts if this many of its last probes have found losses. An outage of a few seconds costs one or two.
const LOSSY_PROBES: usize = 3;
const LAST_PROBES: usize = 12;

/// The link to one node.
#[derive(Default)]
pub(super) struct Link {
    /// Samples since the last answer.
    unanswered: u32,
    is_port_closed: bool,
    /// The segments between each of the last probes and the one before.
    probes: VecDeque<Segments>,
    segments: Option<Segments>,
}

impl Link {
    pub(super) fn handle_sample(&mut self) {
        self.unanswered = self.unanswered.saturating_add(1);
    }

    /// `segments` are those of the connection after the answer.
    pub(super) fn handle_answer(&mut self, segments: Option<Segments>) {
        (self.unanswered, self.is_port_closed) = (0, false);
        let before = std::mem::replace(&mut self.segments, segments);
        // The numbers fall with a new connection, and `lost` when a segment turns out to have arrived twice.
        let rise = |from: u32, to: u32| to.wrapping_sub(from).cast_signed().max(0).cast_unsigned();
        let between = before.zip(segments).map(|(before, now)| Segments {
            sent: rise(before.sent, now.sent),
            lost: rise(before.lost, now.lost),
        });
        if self.probes.len() == LAST_PROBES {
            self.probes.pop_front();
        }
        (self.probes).push_back(between.filter(|it| it.sent > 0).unwrap_or_default());
    }

    pub(super) fn handle_port_closed(&mut self) {
        self.is_port_closed = true;
    }

    pub(super) fn is_port_closed(&self) -> bool {
        self.is_port_closed
    }

    /// Whether the node has answered a moment ago.
    pub(super) fn is_answering(&self) -> bool {
        self.unanswered < SILENT_AFTER && !self.is_port_closed
    }

    /// Whether the last answer still counts.
    pub(super) fn is_fresh(&self) -> bool {
        self.unanswered <= FRESH_FOR && !self.is_port_closed
    }

    pub(super) fn works(&self) -> bool {
        self.is_answering() && !self.is_lossy()
    }

    fn is_lossy(&self) -> bool {
        let since_loss = || self.probes.iter().skip_while(|it| it.lost == 0);
        let sum = |part: fn(&Segments) -> u32| since_loss().map(part).map(u64::from).sum::<u64>();
        since_loss().filter(|it| it.lost > 0).count() >= LOSSY_PROBES
            && LOSSY_ONE_IN * sum(|it| it.lost) >= sum(|it| it.sent)
    }
}

/// The nodes that have to give way so that all links between the others work: first the one with the most broken links,
/// and of equal ones the one with the higher id. `unlinked` has what nodes report; one end suffices to break a link.
///
/// All nodes that have the same reports get the same result.
pub(super) fn outsiders(
    nodes: &BTreeSet<NodeId>,
    unlinked: &BTreeMap<NodeId, &BTreeSet<NodeId>>,
) -> BTreeSet<NodeId> {
    let mut broken: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
    for (from, others) in unlinked {
        for to in others.iter().filter(|to| *to != from && nodes.contains(to)) {
            broken.entry(*from).or_default().insert(*to);
            broken.entry(*to).or_default().insert(*from);
        }
    }
    let mut outside = BTreeSet::new();
    while let Some((&worst, _)) =
        (broken.iter()).max_by_key(|(node, others)| (others.len(), **node))
    {
        outside.insert(worst);
        broken.retain(|node, others| {
            others.remove(&worst);
            *node != worst && !others.is_empty()
        });
    }
    outside
}

/// Turns samples that come and go into a finding that is steady.
#[derive(Default)]
pub(super) struct Score {
    /// Samples with the fault minus those without it, from 0 to the limit.
    score: u32,
    is_raised: bool,
}

impl Score {
    /// Is true from when the score reaches `limit` until it is 0 again.
    pub(super) fn add(&mut self, has_fault: bool, limit: u32) -> bool {
        self.score = match has_fault {
            true => (self.score + 1).min(limit),
            false => self.score.saturating_sub(1),
        };
        self.is_raised = self.score == limit || (self.is_raised && self.score > 0);
        self.is_raised
    }

    pub(super) fn is_raised(&self) -> bool {
        self.is_raised
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outside(nodes: u128, broken: &[(u128, u128)]) -> Vec<u128> {
        let mut reports: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
        for (from, to) in broken {
            reports
                .entry(NodeId(*from))
                .or_default()
                .insert(NodeId(*to));
        }
        let reports = reports
            .iter()
            .map(|(node, others)| (*node, others))
            .collect();
        let outside = outsiders(&(1..=nodes).map(NodeId).collect(), &reports);
        outside.into_iter().map(|node| node.0).collect()
    }

    #[test]
    fn the_node_with_fewer_working_links_gives_way_and_of_equal_ones_the_higher_id() {
        assert_eq!(outside(3, &[]), [0; 0]);
        assert_eq!(outside(3, &[(1, 2)]), [2]);
        assert_eq!(outside(3, &[(2, 1), (3, 1)]), [1]);
        assert_eq!(outside(5, &[(1, 2), (1, 3), (4, 5)]), [1, 5]);
        assert_eq!(outside(3, &[(1, 2), (2, 3), (3, 1)]), [2, 3]);
        assert_eq!(outside(3, &[(1, 9)]), [0; 0], "node 9 is down");
    }

    /// Whether a link works after probes with these numbers of sent and lost segments.
    fn works_after(probes: impl IntoIterator<Item = (u32, u32)>) -> bool {
        let (mut link, mut all) = (Link::default(), Segments::default());
        link.handle_answer(Some(all));
        for (sent, lost) in probes {
            all = Segments {
                sent: all.sent + sent,
                lost: all.lost + lost,
            };
            link.handle_sample();
            link.handle_answer(Some(all));
        }
        link.works()
    }

    #[test]
    fn steady_loss_breaks_a_link_but_neither_congestion_nor_a_short_outage_does() {
        assert!(!works_after([(2, 1), (1, 0), (1, 0)].repeat(3)));
        assert!(!works_after([(1_000, 300); 3]));
        assert!(works_after([(1_000, 20); 50]));
        assert!(works_after([(15, 1), (15, 0), (15, 0), (15, 0)].repeat(3)));
        assert!(works_after([(1, 0), (9, 5), (3, 1), (1, 0)]));
        assert!(works_after([[(2, 1); 10], [(1, 0); 10]].concat()));
    }
}
