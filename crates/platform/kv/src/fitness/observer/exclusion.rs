//! What follows from the links of all nodes for this one: whom it excludes, whether it steps down, and whether it serves.

use std::collections::BTreeSet;

use bifrust_model::NodeId;
use bifrust_planted::{planted, ranges::Fault};

use super::{Observer, Peer, SERVES_FOR, STEADY, Sample, Watched};
use crate::fitness::judge::{Finding, SAMPLES_PER_SECOND};
use crate::fitness::report::LinkReport;
use crate::fitness::{Fitness, Symptom};

/// Samples without broken links after which a node serves clients again at the latest. Relapses prolong only its wait
/// to lead: a fault that moves from node to node would otherwise keep all of them closed.
const SERVES_AGAIN_AFTER: u32 = 10 * SAMPLES_PER_SECOND;

impl Observer {
    pub(super) fn peers_that(&self, is_so: impl Fn(&Watched) -> bool) -> BTreeSet<NodeId> {
        let chosen = self.peers.iter().filter(|(_, peer)| is_so(peer));
        chosen.map(|(node, _)| node.id).collect()
    }

    pub(super) fn link_report(&self) -> LinkReport {
        // A node that has closed its clients would otherwise return between two breaks, and hold up the others again.
        let stays_out = self.observed.closes_clients;
        let names_this =
            |peer: &Watched| (peer.report()).is_some_and(|it| it.links.lossy.contains(&self.own));
        LinkReport {
            broken: self
                .peers_that(|it| it.link.is_broken() || (stays_out && it.link.is_intermittent())),
            lossy: self.peers_that(|it| it.link.is_lossy()),
            lossy_inbound: self.peers_that(names_this),
            excluded: self.observed.excluded.clone(),
        }
    }

    /// The finding about broken links. Updates the suspects and the excluded nodes.
    pub(super) fn judge_links(&mut self, sample: &Sample<'_>) -> Option<Finding> {
        let nodes = self.nodes();
        let own = self.link_report();
        let others =
            (self.peers.iter()).filter_map(|(node, it)| Some((node.id, &it.report()?.links)));
        let reports: Vec<_> = others.chain([(self.own, &own)]).collect();
        self.mesh.handle_reports(&nodes, &reports);

        // A node that is cut off altogether suspects all others, and so knows of no fitter majority.
        let alive = sample.peers.iter().filter(|peer| peer.is_alive);
        let alive: BTreeSet<_> = alive.map(|peer| peer.node.id).chain([self.own]).collect();
        // When many nodes without data fall silent at once, the membership needs seconds to suspect them all. They must
        // not look like a majority that has lost its links to the nodes with data.
        let stores = sample.peers.iter().filter(|peer| peer.has_store);
        let own_store = sample.has_store.then_some(self.own);
        let stores: BTreeSet<_> = stores.map(|peer| peer.node.id).chain(own_store).collect();
        let leaves_majority = |outside: &BTreeSet<NodeId>| {
            2 * alive.difference(outside).count() > nodes.len()
                && 2 * stores.difference(outside).count() >= stores.len()
        };
        let outside = Some(self.mesh.outsiders()).filter(leaves_majority);
        let lacks_majority =
            outside.is_none() && alive.iter().any(|it| self.mesh.is_broken(self.own, *it));
        self.is_outside = outside.as_ref().is_some_and(|it| it.contains(&self.own));
        self.observed.outsiders = outside.filter(|_| !self.is_outside).unwrap_or_default();

        let lasting = self.mesh.lasting_outsiders();
        if leaves_majority(&lasting) {
            (self.suspects, self.without_majority_for) = (lasting, 0);
        } else {
            // A node with lossy links makes the membership doubt healthy ones for a moment.
            self.without_majority_for = (self.without_majority_for + 1).min(STEADY);
            let may_keep = self.without_majority_for < STEADY;
            self.suspects.retain(|it| may_keep && lasting.contains(it));
        }
        let is_excluded =
            |node: &NodeId| *node != self.own && 2 * (1 + self.suspecting(*node)) > nodes.len();
        self.observed.excluded = self.suspects.iter().copied().filter(is_excluded).collect();

        let is_suspect = self.may_be_excluded();
        // Its links are broken, but no majority takes over. With lossy links it steps down all the same.
        let is_impaired = lacks_majority || (self.suspects.contains(&self.own) && !is_suspect);
        let is_impaired = self.impairment.add(is_impaired, STEADY)
            && !self.mesh.is_lossier_than_most(self.own, &nodes);
        let has_lost_touch =
            self.suspected_for > 0 && !sample.peers.is_empty() && self.reports().next().is_none();
        self.suspected_for = match is_suspect || has_lost_touch {
            true => (self.suspected_for + 1).min(SERVES_FOR),
            false => self.suspected_for.saturating_sub(SAMPLES_PER_SECOND),
        };
        (is_suspect || is_impaired).then_some(Finding {
            symptom: Symptom::BrokenLinks,
            is_outvoted: is_suspect,
        })
    }

    /// Decides whether this node closes its clients.
    pub(super) fn judge_serving(&mut self, sample: &Sample<'_>, fitness: Fitness) {
        let has_symptom = fitness.symptom == Some(Symptom::BrokenLinks);
        let earlier_nodes = if has_symptom { self.most_nodes } else { 0 };
        self.most_nodes = earlier_nodes.max(1 + sample.peers.len());
        let stays_closed = self.observed.closes_clients && has_symptom && !self.may_reopen(sample);
        self.observed.closes_clients = (self.suspected_for == SERVES_FOR || stays_closed)
            && !planted(Fault::ExcludedNodesServe);
    }

    /// A node waits to see whether its links break again only while the other nodes can take its clients. Trouble of
    /// any other node ends the wait, because the remaining nodes may have no role that serves clients.
    fn may_reopen(&self, sample: &Sample<'_>) -> bool {
        let is_linked = |peer: &Peer| peer.is_alive && !self.mesh.is_broken(self.own, peer.node.id);
        let linked = sample.peers.iter().filter(|peer| is_linked(peer)).count();
        let links_work = !self.is_outside && 2 * (1 + linked) > self.most_nodes;
        let serves = |peer: &Peer| {
            let symptom = peer.fitness.and_then(|it| it.symptom);
            is_linked(peer) && symptom != Some(Symptom::BrokenLinks)
        };
        let others_serve = 2 * linked > self.most_nodes && sample.peers.iter().all(serves);
        let healthy_for = self.judge.healthy_for();
        healthy_for >= SERVES_AGAIN_AFTER || (healthy_for > 0 && links_work && !others_serve)
    }

    /// The finding about lossy links. It does not cut short the recovery from broken ones, in which clients are refused.
    pub(super) fn judge_losses(&self) -> Option<Finding> {
        let is_found = self.observed.fitness.symptom != Some(Symptom::BrokenLinks)
            && self.mesh.is_lossier_than_most(self.own, &self.nodes());
        is_found.then_some(Finding {
            symptom: Symptom::LossyLinks,
            is_outvoted: true,
        })
    }

    fn nodes(&self) -> BTreeSet<NodeId> {
        let others = self.peers.keys().map(|node| node.id);
        others.chain([self.own]).collect()
    }

    /// Number of other nodes that are known to suspect `node`.
    fn suspecting(&self, node: NodeId) -> usize {
        (self.reports().filter(|it| it.suspects.contains(&node))).count()
    }

    /// Whether another node has excluded this one, or a majority may have. Each node without a report may belong to that
    /// majority. The opinion of a minority closes no client, not even this node's own.
    fn may_be_excluded(&self) -> bool {
        let suspecting = self.suspecting(self.own);
        let unheard = self.peers.len() - self.reports().count();
        let is_suspected = suspecting > 0 || self.suspects.contains(&self.own);
        (is_suspected && 2 * (suspecting + unheard) > 1 + self.peers.len())
            || (self.reports()).any(|it| it.links.excluded.contains(&self.own))
    }
}
