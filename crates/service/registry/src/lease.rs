//! Whether this node may serve.

/// The lease of this node's incarnation. A node without its lease stops matching, acknowledging and
/// delivering messages.
pub trait NodeLease: Send + Sync {
    /// Whether the node holds its lease now.
    fn is_held(&self) -> bool;

    /// Whether the node has given up its lease until it restarts, because ranges are about to lose writes. A publish that
    /// ends after that may have missed receivers, and must not count as done.
    fn is_halted(&self) -> bool {
        false
    }
}

/// The lease of a node without a cluster, which no other node can replace.
#[derive(Clone, Copy, Debug, Default)]
pub struct AlwaysHeld;

impl NodeLease for AlwaysHeld {
    fn is_held(&self) -> bool {
        true
    }
}
