//! The cluster as this node sees it: snapshots for readers, and a way to wait for changes.

use std::{collections::BTreeMap, sync::Arc};

use bifrust_model::{NodeId, NodeRef};
use tokio::sync::watch;

use crate::{ClusterId, Host, Row, RowKey, RowKind};

/// Whether a visible host answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostState {
    /// The host answers.
    Alive,
    /// The host is suspected to have failed and has time to refute that.
    Suspect,
}

/// A visible host with its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostView {
    /// The host's identity and addresses.
    pub host: Host,
    /// Whether the host answers.
    pub state: HostState,
    /// Its topology rows or its load rows, depending on the snapshot.
    pub rows: BTreeMap<RowKey, Row>,
}

/// All visible hosts at one moment, including this one. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The cluster's id; `None` while this node has no cluster.
    pub cluster: Option<ClusterId>,
    /// The node whose view this is.
    pub own: Option<NodeId>,
    /// Number of changes since this node started.
    pub version: u64,
    /// Hosts by node id, without those that are down or have departed.
    pub hosts: BTreeMap<NodeId, Arc<HostView>>,
}

impl Snapshot {
    /// The host with this node id, if it is visible.
    pub fn host(&self, node: NodeId) -> Option<&Arc<HostView>> {
        self.hosts.get(&node)
    }

    /// Whether exactly this incarnation of the node is visible.
    pub fn is_live(&self, node: NodeRef) -> bool {
        let host = self.hosts.get(&node.id);
        host.is_some_and(|host| host.host.node == node)
    }

    /// All rows with this key, at most one per host.
    pub fn rows<'a>(&'a self, key: &'a RowKey) -> impl Iterator<Item = &'a Row> {
        let hosts = self.hosts.values();
        hosts.filter_map(move |host| host.rows.get(key))
    }

    /// All rows whose names start with a prefix.
    pub fn rows_under<'a>(
        &'a self,
        kind: RowKind,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a Row> {
        let hosts = self.hosts.values();
        hosts
            .flat_map(|host| host.rows.values())
            .filter(move |row| row.key.kind == kind && row.key.name.as_str().starts_with(prefix))
    }
}

/// The reading side; each part of a node that looks for other nodes holds a clone.
#[derive(Clone, Debug)]
pub struct Landscape {
    topology: watch::Receiver<Arc<Snapshot>>,
    load: watch::Receiver<Arc<Snapshot>>,
}

impl Landscape {
    /// Creates a landscape and its writing side, which the membership keeps. Tests of landscape
    /// readers create their own.
    pub fn new() -> (LandscapeWriter, Self) {
        let (topology_writer, topology) = watch::channel(Arc::default());
        let (load_writer, load) = watch::channel(Arc::default());
        let writer = LandscapeWriter {
            topology: topology_writer,
            load: load_writer,
        };
        (writer, Self { topology, load })
    }

    /// The current hosts with their topology rows.
    pub fn topology(&self) -> Arc<Snapshot> {
        self.topology.borrow().clone()
    }

    /// The current hosts with their load rows.
    pub fn load(&self) -> Arc<Snapshot> {
        self.load.borrow().clone()
    }

    /// A watcher of the topology: `changed().await` returns after one or more changes, and fails
    /// when the node stops.
    pub fn watch_topology(&self) -> watch::Receiver<Arc<Snapshot>> {
        self.topology.clone()
    }
}

/// The writing side of a landscape.
#[derive(Debug)]
pub struct LandscapeWriter {
    topology: watch::Sender<Arc<Snapshot>>,
    load: watch::Sender<Arc<Snapshot>>,
}

impl LandscapeWriter {
    /// Publishes a new topology to all readers.
    pub fn publish_topology(&self, snapshot: Arc<Snapshot>) {
        self.topology.send_replace(snapshot);
    }

    /// Publishes new load rows to all readers.
    pub fn publish_load(&self, snapshot: Arc<Snapshot>) {
        self.load.send_replace(snapshot);
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::Incarnation;

    use super::*;

    #[test]
    fn only_the_visible_incarnation_is_live() {
        let mut snapshot = Snapshot::default();
        snapshot.hosts.insert(NodeId(1), Arc::new(host(1)));
        let first = NodeRef {
            id: NodeId(1),
            incarnation: Incarnation(1),
        };
        let next = NodeRef {
            incarnation: Incarnation(2),
            ..first
        };
        assert!(snapshot.is_live(first) && !snapshot.is_live(next));
    }

    #[test]
    fn watchers_of_the_topology_are_not_woken_by_load() {
        let (writer, landscape) = Landscape::new();
        let mut watcher = landscape.watch_topology();
        writer.publish_load(Arc::default());
        assert!(!watcher.has_changed().unwrap());
        writer.publish_topology(Arc::default());
        assert!(watcher.has_changed().unwrap());
        watcher.mark_unchanged();
        drop(writer);
        assert!(watcher.has_changed().is_err());
    }

    fn host(id: u128) -> HostView {
        let node = NodeRef {
            id: NodeId(id),
            incarnation: Incarnation(1),
        };
        HostView {
            host: Host {
                node,
                revision: 0,
                udp: ([127, 0, 0, 1], 1).into(),
                rpc: ([127, 0, 0, 1], 2).into(),
                protocol: bifrust_versions::CURRENT,
            },
            state: HostState::Alive,
            rows: BTreeMap::new(),
        }
    }
}
