//! What a replica reports about itself.

/// The state of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Its id within the range.
    pub replica: u64,
    /// Its term.
    pub term: u64,
    /// Whether it leads its term and its coprocessor knows.
    pub is_leading: bool,
    /// Id of the leader, as far as the replica knows.
    pub leader: Option<u64>,
    /// Commit index, as far as the replica knows.
    pub commit: u64,
    /// Index of the last entry that it has applied.
    pub applied: u64,
    /// Whether the store lacks rows of applied entries, which are deferred.
    pub has_deferred_rows: bool,
    /// Index of the last log entry.
    pub last: u64,
    /// Term of that entry.
    pub last_term: u64,
    /// Ticks since the replica last knew of a leader. 0: it knows one now. `None`: it has known of
    /// none since it was opened.
    pub ticks_without_leader: Option<u64>,
    /// Version of the range's bounds; rises with each split.
    pub boundary: u64,
    /// Version of the range's replicas; rises with each change.
    pub configuration: u64,
    /// Whether a change of replicas is under way.
    pub is_joint: bool,
    /// Whether the rows are being replaced by a snapshot or deleted. They are inconsistent until
    /// then.
    pub is_installing: bool,
    /// Whether it sleeps, because the range has no traffic.
    pub is_asleep: bool,
    /// Snapshots that were installed since it was opened.
    pub installed: u64,
    /// Bytes of rows that commands have written since then; a row that is written twice counts
    /// twice.
    pub written: u64,
}

/// How far a replica has come with fetching and installing a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyProgress {
    /// Bytes of rows that have arrived since the node started.
    pub fetched_bytes: u64,
    /// Bytes of rows that are in their place.
    pub installed_bytes: u64,
    /// Bytes of all rows, if known. An estimate until all have arrived.
    pub total_bytes: Option<u64>,
    /// Ticks of 100 ms since the copy began.
    pub ticks: u64,
}

impl CopyProgress {
    /// The part of the work that is done, below 100. Fetching and installing count half each.
    pub fn percent(&self) -> Option<u64> {
        let all = self.total_bytes?.saturating_mul(2);
        Some(self.done().saturating_mul(100).checked_div(all)?.min(99))
    }

    /// The bytes that are left to fetch, plus those that are left to install.
    pub fn bytes_left(&self) -> Option<u64> {
        let all = self.total_bytes?.saturating_mul(2);
        Some(all.saturating_sub(self.done()))
    }

    /// The time left at the average speed so far.
    pub fn seconds_left(&self) -> Option<u64> {
        let product = self.bytes_left()?.saturating_mul(self.ticks);
        Some(product.checked_div(self.done())?.div_ceil(10))
    }

    fn done(&self) -> u64 {
        self.fetched_bytes + self.installed_bytes
    }
}
