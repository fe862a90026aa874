//! The links between all nodes, as their ends report them, and the nodes without which all links work.
//!
//! All nodes that have had the same reports get the same results.

use std::collections::{BTreeMap, BTreeSet};

use bifrust_model::NodeId;

use super::judge::SAMPLES_PER_SECOND;
use super::links::{DOUBTFUL_FOR, Score};
use super::report::LinkReport;

/// Samples for which a link has to be broken more often than not, before one of its ends has to step down. This is
/// counted for each link: a node with many lossy links nearly always has one whose answer is late.
const BROKEN_FOR: u32 = 2 * SAMPLES_PER_SECOND;

/// The two ends of a link, the lower id first.
type Ends = [NodeId; 2];

#[derive(Default)]
pub(super) struct Mesh {
    /// The links that are broken, or were so in the last seconds.
    doubtful: BTreeMap<Ends, History>,
    lossy: BTreeSet<Ends>,
}

#[derive(Default)]
struct History {
    score: Score,
    /// Samples since the link was last broken.
    worked_for: u32,
}

fn ends(one: NodeId, other: NodeId) -> Ends {
    [one.min(other), one.max(other)]
}

fn count_of<'a>(node: NodeId, links: impl IntoIterator<Item = &'a Ends>) -> usize {
    links.into_iter().filter(|it| it.contains(&node)).count()
}

impl Mesh {
    /// Handles what the nodes report at present. One end suffices to find a fault of a link.
    pub(super) fn handle_reports(
        &mut self,
        nodes: &BTreeSet<NodeId>,
        reports: &[(NodeId, &LinkReport)],
    ) {
        let links = |of: fn(&LinkReport) -> &BTreeSet<NodeId>| {
            let named = reports.iter().flat_map(move |(from, report)| {
                let others = of(report).iter();
                let others = others.filter(move |to| *to != from && nodes.contains(to));
                others.map(|to| ends(*from, *to))
            });
            named.collect::<BTreeSet<_>>()
        };
        self.lossy = &links(|it| &it.lossy) | &links(|it| &it.lossy_inbound);
        let broken = links(|it| &it.broken);
        for link in &broken {
            self.doubtful.entry(*link).or_default();
        }
        self.doubtful.retain(|link, history| {
            let is_broken = broken.contains(link);
            history.score.add(is_broken, BROKEN_FOR);
            history.worked_for = if is_broken { 0 } else { history.worked_for + 1 };
            history.worked_for < DOUBTFUL_FOR
        });
    }

    /// The node is down, or has started again.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.doubtful.retain(|link, _| !link.contains(&node));
    }

    pub(super) fn is_broken(&self, one: NodeId, other: NodeId) -> bool {
        (self.doubtful.get(&ends(one, other))).is_some_and(|it| it.worked_for == 0)
    }

    pub(super) fn is_lossy(&self, one: NodeId, other: NodeId) -> bool {
        self.lossy.contains(&ends(one, other))
    }

    /// The nodes that have a broken link.
    pub(super) fn ends_of_broken_links(&self) -> BTreeSet<NodeId> {
        self.links(|it| it.worked_for == 0).flatten().collect()
    }

    /// Whether most links of `node` are lossy, and that is not so for a majority of the nodes.
    pub(super) fn is_lossier_than_most(&self, node: NodeId, nodes: &BTreeSet<NodeId>) -> bool {
        let is_lossy = |node: NodeId| 2 * count_of(node, &self.lossy) >= nodes.len();
        is_lossy(node) && 2 * nodes.iter().filter(|it| !is_lossy(**it)).count() > nodes.len()
    }

    /// The nodes without which no link is broken at this moment.
    pub(super) fn outsiders(&self) -> BTreeSet<NodeId> {
        self.ends_to_remove(self.links(|it| it.worked_for == 0).collect())
    }

    /// The nodes without which no link has been broken for seconds.
    pub(super) fn lasting_outsiders(&self) -> BTreeSet<NodeId> {
        self.ends_to_remove(self.links(|it| it.score.is_raised()).collect())
    }

    fn links(&self, is_chosen: fn(&History) -> bool) -> impl Iterator<Item = Ends> {
        let chosen = self.doubtful.iter().filter(move |(_, it)| is_chosen(it));
        chosen.map(|(link, _)| *link)
    }

    /// Removes ends of broken links until none is left: first the node with the most links that are broken, doubtful
    /// or lossy, then the one with the most broken links, and of equal ones the one with the higher id.
    fn ends_to_remove(&self, mut broken: BTreeSet<Ends>) -> BTreeSet<NodeId> {
        let mut bad: BTreeSet<_> = self.doubtful.keys().chain(&self.lossy).copied().collect();
        let mut removed = BTreeSet::new();
        loop {
            let candidates: BTreeSet<_> = broken.iter().flatten().copied().collect();
            let rank = |node: &NodeId| (count_of(*node, &bad), count_of(*node, &broken), *node);
            let Some(worst) = candidates.into_iter().max_by_key(rank) else {
                return removed;
            };
            removed.insert(worst);
            broken.retain(|link| !link.contains(&worst));
            bad.retain(|link| !link.contains(&worst));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outside(nodes: u128, broken: &[(u128, u128)], lossy: &[(u128, u128)]) -> Vec<u128> {
        let named = |links: &[(u128, u128)], node| {
            let own = links.iter().filter(|link| link.0 == node);
            own.map(|link| NodeId(link.1)).collect()
        };
        let report = |node| LinkReport {
            broken: named(broken, node),
            lossy: named(lossy, node),
            ..LinkReport::default()
        };
        let reports: Vec<_> = (1..=nodes).map(report).collect();
        let reports: Vec<_> = (1..).map(NodeId).zip(&reports).collect();
        let mut mesh = Mesh::default();
        mesh.handle_reports(&(1..=nodes).map(NodeId).collect(), &reports);
        mesh.outsiders().into_iter().map(|node| node.0).collect()
    }

    #[test]
    fn the_node_with_fewer_working_links_steps_down_and_of_equal_ones_the_higher_id() {
        assert_eq!(outside(3, &[], &[]), [0; 0]);
        assert_eq!(outside(3, &[(1, 2)], &[]), [2]);
        assert_eq!(outside(3, &[(2, 1), (3, 1)], &[]), [1]);
        assert_eq!(outside(5, &[(1, 2), (1, 3), (4, 5)], &[]), [1, 5]);
        assert_eq!(outside(3, &[(1, 2), (2, 3), (3, 1)], &[]), [2, 3]);
        assert_eq!(outside(3, &[(1, 9)], &[]), [0; 0], "node 9 is down");
    }

    #[test]
    fn lossy_links_only_decide_which_end_of_a_broken_link_steps_down() {
        let all = [(1, 2), (2, 3), (3, 1)];
        assert_eq!(outside(3, &[], &all), [0; 0]);
        assert_eq!(outside(3, &[(1, 2)], &[(3, 1)]), [1]);
        assert_eq!(outside(3, &[(1, 2), (1, 3)], &all), [1]);
        let of_two = [(3, 1), (4, 1), (3, 2), (4, 2)];
        assert_eq!(outside(5, &[(5, 1), (5, 2)], &of_two), [1, 2]);
    }
}
