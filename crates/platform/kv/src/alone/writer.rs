//! What a range writes to the store: its log, its rows and its progress. Rows may be [deferred](crate::rows::deferral), so
//! queries and backups have them stored first.

use std::sync::atomic::{AtomicBool, Ordering};

use bifrust_fair_queue::Usage;
use bifrust_storage::{StorageError, Store, WriteBatch};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::KV_META;
use crate::alone::log::Log;
use crate::rows::changes::Changes;
use crate::rows::deferral::Deferral;
use crate::rows::meta::{self, Progress};

/// Builds the batches of one range. Write each of them before the next call.
pub(crate) struct Writer {
    log: Log,
    progress_key: Bytes,
    deferral: Deferral,
    /// The rows of the entries after the stored progress.
    deferred: Option<Changes>,
}

impl Writer {
    pub(crate) fn new(log: Log) -> Self {
        Self {
            progress_key: meta::progress_key(log.range()),
            log,
            deferral: Deferral::default(),
            deferred: None,
        }
    }

    /// Index of the last log entry.
    pub(crate) fn last_index(&self) -> u64 {
        self.log.last()
    }

    /// Whether the rows of the next batch may be deferred, so that its commands have to be encoded.
    pub(crate) fn wants_commands(&self) -> bool {
        self.deferral.is_on()
    }

    /// Takes the deferred rows. Unless they return with [`Self::append`], the progress stays where it is, and the next
    /// start applies their commands again.
    pub(crate) fn take_deferred(&mut self) -> Option<Changes> {
        self.deferred.take()
    }

    /// Adds the log entry of a batch that has `written` some of `changes`. Without `commands`, it stores all rows.
    pub(crate) fn append(
        &mut self,
        commands: Option<Vec<Bytes>>,
        changes: Changes,
        mut written: Usage,
    ) -> WriteBatch {
        written.bytes += commands.iter().flatten().map(Bytes::len).sum::<usize>();
        let may_defer = self.deferral.add(written, changes.len());
        let mut batch = WriteBatch::new();
        if let Some(commands) = commands.filter(|_| may_defer) {
            self.log.append(&mut batch, commands);
            self.deferred = Some(changes);
        } else {
            // Nothing reads the commands of an entry that is written together with its rows.
            self.log.append(&mut batch, Vec::new());
            self.store(changes, &mut batch);
        }
        batch
    }

    /// The batch that stores the deferred rows, if there are any.
    pub(crate) fn catch_up(&mut self) -> Option<WriteBatch> {
        let (changes, mut batch) = (self.deferred.take()?, WriteBatch::new());
        self.store(changes, &mut batch);
        Some(batch)
    }

    fn store(&mut self, changes: Changes, batch: &mut WriteBatch) {
        self.deferral
            .stored(changes.len(), changes.has_brief_rows());
        changes.move_to(batch);
        self.log.truncate(batch);
        self.note_progress(batch, self.log.last());
    }

    /// Notes that `batch` completes the rows of all entries up to `applied`.
    pub(crate) fn note_progress(&self, batch: &mut WriteBatch, applied: u64) {
        let progress = Progress {
            applied,
            term: self.log.term(),
            log_first: self.log.first(),
            ..Progress::default()
        };
        batch.put(KV_META, self.progress_key.clone(), progress.encode());
    }
}

/// The writer of a range, for its worker, reader threads and backups.
pub(crate) struct LockedWriter {
    writer: Mutex<Writer>,
    /// Whether the store may lack rows of commands that were replied to. Without any, queries need not wait for the worker.
    has_deferred: AtomicBool,
    store: Store,
}

impl LockedWriter {
    pub(crate) fn new(writer: Writer, store: Store) -> Self {
        Self {
            writer: Mutex::new(writer),
            has_deferred: AtomicBool::new(false),
            store,
        }
    }

    /// Runs `write`, which builds a batch and writes it. After an error, the range must not be used again.
    pub(crate) fn write<T, E>(
        &self,
        write: impl FnOnce(&mut Writer) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut writer = self.lock();
        if writer.wants_commands() {
            // The sync can end, and its replies leave, before `write` returns. Queries have to wait from then on.
            self.has_deferred.store(true, Ordering::Release);
        }
        // The deferred rows may include those of an entry that is not in the log.
        let written = write(&mut writer).inspect_err(|_| drop(writer.take_deferred()))?;
        (self.has_deferred).store(writer.deferred.is_some(), Ordering::Release);
        Ok(written)
    }

    /// Stores the rows of all commands that were replied to.
    pub(crate) fn catch_up(&self) -> Result<(), StorageError> {
        if self.has_deferred.load(Ordering::Acquire) {
            drop(self.hold()?);
        }
        Ok(())
    }

    /// The same, and keeps the range from writing until the result is dropped.
    pub(crate) fn hold(&self) -> Result<MutexGuard<'_, Writer>, StorageError> {
        let mut writer = self.lock();
        match writer.catch_up() {
            // Needs no sync, because the log has the commands.
            Some(batch) => self.store.write_unsynced(batch)?,
            None if self.has_deferred.load(Ordering::Acquire) => return Err(StorageError::Failed),
            None => {}
        }
        self.has_deferred.store(false, Ordering::Release);
        Ok(writer)
    }

    fn lock(&self) -> MutexGuard<'_, Writer> {
        // A command that panics has taken the deferred rows with it, so they are never stored in part.
        self.writer.lock()
    }
}
