//! Charges of memory and time that are left out; the hostile tenant in the tests of `bifrust-mqtt` has to find each.

/// One way to let a tenant use what it is not charged for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Incomplete packets do not count as memory of the tenant.
    IncompletePacketsFree,
    /// Nor do the messages that a member of a group has not acknowledged.
    UnacknowledgedSharesFree,
    /// A shard's searches for matching filters and routes do not count as work.
    SearchesFree,
}
