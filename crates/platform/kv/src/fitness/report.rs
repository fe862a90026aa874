//! What a node answers to a probe.

use std::collections::BTreeSet;

use bifrust_model::NodeId;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

const VERSION: u8 = 1;

/// Where the time of a node comes from. The better sources come later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TimeSource {
    /// The node has just started without data, and has only its wall clock.
    #[default]
    WallClock,
    /// The node has just started, and has added the time for which it was off to the one in its data folder.
    Stored,
    /// It is the cluster's time.
    Cluster,
}

/// What a node answers to a probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Its time and its wall clock, in milliseconds since 1970.
    pub(super) node_ms: u64,
    pub(super) wall_ms: u64,
    pub(super) source: TimeSource,
    pub(super) links: LinkReport,
    /// The nodes that it has found for seconds to be outside the majority whose links work.
    pub(super) suspects: BTreeSet<NodeId>,
    /// The last [mark](super::identity) that its disk has synced.
    pub(super) mark: u64,
}

/// What a node finds of its links at present, each named by the node at the other end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LinkReport {
    /// Those that do not answer in time.
    pub(super) broken: BTreeSet<NodeId>,
    /// Those that lose many of its packets.
    pub(super) lossy: BTreeSet<NodeId>,
    /// Those that the other end reports as lossy. Only a sender notices a loss, and not all nodes may hear that sender.
    pub(super) lossy_inbound: BTreeSet<NodeId>,
    /// [`Observed::excluded`](super::Observed::excluded).
    pub(super) excluded: BTreeSet<NodeId>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct LinksRecord {
    #[prost(bytes = "vec", repeated, tag = "1")]
    broken: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    lossy: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "3")]
    lossy_inbound: Vec<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "4")]
    excluded: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(uint64, tag = "1")]
    node_ms: u64,
    #[prost(uint64, tag = "2")]
    wall_ms: u64,
    #[prost(uint32, tag = "3")]
    source: u32,
    // Tag 4 is retired.
    #[prost(bytes = "vec", repeated, tag = "5")]
    suspects: Vec<Vec<u8>>,
    #[prost(uint64, tag = "6")]
    mark: u64,
    #[prost(message, optional, tag = "7")]
    links: Option<LinksRecord>,
}

impl Report {
    pub(super) fn encode(&self) -> Bytes {
        let record = Record {
            node_ms: self.node_ms,
            wall_ms: self.wall_ms,
            source: self.source as u32,
            suspects: encoded_ids(&self.suspects),
            mark: self.mark,
            links: Some(LinksRecord {
                broken: encoded_ids(&self.links.broken),
                lossy: encoded_ids(&self.links.lossy),
                lossy_inbound: encoded_ids(&self.links.lossy_inbound),
                excluded: encoded_ids(&self.links.excluded),
            }),
        };
        record::encode(VERSION, &record)
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        let links = record.links.unwrap_or_default();
        Ok(Self {
            links: LinkReport {
                broken: ids(&links.broken),
                lossy: ids(&links.lossy),
                lossy_inbound: ids(&links.lossy_inbound),
                excluded: ids(&links.excluded),
            },
            node_ms: record.node_ms,
            wall_ms: record.wall_ms,
            source: match record.source {
                1 => TimeSource::Stored,
                2 => TimeSource::Cluster,
                _ => TimeSource::WallClock,
            },
            suspects: ids(&record.suspects),
            mark: record.mark,
        })
    }
}

pub(super) fn encoded_ids(nodes: &BTreeSet<NodeId>) -> Vec<Vec<u8>> {
    nodes
        .iter()
        .map(|node| node.0.to_be_bytes().into())
        .collect()
}

/// Leaves out what is no id.
pub(super) fn ids(encoded: &[Vec<u8>]) -> BTreeSet<NodeId> {
    encoded
        .iter()
        .filter_map(|id| NodeId::read(id).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn reports_read_back(numbers in any::<[u64; 3]>(), nodes in any::<[Vec<u128>; 5]>(), source in 0..3_usize) {
            let [suspects, broken, lossy, lossy_inbound, excluded] =
                nodes.map(|ids| ids.into_iter().map(NodeId).collect());
            let links = LinkReport { broken, lossy, lossy_inbound, excluded };
            let [node_ms, wall_ms, mark] = numbers;
            let source = [TimeSource::WallClock, TimeSource::Stored, TimeSource::Cluster][source];
            let report = Report { node_ms, wall_ms, source, links, suspects, mark };
            prop_assert_eq!(Report::decode(report.encode()).unwrap(), report);
        }
    }
}
