//! Queries, as nodes send them to the leader of a range.

use bifrust_kv::Wire;
use bifrust_model::record::{self, RecordError};
use bifrust_model::{Incarnation, NodeId, TenantNumber};
use bytes::Bytes;

use crate::store::{EndedQuery, PageQuery, Query, RoomQuery};

const VERSION: u8 = 1;

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(uint64, tag = "2")]
    tenant: u64,
    // Tag 3 is retired.
    /// The key at which to start, or the key of a member.
    #[prost(bytes = "bytes", tag = "4")]
    key: Bytes,
    /// Maximum number of rows, or of members.
    #[prost(uint64, tag = "5")]
    count_max: u64,
    #[prost(uint64, tag = "6")]
    bytes_max: u64,
    /// 16 bytes.
    #[prost(bytes = "vec", tag = "7")]
    node: Vec<u8>,
    /// Incarnation of the node.
    #[prost(uint64, tag = "8")]
    before: u64,
    /// The common start of the keys of a group.
    #[prost(bytes = "bytes", tag = "9")]
    prefix: Bytes,
}

// These numbers must not change. 1 is retired.
const ENDED: u32 = 2;
const ROOM: u32 = 3;
const PAGE: u32 = 4;

impl Wire for Query {
    fn encode(&self) -> Bytes {
        let mut record = Record::default();
        match self {
            Self::Ended(query) => {
                record.kind = ENDED;
                record.node = query.node.0.to_be_bytes().to_vec();
                record.before = query.before.0;
                record.key = query.from.clone();
                record.count_max = query.rows_max as u64;
            }
            Self::Room(query) => {
                record.kind = ROOM;
                record.prefix = query.prefix.clone();
                record.key = query.key.clone();
                record.count_max = query.members_max as u64;
            }
            Self::Page(query) => {
                record.kind = PAGE;
                record.tenant = query.tenant.0;
                record.key = query.from.clone();
                record.count_max = query.rows_max as u64;
                record.bytes_max = query.bytes_max as u64;
            }
        }
        record::encode(VERSION, &record)
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        let tenant = TenantNumber(record.tenant);
        let count_max = maximum(record.count_max)?;
        Ok(match record.kind {
            ENDED => Self::Ended(EndedQuery {
                node: NodeId::read(&record.node)?,
                before: Incarnation(record.before),
                from: record.key,
                rows_max: count_max,
            }),
            ROOM => Self::Room(RoomQuery {
                prefix: record.prefix,
                key: record.key,
                members_max: count_max,
            }),
            PAGE => Self::Page(PageQuery {
                tenant,
                from: record.key,
                rows_max: count_max,
                bytes_max: maximum(record.bytes_max)?,
            }),
            _ => return Err(RecordError::Invalid("kind of query")),
        })
    }
}

fn maximum(number: u64) -> Result<usize, RecordError> {
    usize::try_from(number).map_err(|_| RecordError::Invalid("maximum"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn queries() -> impl Strategy<Value = Query> {
        let tenant = || any::<u64>().prop_map(TenantNumber);
        let key = || any::<Vec<u8>>().prop_map(Bytes::from);
        let of_node = (any::<(u128, u64)>(), key(), any::<usize>());
        let of_node = of_node.prop_map(|((node, before), from, rows_max)| {
            Query::Ended(EndedQuery {
                node: NodeId(node),
                before: Incarnation(before),
                from,
                rows_max,
            })
        });
        let of_group = (key(), key(), any::<usize>());
        let of_group = of_group.prop_map(|(prefix, key, members_max)| {
            Query::Room(RoomQuery {
                prefix,
                key,
                members_max,
            })
        });
        let of_tenant = (tenant(), key(), any::<(usize, usize)>());
        let of_tenant = of_tenant.prop_map(|(tenant, from, (rows_max, bytes_max))| {
            Query::Page(PageQuery {
                tenant,
                from,
                rows_max,
                bytes_max,
            })
        });
        prop_oneof![of_node, of_group, of_tenant]
    }

    proptest! {
        #[test]
        fn queries_read_back(query in queries()) {
            prop_assert_eq!(Query::decode(query.encode()).unwrap(), query);
        }

        #[test]
        fn any_bytes_are_a_query_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Query::decode([&[VERSION], &bytes[..]].concat().into());
        }
    }
}
