//! The rows of metering, and its parts of commands, queries and answers.
//!
//! ```text
//! METERED  hour tenant       -> name, use
//! REPORTER node incarnation  -> number and hour of its last report
//! PRUNED                     -> the last key of METERED that was deleted
//! ```

use bifrust_model::record::{self, RecordError};
use bifrust_model::{Incarnation, NodeId, NodeRef, TenantName, TenantNumber};
use bytes::Bytes;

use super::{METERED, PRUNED, REPORTER, tenant};
use crate::{Metered, Record, RecordsWanted, Report, TenantUse};

const VERSION: u8 = 1;

pub(crate) const REPORTERS: [u8; 1] = [REPORTER];
pub(crate) const PRUNED_KEY: [u8; 1] = [PRUNED];

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct UseRecord {
    #[prost(uint32, tag = "1")]
    hour: u32,
    #[prost(uint64, tag = "2")]
    number: u64,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(message, required, tag = "4")]
    metered: Metered,
}

/// The last report of a node's incarnation.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Reporter {
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) hour: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ReportRecord {
    #[prost(bytes = "vec", tag = "1")]
    node: Vec<u8>,
    #[prost(uint64, tag = "2")]
    incarnation: u64,
    #[prost(uint64, tag = "3")]
    number: u64,
    #[prost(uint32, tag = "4")]
    hour: u32,
    #[prost(uint32, tag = "5")]
    keep_from: u32,
    #[prost(message, repeated, tag = "6")]
    tenants: Vec<UseRecord>,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct WantedRecord {
    #[prost(uint32, tag = "1")]
    first_hour: u32,
    #[prost(uint64, tag = "2")]
    first_tenant: u64,
    #[prost(uint32, tag = "3")]
    until: u32,
    #[prost(uint64, optional, tag = "4")]
    tenant: Option<u64>,
    #[prost(uint32, tag = "5")]
    limit: u32,
}

pub(crate) fn key((hour, tenant): (u32, TenantNumber)) -> Bytes {
    [&[METERED][..], &hour.to_be_bytes(), &tenant.key()]
        .concat()
        .into()
}

pub(crate) fn encode(hour: u32, used: &TenantUse) -> Bytes {
    record::encode(VERSION, &UseRecord::new(hour, used))
}

pub(crate) fn decode(value: Bytes) -> Result<Record, RecordError> {
    record::decode::<UseRecord>(value, VERSION)?.try_into()
}

impl Reporter {
    pub(crate) fn key(node: NodeRef) -> Bytes {
        let (id, incarnation) = (node.id.0.to_be_bytes(), node.incarnation.0.to_be_bytes());
        [&REPORTERS[..], &id, &incarnation].concat().into()
    }

    pub(crate) fn to_row(self) -> Bytes {
        record::encode(VERSION, &self)
    }

    pub(crate) fn of_row(value: Bytes) -> Result<Self, RecordError> {
        record::decode(value, VERSION)
    }
}

impl UseRecord {
    pub(super) fn new(hour: u32, used: &TenantUse) -> Self {
        Self {
            hour,
            number: used.number.0,
            name: used.name.to_string(),
            metered: used.metered,
        }
    }
}

impl TryFrom<UseRecord> for Record {
    type Error = RecordError;

    fn try_from(record: UseRecord) -> Result<Self, RecordError> {
        let used = TenantUse {
            number: tenant::checked_number(record.number)?,
            name: TenantName::new(&record.name).map_err(|_| RecordError::Invalid("tenant name"))?,
            metered: record.metered,
        };
        Ok((record.hour, used))
    }
}

impl From<&Report> for ReportRecord {
    fn from(report: &Report) -> Self {
        let tenants = report.tenants.iter().map(|used| UseRecord::new(0, used));
        Self {
            node: report.node.id.0.to_be_bytes().into(),
            incarnation: report.node.incarnation.0,
            number: report.number,
            hour: report.hour,
            keep_from: report.keep_from,
            tenants: tenants.collect(),
        }
    }
}

impl TryFrom<ReportRecord> for Report {
    type Error = RecordError;

    fn try_from(record: ReportRecord) -> Result<Self, RecordError> {
        let id = (record.node.try_into()).map_err(|_| RecordError::Invalid("node"))?;
        let tenants = (record.tenants.into_iter()).map(|used| Ok(Record::try_from(used)?.1));
        Ok(Self {
            node: NodeRef {
                id: NodeId(u128::from_be_bytes(id)),
                incarnation: Incarnation(record.incarnation),
            },
            number: record.number,
            hour: record.hour,
            keep_from: record.keep_from,
            tenants: tenants.collect::<Result<_, RecordError>>()?,
        })
    }
}

impl From<RecordsWanted> for WantedRecord {
    fn from(wanted: RecordsWanted) -> Self {
        Self {
            first_hour: wanted.first.0,
            first_tenant: wanted.first.1.0,
            until: wanted.until,
            tenant: wanted.tenant.map(|tenant| tenant.0),
            limit: wanted.limit,
        }
    }
}

impl From<WantedRecord> for RecordsWanted {
    fn from(record: WantedRecord) -> Self {
        Self {
            first: (record.first_hour, TenantNumber(record.first_tenant)),
            until: record.until,
            tenant: record.tenant.map(TenantNumber),
            limit: record.limit,
        }
    }
}
