//! The part of a replica's log that is kept in memory, so that followers are served without reading
//! the disk. Applied entries are cut off or move to the held log, which bounds it.

use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};

use super::held::HeldLog;
use super::message::Position;
use crate::rows::log::is_check;

pub(super) struct Log {
    /// The entries up to `before` that are still on disk.
    pub(super) held: HeldLog,
    /// Held entries, for the moment in which they are sent.
    pub(super) page: Vec<Entry>,
    /// Position of the entry before the first one in memory.
    before: Position,
    entries: VecDeque<Entry>,
    /// Length of all entry bodies.
    bytes: usize,
    /// The hard state with which the replica was opened.
    hard_state: HardState,
    /// The replicas as of `applied`.
    pub(super) replicas: ConfState,
    /// Position of the last entry whose changes are in the rows. A snapshot covers at least this
    /// entry.
    pub(super) applied: Position,
}

impl Log {
    pub(super) fn new(before: Position, hard_state: HardState, replicas: ConfState) -> Self {
        Self {
            held: HeldLog::default(),
            page: Vec::new(),
            before,
            entries: VecDeque::new(),
            bytes: 0,
            hard_state,
            replicas,
            applied: before,
        }
    }

    /// Position of the entry before the first one in memory.
    pub(super) fn before(&self) -> Position {
        self.before
    }

    pub(super) fn last(&self) -> u64 {
        self.before.index + self.entries.len() as u64
    }

    /// Index of the entry before the first one on disk.
    pub(super) fn oldest_before(&self) -> u64 {
        self.held
            .first()
            .map_or(self.before, |one| one.before)
            .index
    }

    /// Bytes that the entries take in memory.
    pub(super) fn memory(&self) -> usize {
        self.bytes + self.entries.len() * size_of::<Entry>()
    }

    /// Term of the entry, if it is known.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.before.index {
            return Some(self.before.term);
        }
        let in_memory = self.get(index).map(|entry| entry.term);
        in_memory.or_else(|| self.held.term_at(index))
    }

    /// Replaces all entries from the first new one's index on. Returns the last index before.
    pub(super) fn append(&mut self, entries: &[Entry]) -> u64 {
        let last = self.last();
        let Some(first) = entries.first() else {
            return last;
        };
        assert!(
            self.before.index < first.index && first.index <= last + 1,
            "entry {} does not follow a log of {} to {last}",
            first.index,
            self.before.index,
        );
        while self.last() >= first.index {
            let replaced = self.entries.pop_back();
            self.bytes -= replaced.as_ref().map_or(0, size);
        }
        self.bytes += entries.iter().map(size).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
        last
    }

    /// Removes the first entry from memory, and returns the length of its body.
    pub(super) fn cut_first(&mut self) -> usize {
        let Some(entry) = self.entries.pop_front() else {
            return 0;
        };
        self.bytes -= size(&entry);
        self.before = Position {
            index: entry.index,
            term: entry.term,
        };
        size(&entry)
    }

    /// Cuts off all applied entries and frees their memory.
    pub(super) fn cut_applied(&mut self) {
        while self.before.index < self.applied.index {
            self.cut_first();
        }
        self.entries.shrink_to_fit();
    }

    fn get(&self, index: u64) -> Option<&Entry> {
        let offset = index.checked_sub(self.before.index + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }
}

fn size(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len()
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(
            self.hard_state.clone(),
            self.replicas.clone(),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.before.index {
            // Only an append to a follower can do with fewer entries than it asks for.
            if low <= self.oldest_before() || !context.can_async() {
                return Err(Error::Store(StorageError::Compacted));
            }
            let is_read = self.page.first().is_some_and(|first| first.index == low);
            return Ok(if is_read {
                self.page.clone()
            } else {
                Vec::new()
            });
        }
        if high > self.last() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let max_size = max_size.into().unwrap_or(u64::MAX);
        let (mut total, mut has_check) = (0, false);
        let wanted = (low..high).filter_map(|index| self.get(index));
        let fitting = wanted.take_while(|entry| {
            let is_first = total == 0;
            total += size(entry) as u64 + 1;
            let fits = is_first || total <= max_size && !has_check;
            // The committed entries of a turn are such a limited read. They end with a check, so that its
            // snapshot can be taken before the next entry changes the rows.
            has_check = max_size < u64::MAX && is_check(&entry.data);
            fits
        });
        Ok(fitting.cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        self.term_at(index)
            .ok_or(Error::Store(if index < self.before.index {
                StorageError::Compacted
            } else {
                StorageError::Unavailable
            }))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.oldest_before() + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    /// Returns a position without rows: the follower is told to fetch them, and they come with a
    /// position of their own.
    fn snapshot(&self, at_least: u64, _: u64) -> raft::Result<Snapshot> {
        if self.applied.index < at_least || self.applied.index == 0 {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = self.applied.index;
        metadata.term = self.applied.term;
        metadata.set_conf_state(self.replicas.clone());
        Ok(snapshot)
    }
}
