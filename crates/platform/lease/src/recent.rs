//! The latest changes of a range. Every replica keeps them, so that nodes can catch up with a new
//! leader without reading the range again.

use std::collections::VecDeque;

use bytes::Bytes;

/// Maximum memory for the kept changes, in bytes: about 20,000 ordinary routes. Every replica of every range takes this
/// much, and no tenant is charged for it. A node that lacks older changes reads the range again.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// A notice ends with the change that exceeds this size, in bytes.
const NOTICE_BYTES_MAX: usize = 256 << 10;

/// Estimated memory per change in addition to its own bytes.
const OVERHEAD_BYTES: usize = 64;

/// The changes that one log entry made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// Index of the entry in the log of the range.
    pub position: u64,
    /// What changed, encoded by the service.
    pub changed: Vec<Bytes>,
}

impl Changes {
    fn bytes(&self) -> usize {
        let changed = self.changed.iter();
        OVERHEAD_BYTES + changed.map(|one| one.len() + OVERHEAD_BYTES).sum::<usize>()
    }
}

/// The latest changes of a range, without gaps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recent {
    /// All changes after this position are kept.
    since: u64,
    changes: VecDeque<Changes>,
    bytes: usize,
}

impl Recent {
    /// For a replica that has applied the log up to `position`.
    pub fn new(position: u64) -> Self {
        Self {
            since: position,
            changes: VecDeque::new(),
            bytes: 0,
        }
    }

    /// Adds what the log entry at `position` changed. Entries come in the order of the log; those
    /// that change nothing can be left out.
    pub fn add(&mut self, position: u64, changed: Vec<Bytes>) {
        if changed.is_empty() || position <= self.last() {
            return;
        }
        let changes = Changes { position, changed };
        self.bytes += changes.bytes();
        self.changes.push_back(changes);
        while self.bytes > KEPT_BYTES_MAX
            && let Some(dropped) = self.changes.pop_front()
        {
            self.bytes -= dropped.bytes();
            self.since = dropped.position;
        }
    }

    /// Position of the last change.
    pub fn last(&self) -> u64 {
        self.changes.back().map_or(self.since, |one| one.position)
    }

    /// The next changes after `position`, as many as fit into a notice. `None` if some of them are
    /// no longer kept.
    pub(crate) fn after(&self, position: u64) -> Option<Vec<Changes>> {
        if position < self.since {
            return None;
        }
        let start = self.changes.partition_point(|one| one.position <= position);
        let mut bytes = 0;
        let next = self.changes.range(start..).take_while(|one| {
            let fits = bytes < NOTICE_BYTES_MAX;
            bytes += one.bytes();
            fits
        });
        Some(next.cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn positions(recent: &Recent, after: u64) -> Option<Vec<u64>> {
        let changes = recent.after(after)?;
        Some(changes.iter().map(|one| one.position).collect())
    }

    #[test]
    fn changes_after_a_position_are_all_there_or_the_answer_is_none() {
        let mut recent = Recent::new(10);
        assert_eq!((recent.last(), positions(&recent, 9)), (10, None));
        for position in [12, 13, 17] {
            recent.add(position, vec![Bytes::from_static(b"route")]);
        }
        recent.add(18, Vec::new());
        assert_eq!(recent.last(), 17);
        assert_eq!(positions(&recent, 10), Some(vec![12, 13, 17]));
        assert_eq!(positions(&recent, 12), Some(vec![13, 17]));
        assert_eq!(positions(&recent, 17), Some(vec![]));
    }

    #[test]
    fn old_changes_are_dropped_and_notices_are_cut() {
        let mut recent = Recent::new(0);
        let long = Bytes::from(vec![0; NOTICE_BYTES_MAX / 2]);
        let count = 100;
        for position in 1..=count {
            recent.add(position, vec![long.clone()]);
        }
        assert!(recent.bytes <= KEPT_BYTES_MAX && recent.since > 30);
        assert_eq!(positions(&recent, recent.since - 1), None);
        let since = recent.since;
        assert_eq!(positions(&recent, since), Some(vec![since + 1, since + 2]));
        assert_eq!(positions(&recent, count - 1), Some(vec![count]));
    }
}
