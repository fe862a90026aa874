//! Holds the log entries that another replica lacks, and sends them from the disk.

use bifrust_storage::Read;

use super::{Output, Replica};
use crate::group::{LogLimits, Retention};
use crate::rows::log;
use crate::{Coprocessor, OpenError};

/// Ticks for which a held log counts as in use after the last sign of that. They outlast a restart and an election.
const IN_USE_TICKS: u32 = 600;

/// Ticks for which a copy counts as under way after the last message of its receiver.
const COPIED_TICKS: u32 = 10;

pub(super) struct Holding {
    /// What the leader has said last.
    all_have: u64,
    /// See [`Retention::range_bytes`].
    pub(super) range_bytes: Option<u64>,
    /// While this is above 0, only the free space of the disk limits the held log.
    in_use_ticks: u32,
    copied_ticks: u32,
}

impl Holding {
    /// A replica that starts with a held log keeps it until a leader knows better.
    pub(super) fn new(has_held_log: bool) -> Self {
        Self {
            all_have: 0,
            range_bytes: None,
            in_use_ticks: if has_held_log { IN_USE_TICKS } else { 0 },
            copied_ticks: 0,
        }
    }

    pub(super) fn tick(&mut self) {
        self.in_use_ticks = self.in_use_ticks.saturating_sub(1);
        self.copied_ticks = self.copied_ticks.saturating_sub(1);
    }

    pub(super) fn handle_retention(&mut self, retention: Retention) {
        self.all_have = retention.all_have;
        self.range_bytes = retention.range_bytes.or(self.range_bytes);
        self.in_use_ticks = if retention.is_in_use { IN_USE_TICKS } else { 0 };
    }

    /// Another replica fetches or installs a snapshot.
    pub(super) fn handle_copying(&mut self) {
        (self.in_use_ticks, self.copied_ticks) = (IN_USE_TICKS, COPIED_TICKS);
    }

    pub(super) fn is_copied(&self) -> bool {
        self.copied_ticks > 0
    }

    /// Commands have written rows.
    pub(super) fn grow(&mut self, bytes: u64) {
        self.range_bytes = self.range_bytes.map(|known| known.saturating_add(bytes));
    }
}

impl<C: Coprocessor> Replica<C> {
    pub(super) fn retention(&self) -> Retention {
        Retention {
            all_have: self.group.all_have().unwrap_or(self.holding.all_have),
            range_bytes: self.holding.range_bytes,
            is_in_use: self.holding.in_use_ticks > 0,
        }
    }

    pub(super) fn log_limits(&self, out: &Output) -> LogLimits {
        let (config, share) = (&self.config.replication, out.share);
        let retention = self.retention();
        // Beyond the size of the range, a snapshot costs less than the log.
        let useful = (config.log_bytes_held).max(retention.range_bytes.unwrap_or(0));
        let wanted = if retention.is_in_use {
            u64::MAX
        } else {
            useful
        };
        LogLimits {
            entries: config.log_entries_kept,
            memory_bytes: config.log_bytes_kept.min(share.log_bytes),
            all_have: retention.all_have,
            held_disk_bytes: wanted.min(share.held_disk_bytes),
        }
    }

    /// Deletes a part of the held log that is no longer needed, and sends a page of the rest to a follower.
    pub(super) fn serve_held_log(
        &mut self,
        read: &dyn Read,
        out: &mut Output,
    ) -> Result<(), OpenError> {
        if self.group.held_bytes() == 0 {
            return Ok(());
        }
        self.cut_held_log(self.log_limits(out), out);
        let Some(wanted) = self.group.wanted_page(&self.config.replication) else {
            return Ok(());
        };
        let (range, first) = (self.descriptor.id, wanted.indexes.start);
        let entries = log::load_page(read, range, wanted.indexes, wanted.bytes_max)?;
        if entries.is_empty() {
            let what = format!("the log of range {} lacks entry {first}", range.0);
            return Err(OpenError::Damaged(what));
        }
        if !wanted.is_probe {
            self.holding.in_use_ticks = IN_USE_TICKS;
            out.entries_read_back += entries.len();
        }
        self.group.send_page(wanted.replica, entries);
        Ok(())
    }

    /// Deletes a part of the held log, because the whole log is about to go. Returns false if nothing was left.
    pub(super) fn discard_held_log(&mut self, out: &mut Output) -> bool {
        let has_entries = self.group.held_bytes() > 0;
        self.cut_held_log(LogLimits::default(), out);
        has_entries
    }

    fn cut_held_log(&mut self, limits: LogLimits, out: &mut Output) {
        for segment in self.group.cut_held(limits) {
            segment.delete(&mut out.batch, self.descriptor.id);
        }
    }
}
