//! Reads and changes the record of the nodes in maintenance.

use bifrust_kv::{Ack, ExecuteError, QueryError};

use super::OWN_LANE;
use crate::schema::command::Command;
use crate::schema::maintenance::KEY;
use crate::store::{Answer, Query, Reply};
use crate::{Maintenance, Registry, Then};

/// Why the record of the nodes in maintenance was not read or changed.
#[derive(Debug, thiserror::Error)]
pub enum MaintenanceError {
    /// Read the record again.
    #[error("other nodes changed it meanwhile")]
    Conflict,
    /// The change may or may not have been made.
    #[error(transparent)]
    Write(#[from] ExecuteError),
    /// The range did not answer.
    #[error(transparent)]
    Read(#[from] QueryError),
    /// The row could not be decoded. The log has the cause.
    #[error("it is damaged")]
    Damaged,
}

impl Registry {
    /// Reads the nodes in maintenance from the leader of the range.
    pub fn maintenance(&self, done: Then<Result<Maintenance, MaintenanceError>>) {
        let answered = Box::new(move |answer| {
            done(match answer {
                Ok(Answer::Maintenance(record)) => Ok(record),
                Ok(_) => Err(MaintenanceError::Damaged),
                Err(error) => Err(MaintenanceError::Read(error)),
            });
        });
        self.range.query(&KEY, Query::Maintenance, answered);
    }

    /// Stores the entries of `record` durably, unless the record was changed since its revision was read.
    pub fn set_maintenance(&self, record: Maintenance, done: Then<Result<(), MaintenanceError>>) {
        let replied = Box::new(move |reply| {
            done(match reply {
                Ok(Reply::Done) => Ok(()),
                Ok(Reply::Refused { .. }) => Err(MaintenanceError::Conflict),
                Ok(_) => Err(MaintenanceError::Damaged),
                Err(error) => Err(MaintenanceError::Write(error)),
            });
        });
        let command = Command::Maintain(record);
        (self.range).execute(OWN_LANE, &KEY, command, Ack::Durable, replied);
    }
}
