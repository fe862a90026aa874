//! Tries the target of the scheduled backups.

use std::sync::Arc;

use bifrust_backup_store::{BackupName, BackupStore, Error, Plan};
use bifrust_formats::fields::Time;

use super::Found;
use crate::backup::stored::User;

/// A node runs without its target, so a failure is a warning.
pub(super) fn check(plan: &Plan, disk_bytes: u64) -> Found {
    let next = Time(plan.schedule.next_after(Time::now().0));
    match try_target(plan, disk_bytes) {
        Ok(backups) => Found::Ok(format!(
            "{} can be written, and has {backups}; the next time is {next}",
            plan.target
        )),
        Err(error) => Found::Warning(error.to_string()),
    }
}

/// Writes, reads, and returns what is known of the existing backups.
fn try_target(plan: &Plan, disk_bytes: u64) -> Result<String, Error> {
    let store = BackupStore::open(&plan.target, &plan.s3, Arc::new(User(None)))?;
    let backups = BackupName::all(&store.list_scheduled()?);
    store.try_upload(&format!("doctor-{}", std::process::id()), disk_bytes)?;
    let reading = match backups
        .last()
        .map(|it| store.read_ends(&it.to_string()))
        .transpose()?
    {
        Some(Some(_)) => ", of which the newest can be read",
        Some(None) => ", but reading them needs a further right",
        None => "",
    };
    Ok(format!("{} scheduled backups{reading}", backups.len()))
}
