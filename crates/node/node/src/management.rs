//! Answers the management requests of this node and others, also if the node has no HTTP port.

use bifrust_api::{NodeLinks, Nodes};
use bifrust_model::NodeId;

use crate::cluster::Part;
use crate::runtime::Runtime;

/// Dropping it ends the handlers.
pub(crate) struct Management {
    pub(crate) nodes: Nodes,
    /// Has its own thread, so that encoding a long list delays neither leases nor messages.
    _runtime: Option<Runtime>,
}

impl Management {
    /// `replicated` is the node's part in a cluster, if it has one.
    pub(crate) fn start(own: NodeId, replicated: Option<&Part>) -> std::io::Result<Self> {
        let runtime = replicated
            .map(|_| Runtime::start("management"))
            .transpose()?;
        let links = replicated.zip(runtime.as_ref());
        let links = links.map(|(part, runtime)| NodeLinks {
            cluster: part.cluster().clone(),
            rpc: part.rpc().clone(),
            runtime: runtime.handle.clone(),
        });
        Ok(Self {
            nodes: Nodes::new(own, links),
            _runtime: runtime,
        })
    }
}

impl Drop for Management {
    fn drop(&mut self) {
        self.nodes.close();
    }
}
