//! Which applied entries leave the memory, and which leave the disk.
//!
//! A snapshot of a large range takes minutes, in which the range has one copy less. And its receiver needs all entries of
//! these minutes afterwards, or it begins again. So the entries that a replica lacks go from memory to the held log.

use std::ops::Range;

use bifrust_planted::{planted, ranges::Fault};

use super::Group;
use crate::rows::held::Segment;

/// Number of entries after which a turn stops cutting, so that the end of a long hold delays no command.
const CUT_MAX: u64 = 4_096;

/// A held log is cut by whole segments. Each has at most 1/16 of the log's limit, and at most 4 MiB.
const SEGMENTS_MIN: u64 = 16;
const SEGMENT_BYTES_MAX: u64 = 4 << 20;

/// How much of its log a replica keeps.
#[derive(Clone, Copy, Default)]
pub(crate) struct LogLimits {
    /// Applied entries in memory.
    pub(crate) entries: usize,
    pub(crate) memory_bytes: usize,
    /// Index of the last entry that all replicas have.
    pub(crate) all_have: u64,
    /// Bytes of disk up to which later entries are held.
    pub(crate) held_disk_bytes: u64,
}

/// What became of the entries that have left the memory.
pub(crate) struct Cut {
    /// Their rows are to be deleted.
    pub(crate) dropped: Range<u64>,
    /// New and longer segments of the held log.
    pub(crate) held: Vec<Segment>,
}

impl Group {
    /// Index of the last entry that all replicas are known to have, if this replica leads.
    pub(crate) fn all_have(&self) -> Option<u64> {
        let replicas = self.leads().then(|| self.raw.raft.prs().iter())?;
        replicas.map(|(_, one)| one.matched).min()
    }

    /// Removes applied entries from memory while they exceed the limits.
    pub(crate) fn cut(&mut self, limits: LogLimits) -> Cut {
        let log = self.raw.mut_store();
        let first = log.before().index + 1;
        let end = if planted(Fault::CutPastApplied) {
            log.last()
        } else {
            log.applied.index
        };
        let segment_bytes = (limits.held_disk_bytes / SEGMENTS_MIN).min(SEGMENT_BYTES_MAX);
        let (mut dropped, mut held) = (first..first, Vec::<Segment>::new());
        while log.before().index < end.min(first + 2 * CUT_MAX)
            && (end - log.before().index > limits.entries as u64
                || log.memory() > limits.memory_bytes)
        {
            let before = log.before();
            let is_lacked = before.index >= limits.all_have;
            let bytes = log.cut_first();
            // The held log must have no gap, even while it is being cut.
            if log.held.first().is_some() || is_lacked && limits.held_disk_bytes > 0 {
                let segment = log.held.push(before, log.before(), bytes, segment_bytes);
                held.pop_if(|shorter| shorter.before == segment.before);
                held.push(segment);
            } else {
                dropped.end += 1;
            }
        }
        Cut { dropped, held }
    }

    /// Removes the oldest segments of the held log while all replicas have them, or the log exceeds its limit.
    pub(crate) fn cut_held(&mut self, limits: LogLimits) -> Vec<Segment> {
        let held = &mut self.raw.mut_store().held;
        let (mut cut, mut entries) = (Vec::new(), 0);
        while let Some(first) = held.first()
            && entries < CUT_MAX
            && (first.last.index <= limits.all_have || held.bytes() > limits.held_disk_bytes)
        {
            entries += first.entries();
            cut.extend(held.pop());
        }
        cut
    }
}
