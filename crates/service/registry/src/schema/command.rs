//! Commands as stored in the range's log.

use bifrust_kv::Wire;
use bifrust_model::record::{self, RecordError};
use bifrust_model::{TenantName, TenantNumber};
use bytes::Bytes;

use super::audit::AppendRecord;
use super::item::{self, ItemRecord};
use super::metering::ReportRecord;
use super::{maintenance, tenant};
use crate::{AuditAppend, Change, Maintenance, Report, Target};

const VERSION: u8 = 1;

/// A change of the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Gives the tenant a number, unless it has one or there are already `tenants_max` tenants.
    NumberTenant { name: TenantName, tenants_max: u64 },
    /// Makes all of the changes, in their order, or none.
    Declare {
        changes: Vec<Change>,
        bounds: Bounds,
        stage: Stage,
    },
    /// Removes some rows of a deleted tenant, and after the last one the record of its deletion.
    FinishDeletion(TenantNumber),
    /// Adds a report to the records of metering, unless it was added before.
    Meter(Report),
    /// Replaces the nodes in maintenance, if their record still has this revision.
    Maintain(Maintenance),
    /// Skips the tenant numbers that lost writes may have used, and records that the services have to be reconciled.
    RecordRollback,
    /// Lets nodes serve clients although the rollback with this number is not reconciled yet.
    MarkRollbackOverdue(u64),
    /// Removes the record of the rollback with this number. Those of `owners` that the registry does not know become
    /// deleted tenants, so that their data is removed.
    FinishRollback {
        number: u64,
        owners: Vec<TenantNumber>,
    },
    /// Adds records to audit logs.
    Audit(Vec<AuditAppend>),
}

/// How a declaration relates to the [conversion](crate::Converter) of rights. The numbers are stored and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Its node does not know that the conversion has ended.
    Unconverted = 0,
    /// It is part of the conversion, and is refused after the first declaration that is [`Self::Converted`].
    Converting = 1,
    /// Its node knows that the conversion has ended.
    Converted = 2,
}

impl Stage {
    const ALL: [Self; 3] = [Self::Unconverted, Self::Converting, Self::Converted];
}

/// The bounds are in the command, so that all replicas use the same ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) tenants_max: u64,
    pub(crate) tenant_bytes_max: u64,
    pub(crate) bytes_max: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(uint64, tag = "3")]
    tenants_max: u64,
    #[prost(message, repeated, tag = "4")]
    changes: Vec<ChangeRecord>,
    #[prost(uint64, tag = "5")]
    tenant_bytes_max: u64,
    #[prost(uint64, tag = "6")]
    bytes_max: u64,
    #[prost(uint64, tag = "7")]
    number: u64,
    #[prost(message, optional, tag = "15")]
    report: Option<ReportRecord>,
    #[prost(bytes = "bytes", tag = "16")]
    maintenance: Bytes,
    #[prost(uint64, repeated, tag = "17")]
    owners: Vec<u64>,
    #[prost(message, repeated, tag = "24")]
    audit: Vec<AppendRecord>,
    #[prost(uint32, tag = "25")]
    stage: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ChangeRecord {
    #[prost(string, optional, tag = "1")]
    tenant: Option<String>,
    #[prost(uint32, tag = "2")]
    kind: u32,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(message, optional, tag = "4")]
    before: Option<ItemRecord>,
    #[prost(message, optional, tag = "5")]
    after: Option<ItemRecord>,
}

// Kinds on the wire; their numbers must not change.
const NUMBER_TENANT: u32 = 1;
const DECLARE: u32 = 2;
const FINISH_DELETION: u32 = 3;
const METER: u32 = 16;
const MAINTAIN: u32 = 32;
const RECORD_ROLLBACK: u32 = 33;
const MARK_ROLLBACK_OVERDUE: u32 = 34;
const FINISH_ROLLBACK: u32 = 35;
const AUDIT: u32 = 48;

impl Wire for Command {
    fn encode(&self) -> Bytes {
        let record = match self {
            Self::NumberTenant { name, tenants_max } => Record {
                kind: NUMBER_TENANT,
                name: name.as_str().to_owned(),
                tenants_max: *tenants_max,
                ..Record::default()
            },
            Self::Declare {
                changes,
                bounds,
                stage,
            } => Record {
                kind: DECLARE,
                stage: *stage as u32,
                changes: changes.iter().map(change_record).collect(),
                tenants_max: bounds.tenants_max,
                tenant_bytes_max: bounds.tenant_bytes_max,
                bytes_max: bounds.bytes_max,
                ..Record::default()
            },
            Self::Meter(report) => Record {
                kind: METER,
                report: Some(report.into()),
                ..Record::default()
            },
            Self::Maintain(record) => Record {
                kind: MAINTAIN,
                maintenance: maintenance::encode(record),
                ..Record::default()
            },
            Self::RecordRollback => Record {
                kind: RECORD_ROLLBACK,
                ..Record::default()
            },
            Self::MarkRollbackOverdue(number) => Record {
                kind: MARK_ROLLBACK_OVERDUE,
                number: *number,
                ..Record::default()
            },
            Self::FinishRollback { number, owners } => Record {
                kind: FINISH_ROLLBACK,
                number: *number,
                owners: owners.iter().map(|owner| owner.0).collect(),
                ..Record::default()
            },
            Self::Audit(appends) => Record {
                kind: AUDIT,
                audit: appends.iter().map(Into::into).collect(),
                ..Record::default()
            },
            Self::FinishDeletion(number) => Record {
                kind: FINISH_DELETION,
                number: number.0,
                ..Record::default()
            },
        };
        record::encode(VERSION, &record)
    }

    fn decode(bytes: Bytes) -> Result<Self, RecordError> {
        let record: Record = record::decode(bytes, VERSION)?;
        match record.kind {
            NUMBER_TENANT => {
                let name = TenantName::new(&record.name);
                Ok(Self::NumberTenant {
                    name: name.map_err(|_| RecordError::Invalid("tenant name"))?,
                    tenants_max: record.tenants_max,
                })
            }
            DECLARE => Ok(Self::Declare {
                changes: (record.changes.into_iter().map(change)).collect::<Result<_, _>>()?,
                bounds: Bounds {
                    tenants_max: record.tenants_max,
                    tenant_bytes_max: record.tenant_bytes_max,
                    bytes_max: record.bytes_max,
                },
                stage: (Stage::ALL.into_iter().find(|it| *it as u32 == record.stage))
                    .ok_or(RecordError::Invalid("stage"))?,
            }),
            FINISH_DELETION => tenant::checked_number(record.number).map(Self::FinishDeletion),
            MAINTAIN => maintenance::decode(record.maintenance).map(Self::Maintain),
            RECORD_ROLLBACK => Ok(Self::RecordRollback),
            MARK_ROLLBACK_OVERDUE => Ok(Self::MarkRollbackOverdue(record.number)),
            FINISH_ROLLBACK => Ok(Self::FinishRollback {
                number: record.number,
                owners: (record.owners.into_iter().map(tenant::checked_number))
                    .collect::<Result<_, _>>()?,
            }),
            AUDIT => (record.audit.into_iter().map(TryInto::try_into))
                .collect::<Result<_, _>>()
                .map(Self::Audit),
            METER => {
                let report = record.report.ok_or(RecordError::Invalid("report"))?;
                report.try_into().map(Self::Meter)
            }
            _ => Err(RecordError::Invalid("command kind")),
        }
    }
}

pub(crate) fn change_record(change: &Change) -> ChangeRecord {
    ChangeRecord {
        tenant: change.target.tenant.as_ref().map(ToString::to_string),
        kind: change.target.kind as u32,
        name: change.target.name.clone(),
        before: change.before.as_ref().map(Into::into),
        after: change.after.as_ref().map(Into::into),
    }
}

pub(crate) fn change(record: ChangeRecord) -> Result<Change, RecordError> {
    let change = Change {
        target: Target {
            tenant: item::owner(record.tenant)?,
            kind: item::kind(record.kind)?,
            name: record.name,
        },
        before: record.before.map(TryInto::try_into).transpose()?,
        after: record.after.map(TryInto::try_into).transpose()?,
    };
    (change.is_valid().then_some(change)).ok_or(RecordError::Invalid("change"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Kind;

    fn names() -> impl Strategy<Value = TenantName> {
        "[a-z][a-z._-]{0,9}".prop_map(|name| TenantName::new(&name).unwrap())
    }

    fn changes() -> impl Strategy<Value = Change> {
        let parts = (names(), ".{1,5}", item::tests::items(), any::<[bool; 2]>());
        parts.prop_map(|(tenant, name, item, [was, is])| Change {
            target: match item.kind() {
                Kind::Tenant => Target::tenant(&tenant),
                Kind::Chain => Target::new(Some(&tenant), Kind::Chain, ""),
                kind @ (Kind::Placement | Kind::Plan) => Target::new(None, kind, &name),
                kind => Target::new(Some(&tenant), kind, &name),
            },
            before: was.then(|| item.clone()),
            after: is.then_some(item),
        })
    }

    fn commands() -> impl Strategy<Value = Command> {
        let bounds = any::<[u64; 3]>().prop_map(|[a, b, c]| Bounds {
            tenants_max: a,
            tenant_bytes_max: b,
            bytes_max: c,
        });
        prop_oneof![
            (names(), any::<u64>())
                .prop_map(|(name, tenants_max)| Command::NumberTenant { name, tenants_max }),
            (prop::collection::vec(changes(), 0..3), bounds, 0..3_usize).prop_map(
                |(changes, bounds, stage)| Command::Declare {
                    changes,
                    bounds,
                    stage: Stage::ALL[stage],
                }
            ),
            maintenance::tests::records().prop_map(Command::Maintain),
            (1..u64::MAX).prop_map(|number| Command::FinishDeletion(TenantNumber(number))),
        ]
    }

    proptest! {
        #[test]
        fn commands_read_back(command in commands()) {
            prop_assert_eq!(Command::decode(command.encode()).unwrap(), command);
        }

        #[test]
        fn any_bytes_are_a_command_or_an_error(bytes in any::<Vec<u8>>()) {
            let _ = Command::decode(bytes.into());
        }
    }
}
