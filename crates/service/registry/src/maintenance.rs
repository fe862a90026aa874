//! The record of the nodes that an operator is stopping.

use bifrust_model::NodeRef;

/// The nodes in maintenance. One row holds all of them, so that two operators cannot both find the others available.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Maintenance {
    /// Number of changes of the record.
    pub revision: u64,
    /// The nodes.
    pub entries: Vec<MaintenanceEntry>,
}

/// A node that may stop at any moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MaintenanceEntry {
    /// The node, until its next start.
    pub node: NodeRef,
    /// The node that made the entry: the same one for a drain or a leave, another one for an eviction.
    pub by: NodeRef,
}
