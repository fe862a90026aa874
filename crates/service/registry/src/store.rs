//! The deterministic part of the service: gives numbers to tenants, applies declared changes and answers queries.

use bifrust_kv::{Coprocessor, Rows};
use bifrust_model::record::RecordError;
use bifrust_model::{TenantName, TenantNumber};
use bifrust_storage::{Keyspace, Read, StorageError};
use bytes::Bytes;

use self::declare::Draft;
use crate::schema::command::Command;
use crate::schema::item::{Id, Stored};
use crate::{Kind, Maintenance, Record, RecordsWanted, Rollback};

mod audit;
mod changes;
mod declare;
mod maintenance;
pub(crate) mod metering;
mod page;
pub(crate) mod rollback;

#[cfg(test)]
mod tests;

/// Keyspace of the registry.
pub(crate) const REGISTRY: Keyspace = Keyspace("registry");

/// The coprocessor. It has no state besides its rows.
#[derive(Debug, Default)]
pub(crate) struct Names;

/// A tenant and its number, which never changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Known {
    pub(crate) name: TenantName,
    pub(crate) number: TenantNumber,
}

/// What the leader of the range learns from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// A tenant exists.
    Known(Known),
    /// This node starts or stops to lead the range.
    Leads(bool),
}

/// The reply to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// The tenant has this number.
    Number(TenantNumber),
    /// The tenant got no number, because the maximum number of tenants is reached.
    Full,
    /// The tenant got no number, because it was deleted.
    Deleted,
    /// A row could not be decoded. The log has the cause.
    Damaged,
    /// The command is applied.
    Done,
    /// The deleted tenant has more rows.
    More,
    /// No change was made, because of the one at this index.
    Refused { index: u32, why: Refusal },
}

/// Why a change is refused. The numbers are sent between nodes and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Conflict = 1,
    NoTenant = 2,
    TooManyTenants = 3,
    TooManyDeletions = 4,
    TenantFull = 5,
    RegistryFull = 6,
    Quota = 7,
    Taken = 8,
}

/// An item; `None` if it was removed.
pub(crate) type Row = (Id, Option<Stored>);

/// Queries to the range, by which a node [follows](crate::follow) it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    /// Asks for the last number that was given to a tenant, and the latest revision.
    Last,
    /// Reads the items that the next revisions after this one changed.
    Changes(u64),
    /// Reads the next items after this key.
    Items(Option<Bytes>),
    /// Reads records of metering.
    Records(RecordsWanted),
    /// Reads the nodes in maintenance.
    Maintenance,
    /// Reads the rollback that is not reconciled yet.
    Rollback,
    /// Reads the newest records of each section of an audit log.
    Audit { owner: TenantNumber, limit: u32 },
    /// Reads tenants in the order of their names.
    Page {
        /// The last key that the previous page read.
        after: Option<Bytes>,
        /// Maximum number of tenants. The range reads at least one, and may return fewer.
        limit: u32,
    },
}

/// Answers to queries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Last {
        /// The last number that was given to a tenant; 0 if there are no tenants.
        last: u64,
        /// 0 before the first declared change, and from older programs.
        revision: u64,
    },
    /// Some items.
    Items(Vec<Row>),
    /// Some records of metering.
    Records(Vec<Record>),
    /// The nodes in maintenance.
    Maintenance(Maintenance),
    /// The rollback that is not reconciled yet, if there is one.
    Rollback(Option<Rollback>),
    /// Records of an audit log.
    Audit(Vec<Bytes>),
    /// The history no longer has the revision.
    Forgotten,
    /// Some tenants, in the order of their names.
    Page {
        tenants: Vec<Known>,
        /// The key after which to continue; `None` after the last page.
        next: Option<Bytes>,
    },
}

impl Coprocessor for Names {
    type Command = Command;
    type Reply = Reply;
    type Effect = Effect;
    type Query = Query;
    type Answer = Answer;

    const NAME: &'static str = "registry";
    const LINK: u16 = 16;
    const KEYSPACES: &'static [Keyspace] = &[REGISTRY];

    fn apply(&mut self, rows: &mut Rows<'_>, command: Command, effects: &mut Vec<Effect>) -> Reply {
        apply(rows, command, effects).unwrap_or_else(|error| {
            tracing::error!(%error, "could not decode a row of the tenant registry");
            Reply::Damaged
        })
    }

    fn query(read: &dyn Read, query: Query) -> Result<Answer, StorageError> {
        match query {
            Query::Last => Ok(Answer::Last {
                last: page::last_number(read)?,
                revision: changes::revision(read)?,
            }),
            Query::Changes(after) => changes::since(read, after),
            Query::Items(after) => changes::items(read, after.as_deref()),
            Query::Records(wanted) => metering::read(read, wanted).map(Answer::Records),
            Query::Maintenance => maintenance::read(read).map(Answer::Maintenance),
            Query::Rollback => rollback::read(read).map(Answer::Rollback),
            Query::Audit { owner, limit } => audit::read(read, owner, limit).map(Answer::Audit),
            Query::Page { after, limit } => {
                let (tenants, next) = page::page(read, after.as_deref(), limit)?;
                Ok(Answer::Page { tenants, next })
            }
        }
    }

    /// The range is never split: all tenants share one sequence of numbers.
    fn align_split(_key: &[u8]) -> Vec<u8> {
        Vec::new()
    }

    /// Reads the row of every tenant once, before the first command. Fails if one is damaged or was written by
    /// a newer version.
    fn lead(&mut self, read: &dyn Read, effects: &mut Vec<Effect>) -> Result<(), StorageError> {
        effects.extend(page::all(read)?.into_iter().map(Effect::Known));
        effects.push(Effect::Leads(true));
        page::last_number(read)?;
        Ok(())
    }

    fn resigned() -> Option<Effect> {
        Some(Effect::Leads(false))
    }

    /// A late copy of a change could undo a later one.
    fn may_repeat(command: &Command) -> bool {
        !matches!(command, Command::Declare { .. })
    }

    /// An operator can suspend, limit or delete a tenant, remove a user or key, or drain a node while the disk is nearly
    /// full.
    fn frees_space(command: &Command) -> bool {
        match command {
            Command::Declare { changes, .. } => changes.iter().all(|it| {
                it.after.is_none()
                    || it.target.kind == Kind::Mark
                    || it.target.kind == Kind::Tenant && it.before.is_some()
            }),
            Command::FinishDeletion(_)
            | Command::Maintain(_)
            | Command::RecordRollback
            | Command::MarkRollbackOverdue(_)
            | Command::FinishRollback { .. } => true,
            Command::NumberTenant { .. } | Command::Meter(_) | Command::Audit(_) => false,
        }
    }
}

fn apply(
    rows: &mut Rows<'_>,
    command: Command,
    effects: &mut Vec<Effect>,
) -> Result<Reply, RecordError> {
    match command {
        Command::NumberTenant { name, tenants_max } => {
            let draft = Draft::new(rows)?;
            if draft.was_deleted(&name)? {
                return Ok(Reply::Deleted);
            }
            let Some((number, is_new)) = draft.number(&name, tenants_max)? else {
                return Ok(Reply::Full);
            };
            effects.extend(is_new.then_some(Effect::Known(Known { name, number })));
            Ok(Reply::Number(number))
        }
        Command::Declare {
            changes,
            bounds,
            stage,
        } => Draft::new(rows)?.declare(changes, bounds, stage),
        Command::FinishDeletion(number) => Draft::new(rows)?.finish_deletion(number),
        Command::Maintain(record) => maintenance::replace(rows, record),
        Command::RecordRollback => rollback::record(rows),
        Command::MarkRollbackOverdue(number) => rollback::mark_overdue(rows, number),
        Command::FinishRollback { number, owners } => rollback::finish(rows, number, owners),
        Command::Audit(appends) => (appends.into_iter())
            .try_for_each(|append| audit::append(rows, append))
            .map(|()| Reply::Done),
        Command::Meter(report) => metering::add(rows, report).map(|()| Reply::Done),
    }
}

/// The error for a row that cannot be decoded.
pub(crate) fn damaged(key: &[u8], error: &RecordError) -> StorageError {
    StorageError::Engine(format!("registry row {}: {error}", key.escape_ascii()))
}
