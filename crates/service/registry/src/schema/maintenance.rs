//! The row with the nodes in maintenance. Commands and answers carry it in the same format.

use bifrust_model::record::{self, RecordError};
use bifrust_model::{Incarnation, NodeId, NodeRef};
use bytes::Bytes;

use crate::{Maintenance, MaintenanceEntry};

const VERSION: u8 = 1;

pub(crate) const KEY: [u8; 1] = [super::MAINTENANCE];

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(uint64, tag = "1")]
    revision: u64,
    #[prost(message, repeated, tag = "2")]
    entries: Vec<EntryRecord>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct EntryRecord {
    #[prost(bytes = "vec", tag = "1")]
    node: Vec<u8>,
    #[prost(uint64, tag = "2")]
    incarnation: u64,
    #[prost(bytes = "vec", tag = "3")]
    by: Vec<u8>,
    #[prost(uint64, tag = "4")]
    by_incarnation: u64,
}

pub(crate) fn encode(maintenance: &Maintenance) -> Bytes {
    let entry = |MaintenanceEntry { node, by }: &MaintenanceEntry| EntryRecord {
        node: node.id.0.to_be_bytes().into(),
        incarnation: node.incarnation.0,
        by: by.id.0.to_be_bytes().into(),
        by_incarnation: by.incarnation.0,
    };
    let record = Record {
        revision: maintenance.revision,
        entries: maintenance.entries.iter().map(entry).collect(),
    };
    record::encode(VERSION, &record)
}

pub(crate) fn decode(bytes: Bytes) -> Result<Maintenance, RecordError> {
    let record: Record = record::decode(bytes, VERSION)?;
    let node = |id: &[u8], incarnation| {
        let incarnation = Incarnation(incarnation);
        NodeId::read(id).map(|id| NodeRef { id, incarnation })
    };
    let entries = record.entries.iter().map(|entry| {
        Ok(MaintenanceEntry {
            node: node(&entry.node, entry.incarnation)?,
            by: node(&entry.by, entry.by_incarnation)?,
        })
    });
    Ok(Maintenance {
        revision: record.revision,
        entries: entries.collect::<Result<_, RecordError>>()?,
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn records() -> impl Strategy<Value = Maintenance> {
        let node = |(id, incarnation)| NodeRef {
            id: NodeId(id),
            incarnation: Incarnation(incarnation),
        };
        let entry = any::<[(u128, u64); 2]>().prop_map(move |[of, by]| MaintenanceEntry {
            node: node(of),
            by: node(by),
        });
        (any::<u64>(), prop::collection::vec(entry, 0..3))
            .prop_map(|(revision, entries)| Maintenance { revision, entries })
    }

    proptest! {
        #[test]
        fn records_read_back(record in records()) {
            prop_assert_eq!(decode(encode(&record)).unwrap(), record);
        }
    }
}
