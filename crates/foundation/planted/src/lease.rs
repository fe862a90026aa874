//! Faults of leases; the simulation in `bifrust-lease` has to find each of them.

/// One way to break what leases promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Holders and leaders count the same time, as if all clocks ran at the same rate.
    DriftIgnored,
    /// A holder counts its lease from the moment the grant arrived.
    CountedFromGrant,
    /// A leader grants leases without asking a quorum whether it still leads.
    LeadershipUnconfirmed,
    /// A change is answered although nodes with a lease have not acknowledged its notice.
    AnsweredBeforeBarrier,
    /// A new leader does not wait for leases that earlier leaders granted.
    EarlierLeasesIgnored,
    /// A new leader starts with an empty roster.
    RosterUnknown,
    /// A repeated command is answered at once, because it changes nothing.
    RepeatedCommandAnsweredAtOnce,
    /// A lease covers a node that lacks changes which were answered.
    GrantedBehind,
    /// A holder keeps what it read from a range that was split since.
    KeptAfterSplit,
    /// A holder that is too far behind keeps what it has.
    KeptTooFarBehind,
    /// The clock is read before the publish is read from the socket.
    ClockReadBeforeSocket,
    /// A node that is down is removed although it has a lease.
    RemovedWithLease,
}

impl Fault {
    /// All faults.
    pub const ALL: [Self; 12] = [
        Self::DriftIgnored,
        Self::CountedFromGrant,
        Self::LeadershipUnconfirmed,
        Self::AnsweredBeforeBarrier,
        Self::EarlierLeasesIgnored,
        Self::RosterUnknown,
        Self::RepeatedCommandAnsweredAtOnce,
        Self::GrantedBehind,
        Self::KeptAfterSplit,
        Self::KeptTooFarBehind,
        Self::ClockReadBeforeSocket,
        Self::RemovedWithLease,
    ];
}
