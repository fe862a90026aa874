//! Answers to queries, as the leader of the range sends them to other nodes.

use bifrust_kv::Wire;
use bifrust_model::TenantName;
use bifrust_model::record::{self, RecordError};
use bytes::Bytes;

use super::item::{self, Id};
use super::metering::UseRecord;
use super::{maintenance, tenant};
use crate::Rollback;
use crate::store::{Answer, Known, Row};

const VERSION: u8 = 1;

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(uint64, tag = "2")]
    last: u64,
    #[prost(message, repeated, tag = "3")]
    tenants: Vec<TenantRecord>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    next: Option<Bytes>,
    #[prost(uint64, tag = "5")]
    revision: u64,
    #[prost(message, repeated, tag = "6")]
    items: Vec<RowRecord>,
    #[prost(message, repeated, tag = "15")]
    records: Vec<UseRecord>,
    #[prost(bytes = "bytes", tag = "16")]
    maintenance: Bytes,
    #[prost(message, optional, tag = "17")]
    rollback: Option<Rollback>,
    #[prost(bytes = "bytes", repeated, tag = "24")]
    audit: Vec<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RowRecord {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    value: Option<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct TenantRecord {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, tag = "2")]
    number: u64,
}

// Kinds on the wire; their numbers must not change.
const LAST: u32 = 1;
const PAGE: u32 = 2;
const ITEMS: u32 = 3;
const FORGOTTEN: u32 = 4;
const RECORDS: u32 = 16;
const MAINTENANCE: u32 = 32;
const ROLLBACK: u32 = 33;
const AUDIT: u32 = 48;

impl Wire for Answer {
    fn encode(&self) -> Bytes {
        let record = match self {
            Self::Last { last, revision } => Record {
                kind: LAST,
                last: *last,
                revision: *revision,
                ..Record::default()
            },
            Self::Page { tenants, next } => Record {
                kind: PAGE,
                tenants: tenants.iter().map(tenant_record).collect(),
                next: next.clone(),
                ..Record::default()
            },
            Self::Items(rows) => Record {
                kind: ITEMS,
                items: rows.iter().map(row_record).collect(),
                ..Record::default()
            },
            Self::Records(records) => Record {
                kind: RECORDS,
                records: (records
                    .iter()
                    .map(|(hour, used)| UseRecord::new(*hour, used)))
                .collect(),
                ..Record::default()
            },
            Self::Maintenance(record) => Record {
                kind: MAINTENANCE,
                maintenance: maintenance::encode(record),
                ..Record::default()
            },
            Self::Rollback(rollback) => Record {
                kind: ROLLBACK,
                rollback: *rollback,
                ..Record::default()
            },
            Self::Audit(records) => Record {
                kind: AUDIT,
                audit: records.clone(),
                ..Record::default()
            },
            Self::Forgotten => Record {
                kind: FORGOTTEN,
                ..Record::default()
            },
        };
        record::encode(VERSION, &record)
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        match record.kind {
            LAST => Ok(Self::Last {
                last: record.last,
                revision: record.revision,
            }),
            ITEMS => (record.items.into_iter().map(row))
                .collect::<Result<_, _>>()
                .map(Self::Items),
            RECORDS => (record.records.into_iter().map(TryInto::try_into))
                .collect::<Result<_, _>>()
                .map(Self::Records),
            MAINTENANCE => maintenance::decode(record.maintenance).map(Self::Maintenance),
            ROLLBACK => Ok(Self::Rollback(record.rollback)),
            AUDIT => Ok(Self::Audit(record.audit)),
            FORGOTTEN => Ok(Self::Forgotten),
            PAGE => {
                let tenants = record.tenants.into_iter().map(known);
                Ok(Self::Page {
                    tenants: tenants.collect::<Result<Vec<_>, _>>()?,
                    next: record.next,
                })
            }
            _ => Err(RecordError::Invalid("answer kind")),
        }
    }
}

fn row_record((id, stored): &Row) -> RowRecord {
    RowRecord {
        key: id.key(),
        value: stored.as_ref().map(item::encode),
    }
}

fn row(record: RowRecord) -> Result<Row, RecordError> {
    let stored = record.value.map(item::decode).transpose()?;
    Ok((Id::of_key(&record.key)?, stored))
}

fn tenant_record(known: &Known) -> TenantRecord {
    TenantRecord {
        name: known.name.as_str().to_owned(),
        number: known.number.0,
    }
}

fn known(record: TenantRecord) -> Result<Known, RecordError> {
    let name = TenantName::new(&record.name);
    Ok(Known {
        name: name.map_err(|_| RecordError::Invalid("tenant name"))?,
        number: tenant::checked_number(record.number)?,
    })
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantNumber;
    use proptest::prelude::*;

    use super::*;

    fn tenants() -> impl Strategy<Value = Known> {
        ("[a-z][a-z._-]{0,9}", 1..u64::MAX).prop_map(|(name, number)| Known {
            name: TenantName::new(&name).unwrap(),
            number: TenantNumber(number),
        })
    }

    fn answers() -> impl Strategy<Value = Answer> {
        let tenants = prop::collection::vec(tenants(), 0..4);
        let page = (tenants, any::<Option<Vec<u8>>>());
        let rows = (item::tests::rows(), any::<bool>())
            .prop_map(|((id, stored), exists)| (id, exists.then_some(stored)));
        prop_oneof![
            any::<(u64, u64)>().prop_map(|(last, revision)| Answer::Last { last, revision }),
            prop::collection::vec(rows, 0..3).prop_map(Answer::Items),
            Just(Answer::Forgotten),
            maintenance::tests::records().prop_map(Answer::Maintenance),
            page.prop_map(|(tenants, next)| Answer::Page {
                tenants,
                next: next.map(Bytes::from),
            }),
        ]
    }

    proptest! {
        #[test]
        fn answers_read_back(answer in answers()) {
            prop_assert_eq!(Answer::decode(answer.encode()).unwrap(), answer);
        }

        #[test]
        fn any_bytes_are_an_answer_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Answer::decode(bytes.into());
        }
    }
}
