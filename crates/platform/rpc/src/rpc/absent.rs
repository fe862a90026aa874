//! Closes links to nodes that have left the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_cluster::{Landscape, NodeRef, Snapshot};
use bifrust_threads::supervised;
use hashbrown::HashMap;
use tokio::sync::watch;

use crate::rpc::Rpc;

/// Time for which a node must be absent. A node that was declared dead by mistake keeps its links
/// if it returns before.
const ABSENT_MAX: Duration = Duration::from_secs(10);

impl Rpc {
    /// Closes links to nodes that are no longer in the cluster, until this node stops.
    pub fn follow(&self, landscape: &Landscape) {
        let following = follow(self.clone(), landscape.watch_topology(), ABSENT_MAX);
        self.inner.spawn(supervised("absent-nodes", following));
    }
}

async fn follow(rpc: Rpc, mut topology: watch::Receiver<Arc<Snapshot>>, limit: Duration) {
    let mut absent = AbsentPeers::default();
    loop {
        let snapshot = topology.borrow_and_update().clone();
        for node in absent.update(Instant::now(), limit, &snapshot, rpc.inner.known()) {
            rpc.forget(node);
        }
        // Runs at least twice in the time limit, because a node may be called again after it has
        // left.
        let changed = tokio::time::timeout(limit / 2, topology.changed()).await;
        if let Ok(Err(_)) = changed {
            return; // the cluster module has stopped
        }
    }
}

/// Peers that are not in the cluster, with the time since when.
#[derive(Debug, Default)]
struct AbsentPeers(HashMap<NodeRef, Instant>);

impl AbsentPeers {
    /// Updates the list, and returns the peers that have been absent for `limit`.
    fn update(
        &mut self,
        now: Instant,
        limit: Duration,
        snapshot: &Snapshot,
        peers: Vec<NodeRef>,
    ) -> Vec<NodeRef> {
        let missing = peers.into_iter().filter(|peer| !snapshot.is_live(*peer));
        let since = |peer| (peer, self.0.get(&peer).copied().unwrap_or(now));
        let missing: HashMap<NodeRef, Instant> = missing.map(since).collect();
        self.0 = missing;
        let is_due = |(_, since): &(&NodeRef, &Instant)| now.duration_since(**since) >= limit;
        let due = self.0.iter().filter(is_due);
        due.map(|(peer, _)| *peer).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bifrust_cluster::{
        ClusterKey, Host, HostState, HostView, Incarnation, NodeId, PROTOCOL_VERSION,
    };
    use bifrust_plugin_api::NoMeters;

    use super::*;
    use crate::hello::{Identity, Versions};
    use crate::{Config, Limits, Logged, Setup};

    fn node(id: u128) -> NodeRef {
        NodeRef {
            id: NodeId(id),
            incarnation: Incarnation(1),
        }
    }

    fn snapshot_of(nodes: &[NodeRef]) -> Snapshot {
        let at = ([127, 0, 0, 1], 1).into();
        let view = |node: &NodeRef| HostView {
            host: Host {
                node: *node,
                revision: 0,
                udp: at,
                rpc: at,
                protocol: PROTOCOL_VERSION,
            },
            state: HostState::Alive,
            rows: BTreeMap::new(),
        };
        let hosts = nodes.iter().map(|node| (node.id, Arc::new(view(node))));
        Snapshot {
            hosts: hosts.collect(),
            ..Snapshot::default()
        }
    }

    #[test]
    fn node_that_returns_in_time_keeps_its_links() {
        let (both, one) = (snapshot_of(&[node(1), node(2)]), snapshot_of(&[node(1)]));
        let mut absent = AbsentPeers::default();
        let start = Instant::now();
        let mut update = |at, snapshot| {
            let now = start + Duration::from_secs(at);
            absent.update(now, ABSENT_MAX, snapshot, vec![node(1), node(2)])
        };
        assert_eq!(update(0, &both), []);
        assert_eq!(update(1, &one), []);
        assert_eq!(update(10, &both), []);
        assert_eq!(update(11, &one), []);
        assert_eq!(update(20, &one), []);
        assert_eq!(update(21, &one), [node(2)]);
    }

    #[tokio::test]
    async fn links_to_absent_nodes_are_closed() {
        let identity = Identity {
            node: node(9),
            cluster: None,
            versions: Versions::OWN,
            limits: Limits::default(),
            key: ClusterKey::new("the key of this test").expect("it is long"),
        };
        let rpc = Rpc::new(Setup {
            config: Config::default(),
            identity,
            meters: Arc::new(NoMeters),
            observer: Arc::new(Logged),
            runtime: tokio::runtime::Handle::current(),
        });
        let rpc = rpc.expect("the config is fine");
        let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        for id in [1, 2] {
            let peer = rpc.node(node(id), mute.local_addr().unwrap());
            peer.expect("there is room");
        }
        let (writer, landscape) = Landscape::new();
        writer.publish_topology(Arc::new(snapshot_of(&[node(1), node(2)])));
        let limit = Duration::from_millis(20);
        let following = follow(rpc.clone(), landscape.watch_topology(), limit);
        let leaving = async {
            writer.publish_topology(Arc::new(snapshot_of(&[node(1)])));
            while rpc.inner.known().len() > 1 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            drop(writer);
        };
        let both = async { tokio::join!(following, leaving) };
        let both = tokio::time::timeout(Duration::from_secs(60), both).await;
        both.expect("one peer is removed, and the end of the topology ends the task");
        assert_eq!(rpc.inner.known(), [node(1)]);
    }
}
