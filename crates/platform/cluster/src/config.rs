//! Settings of a node's cluster membership.

use std::{net::SocketAddr, time::Duration};

use crate::{ClusterId, ClusterKey, Host};

/// Settings of the core. The default times suit one data centre; all nodes must use the same.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// This node in its current incarnation; the revision is 0.
    pub own: Host,
    /// The cluster id stored in the data folder; `None` for an empty folder.
    pub cluster: Option<ClusterId>,
    /// The cluster version stored in the data folder, if any. Nodes whose program is older are refused.
    pub version: Option<u16>,
    /// The secret that all nodes share; a node with this key may join.
    pub key: ClusterKey,
    /// Number of empty nodes that form a new cluster, 1 to [`crate::EXPECT_MAX`]; `None`: this node
    /// only joins an existing cluster.
    pub expect: Option<u16>,
    /// Addresses of other nodes to contact; may include this node's own.
    pub seeds: Vec<SocketAddr>,
    /// Random bytes that are new at each start and known only to this node.
    pub secret: [u8; 32],
    /// Time between two probes, each of one member in turn. If two fifths of it pass without an
    /// answer, other members are asked to probe. A shorter period finds failures sooner; each probe
    /// costs two packets.
    pub probe_period: Duration,
    /// Time that a suspected member has to refute the suspicion before it is declared down. At
    /// least three probe periods, so that a node that is itself cut off notices this before it
    /// declares others down.
    pub suspicion: Duration,
    /// Time between two rounds of gossip, while there are membership changes to spread.
    pub gossip_period: Duration,
    /// Time between two attempts to contact failed hosts and seeds that are not members. Bounds how
    /// long a cluster takes to reunite after a partition.
    pub announce_period: Duration,
    /// Time between two comparisons of the cluster state with another node. Bounds how long a
    /// change takes to reach a node that gossip missed.
    pub exchange_period: Duration,
    /// How long a member that is down is remembered.
    pub forget_down: Duration,
}

impl CoreConfig {
    /// Creates settings with default values for everything but the arguments.
    pub fn new(own: Host, key: ClusterKey, secret: [u8; 32]) -> Self {
        Self {
            own,
            cluster: None,
            version: None,
            key,
            expect: None,
            seeds: Vec::new(),
            secret,
            probe_period: Duration::from_millis(500),
            suspicion: Duration::from_secs(2),
            gossip_period: Duration::from_millis(200),
            announce_period: Duration::from_secs(10),
            exchange_period: Duration::from_secs(1),
            forget_down: Duration::from_secs(60 * 60),
        }
    }
}
