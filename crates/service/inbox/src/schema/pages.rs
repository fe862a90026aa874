//! The rows that describe the older entries of a long queue.

use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

use super::Block;

const VERSION: u8 = 1;

/// The sums over the paged entries of a long queue. There is at least one such entry.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Totals {
    #[prost(uint64, tag = "1")]
    pub(crate) incarnation: u64,
    /// The number of the oldest entry.
    #[prost(uint64, tag = "2")]
    pub(crate) first: u64,
    /// Entries below this number are paged. The later ones are the queue's tail.
    #[prost(uint64, tag = "3")]
    pub(crate) end: u64,
    #[prost(uint32, tag = "4")]
    pub(crate) messages: u32,
    #[prost(uint64, tag = "5")]
    pub(crate) bytes: u64,
    #[prost(uint32, tag = "6")]
    pub(crate) qos0: u32,
    /// Number of QoS 1 messages of `$share` groups. Nothing reads this, but all replicas must write the same rows.
    #[prost(uint32, tag = "7")]
    pub(crate) movable: u32,
    /// The summary of all pages.
    #[prost(message, required, tag = "8")]
    pub(crate) top: Branch,
}

/// A [`Block`] with the QoS and the size of its paged entries. The row can also be decoded as a block.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct QueuePage {
    #[prost(uint64, optional, tag = "1")]
    pub(crate) due_ms: Option<u64>,
    #[prost(uint64, tag = "2")]
    pub(crate) held: u64,
    /// The slot of each number of the block; 0 if it has no paged entry.
    #[prost(uint32, repeated, tag = "3")]
    pub(crate) slots: Vec<u32>,
}

/// A node of the tree above the pages.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct TreeNode {
    /// The children that have rows, in ascending order.
    #[prost(message, repeated, tag = "1")]
    pub(crate) branches: Vec<Branch>,
}

/// The summary of a page, or of all pages below a node.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Branch {
    /// The number of the page or node within its level.
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
    /// One bit for each kind of entry that the pages have.
    #[prost(uint32, tag = "2")]
    pub(crate) kinds: u32,
    /// The earliest time of the pages.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) due_ms: Option<u64>,
}

impl Branch {
    pub(crate) const QOS0: u32 = 1;
    pub(crate) const QOS1_OR_2: u32 = 1 << 1;
    pub(crate) const HELD: u32 = 1 << 2;
    pub(crate) const ANY_QOS: u32 = Self::QOS0 | Self::QOS1_OR_2;

    pub(crate) fn is_empty(&self) -> bool {
        self.kinds == 0 && self.due_ms.is_none()
    }
}

impl Totals {
    /// Blocks below this number are pages. The last page may also have entries of the tail.
    pub(crate) fn end_block(&self) -> u64 {
        self.end.div_ceil(Block::ENTRIES)
    }
}

impl QueuePage {
    pub(crate) fn block(&self) -> Block {
        Block {
            due_ms: self.due_ms,
            held: self.held,
        }
    }

    pub(crate) fn slot(&self, seq: u64) -> u32 {
        self.slots
            .get((seq % Block::ENTRIES) as usize)
            .copied()
            .unwrap_or(0)
    }

    pub(crate) fn set_slot(&mut self, seq: u64, slot: u32) {
        self.slots.resize(Block::ENTRIES as usize, 0);
        self.slots[(seq % Block::ENTRIES) as usize] = slot;
    }

    pub(crate) fn encode(&self) -> Bytes {
        record::encode(VERSION, self)
    }

    pub(crate) fn decode(value: Bytes) -> Result<Self, RecordError> {
        record::decode(value, VERSION)
    }
}

impl TreeNode {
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
        fn pages_and_nodes_survive_their_rows(due_ms: Option<u64>, held: u64, slots: Vec<u32>, number: u64, kinds: u32) {
            let page = QueuePage { due_ms, held, slots };
            prop_assert_eq!(Block::decode(page.encode()).unwrap(), page.block());
            prop_assert_eq!(QueuePage::decode(page.encode()).unwrap(), page);
            let node = TreeNode { branches: vec![Branch { number, kinds, due_ms }; 2] };
            prop_assert_eq!(TreeNode::decode(node.encode()).unwrap(), node);
        }
    }
}
