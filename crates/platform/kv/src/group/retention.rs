//! What replicas tell each other so that all hold the entries that one of them lacks. Any of them may lead next.

/// Part of a leader's heartbeat.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Retention {
    /// Index of the last entry that all replicas have.
    #[prost(uint64, tag = "1")]
    pub all_have: u64,
    /// The size of the rows when a leader last measured them, plus all that was written since.
    #[prost(uint64, optional, tag = "2")]
    pub range_bytes: Option<u64>,
    /// Whether a replica is copying the range, or catching up from the held log.
    #[prost(bool, tag = "3")]
    pub is_in_use: bool,
}

/// Says that a replica fetches or installs a snapshot; has no content.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Copying {}
