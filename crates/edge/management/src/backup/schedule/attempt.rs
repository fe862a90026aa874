//! One turn of a node: lists the target, makes the backup if it is due, reads it back, and deletes those that have expired.

use std::fmt;
use std::sync::Arc;

use bifrust_backup_store::{BackupName, BackupStore, Ends, ErrorKind, Expired, Output, Upload};
use bifrust_kv::backup::{Next, Reader};
use tokio::runtime::Runtime;

use super::turns::{BegunUpload, Turn};
use super::{BackupSchedule, ScheduleStatus, Watcher};
use crate::backup::Wish;
use crate::cluster::calendar::Calendar;

/// Where a failure has its cause.
#[derive(Clone, Copy)]
pub(super) enum Reason {
    Config,
    Unavailable,
    Refused,
    Node,
    /// The backup is stored, but cannot be read back.
    Unreadable,
}

impl Reason {
    pub(super) const ALL: [Self; 5] = [
        Self::Config,
        Self::Unavailable,
        Self::Refused,
        Self::Node,
        Self::Unreadable,
    ];

    pub(super) fn name(self) -> &'static str {
        ["config", "unavailable", "refused", "node", "unreadable"][self as usize]
    }
}

pub(super) struct Failure {
    pub(super) reason: Reason,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn of_node(why: impl fmt::Display) -> Self {
        let (reason, message) = (Reason::Node, why.to_string());
        Self { reason, message }
    }
}

impl From<bifrust_backup_store::Error> for Failure {
    fn from(error: bifrust_backup_store::Error) -> Self {
        let reason = match error.kind {
            ErrorKind::Config => Reason::Config,
            ErrorKind::Unavailable | ErrorKind::Cancelled => Reason::Unavailable,
            ErrorKind::Refused | ErrorKind::Missing => Reason::Refused,
        };
        let message = error.to_string();
        Self { reason, message }
    }
}

impl From<crate::error::Error> for Failure {
    fn from(error: crate::error::Error) -> Self {
        Self::of_node(error.detail)
    }
}

/// A backup of this node that is stored, and has not been read back yet.
pub(super) struct Unread {
    name: BackupName,
    written: Ends,
}

pub(super) struct Attempt<'a> {
    pub(super) schedule: &'a BackupSchedule,
    pub(super) runtime: &'a Arc<Runtime>,
    pub(super) turn: &'a Turn<'a>,
    pub(super) calendar: &'a Calendar,
    pub(super) watcher: &'a Arc<Watcher>,
}

impl Attempt<'_> {
    /// Updates the times in `status`, also if the backup then fails. If reading it back fails, the next attempt finds it in
    /// `unread` and tries again, so that the failure stays visible.
    pub(super) fn run(
        &self,
        status: &mut ScheduleStatus,
        unread: &mut Option<Unread>,
    ) -> Result<(), Failure> {
        let BackupSchedule { plan, cluster, .. } = self.schedule;
        // Opened for each attempt, so that renewed credentials need no restart.
        let store = BackupStore::open(&plan.target, &plan.s3, self.watcher.clone())?;
        let mut own = BackupName::all(&store.list_scheduled()?);
        own.retain(|name| name.cluster == *cluster);
        let mut note_success =
            |time| (status.succeeded_at, status.due_at) = (time, plan.schedule.next_after(time));
        let now = self.calendar.now();
        let mut is_due = true;
        let newest = bifrust_backup_store::newest_time(&own, now);
        if unread
            .as_ref()
            .is_some_and(|it| Some(it.name.made_at) != newest)
        {
            *unread = None;
        }
        if let Some(newest) = newest {
            note_success(newest);
            is_due = now >= plan.schedule.next_after(newest);
        }
        self.discard_interrupted(&store)?;
        if is_due {
            let name = BackupName {
                made_at: self.calendar.now(),
                cluster: cluster.clone(),
            };
            let written = self.make(&store, &name.to_string())?;
            note_success(name.made_at);
            tracing::info!(%name, "the scheduled backup is stored");
            *unread = Some(Unread { name, written });
        }
        let Some(Unread { name, written }) = unread.as_ref() else {
            return Ok(());
        };
        store
            .read_back(&name.to_string(), written)
            .map_err(|error| Failure {
                message: format!(
                    "the new backup may be of no use, so no older one is deleted: {error}"
                ),
                reason: Reason::Unreadable,
            })?;
        match plan.retention.expired(&own, name, &plan.schedule) {
            Expired::Backups(expired) => self.delete(&store, &expired),
            Expired::AgeInDoubt => tracing::warn!(
                %name,
                "no old backup is deleted this time, because the new one is at least a day late; check the system clock"
            ),
        }
        *unread = None;
        Ok(())
    }

    fn delete(&self, store: &BackupStore, expired: &[&BackupName]) {
        // With a wrong key or retention on this node, it would delete the only backups that can be read.
        if !self.turn.is_unanimous && !expired.is_empty() {
            return tracing::warn!(
                "no old backup is deleted while the nodes have different sections [backup]"
            );
        }
        for name in expired {
            self.watcher.attempt.progress();
            if let Err(error) = store.delete(&name.to_string()) {
                self.watcher.deletion.fail(&error);
                return tracing::warn!(%error, %name, "could not delete an old backup; without that right, remove backup.keep_last and backup.keep_days");
            }
            tracing::info!(%name, "deleted a backup that neither backup.keep_last nor backup.keep_days keeps");
        }
    }

    fn discard_interrupted(&self, store: &BackupStore) -> Result<(), Failure> {
        for BegunUpload { name, id } in &self.turn.left_behind {
            match store.discard(name, id) {
                Ok(()) => {}
                Err(error) if error.kind == ErrorKind::Refused => {
                    tracing::warn!(%error, "the parts of an interrupted backup stay in the target");
                }
                // The next upload would replace the record of this one.
                Err(error) => return Err(error.into()),
            }
        }
        if !self.turn.left_behind.is_empty() {
            self.runtime.block_on(self.turn.announce(None));
        }
        Ok(())
    }

    fn make(&self, store: &BackupStore, name: &str) -> Result<Ends, Failure> {
        let upload = store.upload(name)?;
        let begun = BegunUpload {
            name: name.to_owned(),
            id: upload.id().to_owned(),
        };
        self.runtime.block_on(self.turn.announce(Some(begun)));
        let backups = &self.schedule.backups;
        let head = self.runtime.block_on(backups.begin())?;
        let reader = Reader::begin(&mut &head[..]).map_err(Failure::of_node)?;
        let id = reader.header().id.clone();
        let copied = self.copy(&head, reader, upload);
        let end = Wish::End {
            is_partial: copied.is_err(),
        };
        let _ = self.runtime.block_on(backups.ask(id, end)); // This fails only if the backup has ended already.
        let written = copied?;
        self.runtime.block_on(self.turn.announce(None));
        Ok(written)
    }

    fn copy(
        &self,
        head: &[u8],
        mut reader: Reader,
        mut upload: Box<dyn Upload>,
    ) -> Result<Ends, Failure> {
        let (runtime, backups) = (self.runtime.clone(), self.schedule.backups.clone());
        let id = reader.header().id.clone();
        let piece = move |number| runtime.block_on(backups.ask(id.clone(), Wish::Piece(number)));
        let ping = piece.clone();
        upload.prepare_for(reader.header().disk_bytes);
        upload.keep_alive_by(Box::new(move || drop(ping(0))));
        let mut output = Output::new(upload, &self.schedule.plan.recipients)?;
        output.write(head)?;
        for number in 1.. {
            let piece = piece(number)?;
            let next = reader.read(&mut &piece[..]).map_err(Failure::of_node)?;
            output.write(&piece)?;
            self.turn.note_progress();
            self.watcher.attempt.progress();
            if let Next::End(_) = next {
                break;
            }
        }
        Ok(output.finish()?)
    }
}
