//! The rows of a queue's index.

use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

use super::Totals;

const VERSION: u8 = 1;

/// A summary of the entries with [`Block::ENTRIES`] consecutive numbers. A block without held or expiring entries has no row.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Block {
    /// When to search the block for expired entries, in milliseconds since 1970.
    #[prost(uint64, optional, tag = "1")]
    pub(crate) due_ms: Option<u64>,
    /// One bit for each entry that is held for a dormant subscription. A held entry has never been sent.
    #[prost(uint64, tag = "2")]
    pub(crate) held: u64,
}

/// The root of the index. It exists while the session has blocks, pages or dormant subscriptions.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct IndexRoot {
    /// No block is due before this time.
    #[prost(uint64, optional, tag = "1")]
    pub(crate) due_ms: Option<u64>,
    /// Number of dormant subscriptions.
    #[prost(uint32, tag = "2")]
    pub(crate) dormant: u32,
    /// Set while the queue is long.
    #[prost(message, optional, tag = "3")]
    pub(crate) totals: Option<Totals>,
    /// Held entries from this number on match dormant subscriptions and no others. Earlier marks may be outdated.
    #[prost(uint64, tag = "4")]
    pub(crate) exact_from: u64,
}

impl Block {
    pub(crate) const ENTRIES: u64 = 64;

    /// The number of an entry's block.
    pub(crate) fn of(seq: u64) -> u64 {
        seq / Self::ENTRIES
    }

    /// The numbers of a block's entries.
    pub(crate) fn seqs(number: u64) -> std::ops::Range<u64> {
        number * Self::ENTRIES..(number + 1) * Self::ENTRIES
    }

    pub(crate) fn holds(&self, seq: u64) -> bool {
        self.held & (1 << (seq % Self::ENTRIES)) != 0
    }

    pub(crate) fn set_held(&mut self, seq: u64, is_held: bool) {
        let bit = seq % Self::ENTRIES;
        self.held = (self.held & !(1 << bit)) | (u64::from(is_held) << bit);
    }

    pub(crate) fn encode(&self) -> Bytes {
        record::encode(VERSION, self)
    }

    pub(crate) fn decode(value: Bytes) -> Result<Self, RecordError> {
        record::decode(value, VERSION)
    }
}

impl IndexRoot {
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
        fn the_index_survives_its_rows(due_ms: Option<u64>, held: u64, dormant: u32) {
            let totals = due_ms.map(|end| Totals { end, bytes: held, ..Totals::default() });
            let (block, root) = (Block { due_ms, held }, IndexRoot { due_ms, dormant, totals, exact_from: held });
            prop_assert_eq!(Block::decode(block.encode()).unwrap(), block);
            prop_assert_eq!(IndexRoot::decode(root.encode()).unwrap(), root);
        }
    }
}
