//! References to connections.

use bifrust_model::{NodeRef, SessionKey};

/// Identifies a connection. A later connection in the same slot has another generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ConnectionRef {
    /// The node that serves it, and its incarnation.
    pub node: NodeRef,
    /// The connection shard of that node.
    pub shard: u16,
    /// The slot in that shard.
    pub slot: u32,
    /// Number of the connection within its slot.
    pub generation: u32,
}

/// Reaches connections by their reference.
pub trait Connections: Send + Sync {
    /// Asks the connection to release its session and close, because another connection has claimed the
    /// session. Returns at once. Does nothing if the connection has closed.
    ///
    /// Returns false if the node of the connection has ended, so that the connection will not release its session.
    fn kick(&self, key: &SessionKey, connection: ConnectionRef) -> bool;

    /// Asks the node of a connection to release the session again if the connection has ended. Returns like
    /// [`Connections::kick`]. On a node without a cluster no release is lost, so there is nothing to ask.
    fn check(&self, _key: &SessionKey, _connection: ConnectionRef) -> bool {
        true
    }
}
