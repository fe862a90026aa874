//! Faults of membership and gossip; the simulation `bifrust-sim` has to find each of them.

/// One way to break what the nodes know of each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A node that has lost all peers still declares them down.
    DeafAndSure,
    /// A start of a node that has left counts as a member again.
    DepartureForgotten,
    /// Each node of the list forms a cluster, not only the first.
    EveryNodeForms,
    /// Tombstones are dropped without a note that older deltas are incomplete.
    FloorNotRaised,
    /// A delta with all rows of a node is merged into the known rows instead of replacing them.
    FullDeltaMerged,
    /// A delta is applied although an earlier one is missing.
    GapIgnored,
    /// A node is taken for down on the word of another node.
    HearsayBelieved,
    /// Nodes do not compare their rows from time to time.
    NoAntiEntropy,
    /// A suspicion stays open although the suspect has refuted it.
    RefutationIgnored,
    /// The rows of one start of a node are shown for another start.
    RowsOfAnyStart,
    /// A removed row leaves no tombstone.
    TombstoneForgotten,
}

impl Fault {
    /// All faults.
    pub const ALL: [Self; 11] = [
        Self::DeafAndSure,
        Self::DepartureForgotten,
        Self::EveryNodeForms,
        Self::FloorNotRaised,
        Self::FullDeltaMerged,
        Self::GapIgnored,
        Self::HearsayBelieved,
        Self::NoAntiEntropy,
        Self::RefutationIgnored,
        Self::RowsOfAnyStart,
        Self::TombstoneForgotten,
    ];
}
