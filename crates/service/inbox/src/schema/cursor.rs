//! Lower bounds for the numbers of a session's queue entries and inbound QoS 2 publishes.

use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

const VERSION: u8 = 1;

/// Written rarely. Other rows of the session can show that the current numbers are higher.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Cursor {
    /// All entries have this or a higher number. Scans start here, and so skip the deleted rows of
    /// settled entries.
    #[prost(uint64, tag = "1")]
    pub(crate) first_seq: u64,
    /// Number of the next entry, unless there are rows with this or a higher number.
    #[prost(uint64, tag = "2")]
    pub(crate) next_seq: u64,
    /// Generation of the next inbound publish, unless there are rows with this or a higher one.
    #[prost(uint64, tag = "3")]
    pub(crate) next_generation: u64,
    /// The number of the latest rollback after which the session was reconciled; 0 if there was none.
    #[prost(uint64, tag = "4")]
    pub(crate) rollback: u64,
    /// For each reconciliation since the oldest entry, the first of the [`Self::SKIPPED`] entry numbers that it left out.
    #[prost(uint64, repeated, tag = "5")]
    pub(crate) skipped_from: Vec<u64>,
    /// Whether the index covers all entries. Only then are new entries paged.
    #[prost(bool, tag = "6")]
    pub(crate) is_indexed: bool,
    /// Like `first_seq`, for the rows of the index.
    #[prost(uint64, tag = "7")]
    pub(crate) first_block: u64,
}

impl Cursor {
    /// How many entry numbers a reconciliation leaves out. The packet identifiers that come next are then beyond those of
    /// up to this many lost entries, and far from the next round of the 65,535 identifiers.
    pub(crate) const SKIPPED: u64 = 20_000;

    /// The numbers of a new session.
    pub(crate) fn start() -> Self {
        Self {
            first_seq: 1,
            next_seq: 1,
            next_generation: 1,
            rollback: 0,
            skipped_from: Vec::new(),
            is_indexed: false,
            first_block: 0,
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        record::encode(VERSION, self)
    }

    pub(crate) fn decode(value: Bytes) -> Result<Self, RecordError> {
        record::decode(value, VERSION)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_survives_its_row(first_seq: u64, next_seq: u64, next_generation: u64, rollback: u64, skipped_from: Vec<u64>, is_indexed: bool, first_block: u64) {
            let cursor = Cursor { first_seq, next_seq, next_generation, rollback, skipped_from, is_indexed, first_block };
            prop_assert_eq!(Cursor::decode(cursor.encode()).unwrap(), cursor);
        }
    }
}
