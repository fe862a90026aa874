//! The parts of a running node that the management API uses.

use std::sync::{Arc, OnceLock};

use bifrust_mqtt::{Mailboxes, Services};

use crate::nodes::Nodes;

/// Handles of a node's services.
pub struct Broker {
    /// The services that connections use.
    pub services: Services,
    /// The way to the connections of this node.
    pub mailboxes: Arc<Mailboxes>,
    /// Requests to the nodes of the cluster.
    pub nodes: Nodes,
}

/// The [`Broker`], set once the node has started. Clones share it.
#[derive(Clone, Default)]
pub struct BrokerSlot(Arc<OnceLock<Arc<Broker>>>);

impl BrokerSlot {
    /// Sets the services. Further calls have no effect.
    pub fn set(&self, broker: Broker) {
        let _ = self.0.set(Arc::new(broker)); // as said above
    }

    pub(crate) fn get(&self) -> Option<Arc<Broker>> {
        self.0.get().cloned()
    }
}
