//! Writes and reads the records of metering.

use std::time::Duration;

use bifrust_kv::{Ack, ExecuteError, QueryError};
use bifrust_model::Durability;

use super::OWN_LANE;
use crate::schema::command::Command;
use crate::schema::tenant;
use crate::store::{Answer, Query, Reply};
use crate::{Record, RecordsWanted, Registry, Report, TenantUse, Then};

/// How long a single node leaves writes unsynced that no client waits for, if their tenant's `Durability` accepts losses
/// in a power cut.
pub const MEMORY_SYNC_DELAY: Duration = Duration::from_secs(60);

/// Why metering records were not written or read.
#[derive(Debug, thiserror::Error)]
pub enum MeteringError {
    /// The report may or may not have been added.
    #[error("cannot write metering records now: {0}")]
    Write(#[from] ExecuteError),
    /// The range did not answer.
    #[error("cannot read metering records now: {0}")]
    Read(#[from] QueryError),
    /// A row could not be decoded. The log has the cause.
    #[error("a stored metering record is damaged")]
    Damaged,
}

impl Registry {
    /// Adds a report durably, unless the `Durability` of all its tenants lets a single node sync it later. After an error,
    /// repeat it unchanged.
    pub fn report(&self, mut report: Report, done: Then<Result<(), MeteringError>>) {
        let accepts_loss = |it: &TenantUse| {
            (self.by_number(it.number))
                .is_some_and(|it| it.settings.load().durability != Durability::QuorumFsync)
        };
        let may_wait = !report.tenants.is_empty() && report.tenants.iter().all(accepts_loss);
        let unsynced = self.store.clone().filter(|_| may_wait);
        let ack = if unsynced.is_some() {
            Ack::Applied
        } else {
            Ack::Durable
        };
        report.add_sum();
        let replied = Box::new(move |reply| {
            if let Some(store) = unsynced {
                store.sync_within(MEMORY_SYNC_DELAY);
            }
            done(match reply {
                Ok(Reply::Done) => Ok(()),
                Ok(_) => Err(MeteringError::Damaged),
                Err(error) => Err(MeteringError::Write(error)),
            });
        });
        let command = Command::Meter(report);
        (self.range).execute(OWN_LANE, &tenant::PREFIX, command, ack, replied);
    }

    /// Reads a page of at most [`RECORDS_MAX`](crate::RECORDS_MAX) records.
    pub fn records(&self, wanted: RecordsWanted, done: Then<Result<Vec<Record>, MeteringError>>) {
        let answered = Box::new(move |answer| {
            done(match answer {
                Ok(Answer::Records(records)) => Ok(records),
                Ok(_) => Err(MeteringError::Damaged),
                Err(error) => Err(MeteringError::Read(error)),
            });
        });
        (self.range).query(&tenant::PREFIX, Query::Records(wanted), answered);
    }
}
