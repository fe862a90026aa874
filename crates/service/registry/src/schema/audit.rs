//! The rows of the audit logs, and new records in commands.
//!
//! | Key after the kind byte | Value |
//! |---|---|
//! | owner, section | [`Extent`] |
//! | owner, section, number | a record |

use bifrust_model::record::{self, RecordError};
use bifrust_model::{TenantName, TenantNumber};
use bytes::Bytes;

use super::tenant;
use crate::{AuditAppend, AuditSection};

const VERSION: u8 = 1;

/// Which records a section has.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Extent {
    /// The number of the oldest record.
    #[prost(uint64, tag = "1")]
    pub(crate) first: u64,
    /// The number that the next record gets.
    #[prost(uint64, tag = "2")]
    pub(crate) next: u64,
    /// The size of all records.
    #[prost(uint64, tag = "3")]
    pub(crate) bytes: u64,
}

impl Extent {
    /// A section without a row is empty.
    pub(crate) fn of_row(row: Option<Bytes>) -> Result<Self, RecordError> {
        row.map_or_else(|| Ok(Self::default()), |row| record::decode(row, VERSION))
    }

    pub(crate) fn to_row(self) -> Bytes {
        record::encode(VERSION, &self)
    }
}

/// What the keys of all rows of an owner's log begin with.
pub(crate) fn prefix(owner: TenantNumber) -> Vec<u8> {
    [&[super::AUDIT][..], &owner.key()].concat()
}

pub(crate) fn extent_key(owner: TenantNumber, section: AuditSection) -> Vec<u8> {
    [&prefix(owner)[..], &[section as u8]].concat()
}

pub(crate) fn record_key(extent_key: &[u8], number: u64) -> Vec<u8> {
    [extent_key, &number.to_be_bytes()].concat()
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct AppendRecord {
    #[prost(string, optional, tag = "1")]
    tenant: Option<String>,
    #[prost(uint64, tag = "2")]
    number: u64,
    #[prost(uint32, tag = "3")]
    section: u32,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    records: Vec<Bytes>,
}

impl From<&AuditAppend> for AppendRecord {
    fn from(append: &AuditAppend) -> Self {
        let tenant = append.tenant.as_ref();
        Self {
            tenant: tenant.map(|(name, _)| name.to_string()),
            number: tenant.map_or(0, |(_, number)| number.0),
            section: append.section as u32,
            records: append.records.clone(),
        }
    }
}

impl TryFrom<AppendRecord> for AuditAppend {
    type Error = RecordError;

    fn try_from(record: AppendRecord) -> Result<Self, RecordError> {
        let tenant = record.tenant.map(|name| {
            let name = TenantName::new(&name).map_err(|_| RecordError::Invalid("tenant name"))?;
            tenant::checked_number(record.number).map(|number| (name, number))
        });
        let section = AuditSection::ALL.get(record.section as usize);
        Ok(Self {
            tenant: tenant.transpose()?,
            section: *section.ok_or(RecordError::Invalid("audit section"))?,
            records: record.records,
        })
    }
}
