//! Sends messages of `bifrust-cluster` over links, if they are too large for UDP.

use bifrust_cluster::{Host, LinkSender, NodeRef};
use bytes::Bytes;

use crate::frame::{Priority, Target};
use crate::link::{Body, Outgoing};
use crate::rpc::Rpc;
use crate::service::{MessageCredit, Reply, Request, Service};

/// Number of the service that receives cluster messages.
pub const CLUSTER_SERVICE: u16 = 1;

/// Receives cluster messages of other nodes.
pub trait ClusterMessages: Send + Sync + 'static {
    /// Handles a message from `peer`, whose identity the handshake has proven. The message is a
    /// slice of a larger buffer, so copy what is kept for long.
    fn handle_message(&self, peer: NodeRef, message: Bytes);
}

struct ClusterService<T>(T);

impl<T: ClusterMessages> Service for ClusterService<T> {
    fn request(&self, _request: Request, reply: Reply) {
        drop(reply); // cluster messages are one-way
    }

    fn one_way(&self, message: Request, _credit: &mut MessageCredit<'_>) {
        self.0.handle_message(message.peer, message.body.payload);
    }
}

impl Rpc {
    /// Passes cluster messages of other nodes to `messages`.
    pub fn take_cluster_messages(&self, messages: impl ClusterMessages) {
        self.register(
            CLUSTER_SERVICE,
            0,
            std::sync::Arc::new(ClusterService(messages)),
        );
    }
}

impl LinkSender for Rpc {
    fn send(&self, to: &Host, message: Bytes) {
        let Ok(node) = self.node(to.node, to.rpc) else {
            return; // the cluster repeats its messages
        };
        let outgoing = Outgoing {
            target: Target {
                service: CLUSTER_SERVICE,
                ..Target::default()
            },
            priority: Priority::Consensus,
            body: Body::payload(message),
            ..Outgoing::default()
        };
        let _ = node.one_way(outgoing); // the cluster repeats its messages
    }
}
