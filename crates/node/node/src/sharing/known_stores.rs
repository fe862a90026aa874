//! What each member stores, for [`reach`](super::reach).
//!
//! The landscape drops the rows of a node that is down, but the membership lists it for an hour. So each node remembers
//! what such members stored, and publishes that for the nodes that start later.

use std::collections::BTreeMap;

use bifrust_cluster::{Cluster, MemberState, MemberStatus, NodeId, Status};
use bifrust_kv::{StoredServices, Stores};

use crate::cluster::published;

/// Under this name, nodes publish the [`short_id`] and the services of each member that is down and did not store all.
const ROW: &str = "services-of-down-nodes";

/// The lowest 64 bits of a node's random id, which keep the row small.
fn short_id(node: NodeId) -> u64 {
    node.0 as u64
}

#[derive(Default)]
pub(super) struct KnownStores {
    stored: BTreeMap<NodeId, StoredServices>,
    published: Vec<[u64; 2]>,
}

impl KnownStores {
    /// An unknown member counts as one that stores everything, because it may have the data.
    pub(super) fn of(&self, node: NodeId) -> StoredServices {
        let known = self.stored.get(&node).copied();
        known.unwrap_or(StoredServices::ALL)
    }

    /// Learns what this node and the members store, and passes it on for the members that are down.
    pub(super) async fn exchange(&mut self, cluster: &Cluster, status: &Status) {
        let (own, seen) = (status.own.node.id, cluster.landscape().load());
        let (live, heard) = (
            Stores::of(&seen),
            published::lists_of_others(&seen, ROW, own),
        );
        let members = status.members.iter().map(|member| member.host.node.id);
        self.update(members.chain([own]), |node| live.services(node), &heard);
        let is_down = |member: &&MemberStatus| member.state == MemberState::Down;
        let down = status.members.iter().filter(is_down);
        let entries = self.entries(down.map(|member| member.host.node.id));
        if entries != self.published && published::publish_list(cluster, ROW, &entries).await {
            self.published = entries;
        }
    }

    /// A member's own row takes precedence over what this node remembers. What other nodes have passed on comes last.
    fn update(
        &mut self,
        members: impl Iterator<Item = NodeId>,
        live: impl Fn(NodeId) -> Option<StoredServices>,
        heard: &[[u64; 2]],
    ) {
        let entry = |[node, stored]: &[u64; 2]| (*node, StoredServices::of_number(*stored));
        let heard: BTreeMap<_, _> = heard.iter().map(entry).collect();
        let known = members.filter_map(|node| {
            let known = live(node).or_else(|| self.stored.get(&node).copied());
            Some((node, known.or_else(|| heard.get(&short_id(node)).copied())?))
        });
        self.stored = known.collect();
    }

    fn entries(&self, down: impl Iterator<Item = NodeId>) -> Vec<[u64; 2]> {
        let special = down.filter(|node| self.of(*node) != StoredServices::ALL);
        (special.map(|node| [short_id(node), self.of(node).number()])).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_node_stored_outlives_it_and_the_nodes_that_saw_it() {
        let (front, store) = (NodeId(1), NodeId(2));
        let (none, all) = (StoredServices::of_number(0), StoredServices::ALL);
        let members = || [front, store].into_iter();
        let mut first = KnownStores::default();
        let live = |node| Some(if node == front { none } else { all });
        first.update(members(), live, &[]);
        first.update(members(), |_| None, &[]);
        let entries = first.entries(members());
        assert_eq!((first.of(front), entries.len()), (none, 1));

        let mut later = KnownStores::default();
        later.update(members(), |_| None, &[]);
        assert_eq!(later.of(front), all);
        later.update(members(), |_| None, &entries);
        later.update(members(), |_| None, &[]);
        assert_eq!([later.of(front), later.of(store)], [none, all]);

        later.update(members(), |_| Some(all), &entries);
        assert_eq!(later.of(front), all, "it is back with other roles");
        first.update([store].into_iter(), |_| None, &[]);
        assert!(first.stored.keys().eq([&store]));
    }
}
