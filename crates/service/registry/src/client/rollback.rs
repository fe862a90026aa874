//! Reads and changes the record of a rollback: ranges have lost acknowledged writes, and the services have to be
//! reconciled with each other.

use bifrust_kv::{Ack, Coprocessor as _, ExecuteError, FirstCommand, QueryError, Wire as _};
use bifrust_model::TenantNumber;

use super::OWN_LANE;
use crate::schema::command::Command;
use crate::schema::rollback::KEY;
use crate::store::{Answer, Names, Query, Reply};
use crate::{Registry, Rollback, Then};

/// Why the record of a rollback was not read or changed.
#[derive(Debug, thiserror::Error)]
pub enum RollbackError {
    /// The change may or may not have been made.
    #[error(transparent)]
    Write(#[from] ExecuteError),
    /// The range did not answer.
    #[error(transparent)]
    Read(#[from] QueryError),
    /// A row could not be decoded. The log has the cause.
    #[error("a row of the registry is damaged")]
    Damaged,
}

impl Registry {
    /// Reads the rollback that is not reconciled yet from the leader of the range.
    pub fn rollback(&self, done: Then<Result<Option<Rollback>, RollbackError>>) {
        let answered = Box::new(move |answer| {
            done(match answer {
                Ok(Answer::Rollback(rollback)) => Ok(rollback),
                Ok(_) => Err(RollbackError::Damaged),
                Err(error) => Err(RollbackError::Read(error)),
            });
        });
        self.range.query(&KEY, Query::Rollback, answered);
    }

    /// Records durably that ranges have lost writes, or are about to.
    pub fn record_rollback(&self, done: Then<Result<(), RollbackError>>) {
        self.change_rollback(Command::RecordRollback, done);
    }

    /// The command that records a rollback if the registry's own range is recovered.
    pub fn first_command() -> FirstCommand {
        FirstCommand {
            service: Names::NAME,
            command: Command::RecordRollback.encode(),
        }
    }

    /// Sets [`Rollback::is_overdue`].
    pub fn mark_overdue(&self, rollback: Rollback, done: Then<Result<(), RollbackError>>) {
        self.change_rollback(Command::MarkRollbackOverdue(rollback.number), done);
    }

    /// Records that the services are reconciled. `owners` have sessions or retained messages: those of them that the
    /// registry has lost become deleted tenants.
    pub fn finish_rollback(
        &self,
        rollback: Rollback,
        owners: Vec<TenantNumber>,
        done: Then<Result<(), RollbackError>>,
    ) {
        let number = rollback.number;
        self.change_rollback(Command::FinishRollback { number, owners }, done);
    }

    fn change_rollback(&self, command: Command, done: Then<Result<(), RollbackError>>) {
        let replied = Box::new(move |reply| {
            done(match reply {
                Ok(Reply::Done) => Ok(()),
                Ok(_) => Err(RollbackError::Damaged),
                Err(error) => Err(RollbackError::Write(error)),
            });
        });
        (self.range).execute(OWN_LANE, &KEY, command, Ack::Durable, replied);
    }
}
