//! Queries, as nodes send them to the leader of the range.

use bifrust_kv::Wire;
use bifrust_model::TenantNumber;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

use super::metering::WantedRecord;
use crate::store::Query;

const VERSION: u8 = 1;

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(bytes = "bytes", optional, tag = "2")]
    after: Option<Bytes>,
    #[prost(uint32, tag = "3")]
    limit: u32,
    #[prost(uint64, tag = "4")]
    revision: u64,
    #[prost(uint64, tag = "8")]
    owner: u64,
    #[prost(message, optional, tag = "15")]
    wanted: Option<WantedRecord>,
}

// Kinds on the wire; their numbers must not change.
const LAST: u32 = 1;
const PAGE: u32 = 2;
const CHANGES: u32 = 3;
const ITEMS: u32 = 4;
const RECORDS: u32 = 16;
const MAINTENANCE: u32 = 32;
const ROLLBACK: u32 = 33;
const AUDIT: u32 = 48;

impl Wire for Query {
    fn encode(&self) -> Bytes {
        let record = match self {
            Self::Last => Record {
                kind: LAST,
                ..Record::default()
            },
            Self::Page { after, limit } => Record {
                kind: PAGE,
                after: after.clone(),
                limit: *limit,
                ..Record::default()
            },
            Self::Changes(revision) => Record {
                kind: CHANGES,
                revision: *revision,
                ..Record::default()
            },
            Self::Records(wanted) => Record {
                kind: RECORDS,
                wanted: Some((*wanted).into()),
                ..Record::default()
            },
            Self::Maintenance => Record {
                kind: MAINTENANCE,
                ..Record::default()
            },
            Self::Rollback => Record {
                kind: ROLLBACK,
                ..Record::default()
            },
            Self::Audit { owner, limit } => Record {
                kind: AUDIT,
                owner: owner.0,
                limit: *limit,
                ..Record::default()
            },
            Self::Items(after) => Record {
                kind: ITEMS,
                after: after.clone(),
                ..Record::default()
            },
        };
        record::encode(VERSION, &record)
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        match record.kind {
            LAST => Ok(Self::Last),
            MAINTENANCE => Ok(Self::Maintenance),
            ROLLBACK => Ok(Self::Rollback),
            AUDIT => Ok(Self::Audit {
                owner: TenantNumber(record.owner),
                limit: record.limit,
            }),
            PAGE => Ok(Self::Page {
                after: record.after,
                limit: record.limit,
            }),
            CHANGES => Ok(Self::Changes(record.revision)),
            ITEMS => Ok(Self::Items(record.after)),
            RECORDS => Ok(Self::Records(record.wanted.unwrap_or_default().into())),
            _ => Err(RecordError::Invalid("query kind")),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn queries() -> impl Strategy<Value = Query> {
        let page = (any::<Option<Vec<u8>>>(), any::<u32>());
        prop_oneof![
            Just(Query::Last),
            Just(Query::Maintenance),
            any::<u64>().prop_map(Query::Changes),
            any::<Option<Vec<u8>>>().prop_map(|after| Query::Items(after.map(Bytes::from))),
            page.prop_map(|(after, limit)| Query::Page {
                after: after.map(Bytes::from),
                limit,
            }),
        ]
    }

    proptest! {
        #[test]
        fn queries_read_back(query in queries()) {
            prop_assert_eq!(Query::decode(query.encode()).unwrap(), query);
        }

        #[test]
        fn any_bytes_are_a_query_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Query::decode(bytes.into());
        }
    }
}
