//! Keeps the rows of applied entries in memory while [that saves work](crate::rows::deferral).
//!
//! The stored rows, streams and progress then stay those of an earlier entry, and the log is not cut. So the disk always
//! shows a replica that merely lags, and a start applies the entries again. Whatever reads the stored rows has the
//! deferred ones stored first.

use bifrust_fair_queue::Usage;
use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::Read;

use super::{Output, Replica};
use crate::rows::changes::Changes;
use crate::rows::deferral::Deferral;
use crate::{Coprocessor, Rows};

/// Ticks without an applied entry after which deferred rows are stored.
const IDLE_TICKS: u8 = 5;

/// Bytes of entries and rows that may be deferred however many replicas share the node's memory.
const BYTES_ASSURED: usize = 256 << 10;

#[derive(Default)]
pub(super) struct Deferred {
    deferral: Deferral,
    /// The rows of the entries after the stored progress.
    changes: Option<Changes>,
    /// Of these entries, and of all rows that they have written.
    bytes: usize,
    idle_ticks: u8,
    /// Whether a reader of the store waits for these rows.
    is_awaited: bool,
}

impl Deferred {
    /// Whether the store lacks rows of applied entries.
    pub(super) fn has_rows(&self) -> bool {
        self.changes.is_some()
    }

    /// Has the rows stored in the next turn.
    pub(super) fn await_rows(&mut self) {
        self.is_awaited = self.has_rows();
    }

    pub(super) fn tick(&mut self) {
        self.idle_ticks = self.idle_ticks.saturating_add(1);
    }
}

impl<C: Coprocessor> Replica<C> {
    /// The rows as of the last applied entry. Pass their changes to [`Self::defer_or_store`].
    pub(super) fn take_rows<'a>(&mut self, read: &'a dyn Read) -> Rows<'a> {
        let changes = self.deferred.changes.take();
        let mut rows = Rows::with(read, changes.unwrap_or_else(|| Changes::new(C::KEYSPACES)));
        rows.narrow(self.descriptor.bounds.clone());
        rows
    }

    /// Takes the rows back after entries have `written` some. Only entries with commands `may_wait`.
    pub(super) fn defer_or_store(
        &mut self,
        changes: Changes,
        written: Usage,
        may_wait: bool,
        out: &mut Output,
    ) {
        self.deferred.idle_ticks = 0;
        self.deferred.bytes += written.bytes;
        // The log cannot be cut meanwhile, so the limits of its memory apply.
        let share = out.share.deferred_bytes.max(BYTES_ASSURED);
        let fits = self.deferred.bytes < share.min(self.config.replication.log_bytes_kept);
        if self.deferred.deferral.add(written, changes.len()) && may_wait && fits {
            self.deferred.changes = Some(changes);
        } else {
            self.store(changes, out);
        }
    }

    /// Whether deferred rows have to be stored in this turn.
    pub(super) fn must_catch_up(&self) -> bool {
        self.deferred.has_rows()
            && (self.deferred.idle_ticks >= IDLE_TICKS
                || self.deferred.is_awaited
                || self.is_piece_wanted()
                || self.has_permitted_reads() && !planted(Fault::DeferredRowsUnread))
    }

    /// Stores the deferred rows. The batch has to have the whole log already, because the progress row refers to it.
    pub(super) fn catch_up(&mut self, out: &mut Output) {
        if let Some(changes) = self.deferred.changes.take() {
            self.store(changes, out);
            self.note_progress(self.group.state(), out);
        }
    }

    fn store(&mut self, changes: Changes, out: &mut Output) {
        (self.deferred.deferral).stored(changes.len(), changes.has_brief_rows());
        (self.deferred.bytes, self.deferred.is_awaited) = (0, false);
        changes.move_to(&mut out.batch);
        self.streams.put(self.descriptor.id, &mut out.batch);
    }
}
