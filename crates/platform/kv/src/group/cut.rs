//! Which applied entries leave the log.
//!
//! A snapshot of a large range takes minutes, in which the range has one copy less. And its receiver needs all entries of
//! these minutes afterwards, or it begins again. So a leader holds what a follower lacks, as far as memory allows.

use std::ops::Range;

use bifrust_planted::{planted, ranges::Fault};

use super::Group;
use crate::config::Replication;

/// Maximum number of entries that are cut in one turn, so that the end of a long hold delays no command.
const CUT_MAX: u64 = 8_192;

impl Group {
    /// Cuts applied entries off the front of the log while it exceeds the configured limits, and returns their indexes.
    /// Those that a follower lacks stay while the log takes at most `held_bytes` of memory.
    pub(crate) fn cut(&mut self, config: &Replication, held_bytes: usize) -> Range<u64> {
        let replicas = self.raw.raft.prs().iter().filter(|_| self.leads());
        let all_have = replicas.map(|(_, one)| one.matched).min();
        let log = self.raw.mut_store();
        let first = log.before().index + 1;
        let end = if planted(Fault::CutPastApplied) {
            log.last()
        } else {
            log.applied.index
        };
        while log.before().index < end.min(first + CUT_MAX)
            && (end - log.before().index > config.log_entries_kept as u64
                || log.bytes() > config.log_bytes_kept)
            && (all_have.is_none_or(|index| log.before().index < index)
                || log.memory() > held_bytes)
        {
            log.cut_first();
        }
        first..log.before().index + 1
    }
}
