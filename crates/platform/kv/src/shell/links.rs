//! Sends the messages of replicas over the links between nodes.
//!
//! ```text
//! Core --> RpcLinks::send --> consensus first, rows of snapshots last --> link
//!                               | link full, node unreachable               |
//!                               v                                           v
//!                            dropped and counted                 Driver --> Core
//! ```
//!
//! This module never waits, and stores no message. A message that a link does not accept is lost, as
//! on any network; Raft sends it again.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bifrust_cluster::Landscape;
use bifrust_model::{NodeId, NodeRef};
use bifrust_rpc::{
    Body, CallError, MessageCredit, Outgoing, Priority, Reply, Request, Rpc, Service, Target,
};
use bytes::Bytes;

use crate::fitness::Fitness;
use crate::{Driver, Links, Message};

/// Number of the service under which a node receives messages for its replicas.
pub const REPLICAS_SERVICE: u16 = 2;

/// Log entries travel in messages of up to 1 MiB; a longer entry travels alone.
const APPEND_BYTES_MAX: usize = 1 << 20;

/// Longest message with the priority `Consensus`: 2 MiB. Links take up to 2.6 MiB.
const CONSENSUS_BYTES_MAX: usize = 2 << 20;

/// Longest piece of a snapshot with the priority `Bulk`: 1 MiB. Links take up to 1.7 MiB.
const BULK_BYTES_MAX: usize = 1 << 20;

/// Finds the addresses of nodes.
pub trait Peers: Send + Sync + 'static {
    /// The node's current start and the address of its links; `None` if the cluster does not see
    /// the node.
    fn find(&self, node: NodeId) -> Option<(NodeRef, SocketAddr)>;

    /// All nodes that may have replicas.
    fn all(&self) -> Vec<NodeId>;

    /// Whether the node is [unfit](crate::fitness), and leaves the lead of all ranges to others.
    fn gives_way(&self, _node: NodeId) -> bool {
        false
    }

    /// Whether the node keeps its leads although its disk is slow, because those of most nodes are.
    fn leads_slowly(&self, _node: NodeId) -> bool {
        false
    }

    /// The nodes to which the links of this one do not work at present.
    fn unreachable(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }
}

impl Peers for Landscape {
    fn find(&self, node: NodeId) -> Option<(NodeRef, SocketAddr)> {
        let topology = self.topology();
        let host = topology.host(node)?.host;
        Some((host.node, host.rpc))
    }

    fn all(&self) -> Vec<NodeId> {
        self.topology().hosts.keys().copied().collect()
    }

    fn gives_way(&self, node: NodeId) -> bool {
        crate::fitness::gives_way(&self.load(), node)
    }

    fn leads_slowly(&self, node: NodeId) -> bool {
        Fitness::of(&self.load(), node).is_some_and(Fitness::leads_slowly)
    }

    fn unreachable(&self) -> BTreeSet<NodeId> {
        crate::fitness::unreachable(&self.load())
    }
}

/// Sends messages to the replicas of other nodes; cheap to clone.
#[derive(Clone)]
pub struct RpcLinks {
    rpc: Rpc,
    peers: Arc<dyn Peers>,
    counters: Arc<Counters>,
}

#[derive(Default)]
struct Counters {
    sent: AtomicU64,
    dropped: AtomicU64,
    malformed: AtomicU64,
}

/// Numbers of messages between this node's replicas and others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkCounts {
    /// Accepted by a link.
    pub sent: u64,
    /// Dropped, because the link was full or the node unreachable.
    pub dropped: u64,
    /// Received from another node, but not decodable.
    pub malformed: u64,
}

impl RpcLinks {
    /// Sends over the links of `rpc`, to nodes that `peers` finds.
    pub fn new(rpc: Rpc, peers: Arc<dyn Peers>) -> Self {
        Self {
            rpc,
            peers,
            counters: Arc::default(),
        }
    }

    /// Gives `driver` the messages from replicas of other nodes from now on.
    pub fn deliver_to(&self, driver: &Driver) {
        let receiver = Receiver {
            driver: driver.clone(),
            counters: self.counters.clone(),
        };
        self.rpc.register(REPLICAS_SERVICE, 0, Arc::new(receiver));
    }

    /// The numbers since the start.
    pub fn counts(&self) -> LinkCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LinkCounts {
            sent: read(&self.counters.sent),
            dropped: read(&self.counters.dropped),
            malformed: read(&self.counters.malformed),
        }
    }
}

impl Links for RpcLinks {
    fn send(&mut self, to: NodeId, message: Message) {
        let found = self.peers.find(to);
        let node = found.and_then(|(node, address)| self.rpc.node(node, address).ok());
        let mut next = Some(message);
        while let Some(mut message) = next {
            next = message.cut(APPEND_BYTES_MAX);
            let taken = match &node {
                Some(node) => node.one_way(outgoing(&message)),
                None => Err(CallError::Unreachable),
            };
            if let Err(error) = taken {
                self.counters.dropped.fetch_add(1, Ordering::Relaxed);
                tracing::debug!(node = %to, %error, "dropped a message to a replica");
                return; // A follower would refuse the entries after the gap.
            }
            self.counters.sent.fetch_add(1, Ordering::Relaxed);
        }
    }
}

fn outgoing(message: &Message) -> Outgoing {
    let payload = message.encode();
    let priority = match (message.is_bulk(), payload.len()) {
        (true, ..=BULK_BYTES_MAX) => Priority::Bulk,
        (false, ..=CONSENSUS_BYTES_MAX) => Priority::Consensus,
        _ => Priority::Data,
    };
    // The entries of a range share a lane, because a follower refuses entries that arrive out of
    // order. Other messages, such as heartbeats, wait for none.
    let lane = if message.is_append() {
        1 + u32::try_from(message.range % u64::from(u32::MAX)).unwrap_or(0)
    } else {
        0
    };
    Outgoing {
        target: Target {
            service: REPLICAS_SERVICE,
            ..Target::default()
        },
        priority,
        // The highest bit keeps the flow apart from those of tenants.
        flow: message.range | 1 << 63,
        lane,
        body: Body::payload(payload),
    }
}

/// Gives the driver the messages that come over links.
struct Receiver {
    driver: Driver,
    counters: Arc<Counters>,
}

impl Service for Receiver {
    fn request(&self, _request: Request, reply: Reply) {
        drop(reply); // Replicas send one-way messages only.
    }

    fn one_way(&self, message: Request, credit: &mut MessageCredit<'_>) {
        // A copy: a slice would keep the link's whole read buffer in memory for as long as the log
        // keeps the entry.
        let payload = Bytes::copy_from_slice(&message.body.payload);
        let (from, bytes) = (message.peer.id, payload.len());
        match Message::decode(payload) {
            Ok(message) => self.driver.take(from, message, bytes, credit.hold()),
            Err(error) => {
                self.counters.malformed.fetch_add(1, Ordering::Relaxed);
                tracing::debug!(node = %from, %error, "could not decode a message from a replica");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_rpc::Limits;

    use super::*;
    use crate::{COMMAND_BYTES_MAX, Config};

    #[test]
    fn links_accept_the_longest_messages_of_replicas() {
        let limits = Limits::default();
        let takes = |priority| limits.message_max(priority) as usize;
        // A generous allowance for the encoding around a command or a row.
        let frame = 64 << 10;
        assert!(takes(Priority::Data) >= COMMAND_BYTES_MAX + frame);
        assert!(takes(Priority::Consensus) >= CONSENSUS_BYTES_MAX + frame);
        assert!(takes(Priority::Bulk) >= BULK_BYTES_MAX + frame);
        let replication = Config::default().replication;
        assert!(replication.piece_bytes_max < BULK_BYTES_MAX);
        assert!(replication.message_bytes_max <= APPEND_BYTES_MAX);
    }
}
