//! Decides when a range keeps its rows in memory instead of storing them.
//!
//! A message for a connected client is a row that is deleted a few milliseconds later. Storing the row and then its
//! tombstone costs far more than logging both commands. So after a batch with such rows, the range writes only its log
//! for a period, and then stores the rows that are left. After a crash, it applies the commands of the period again.

use bifrust_fair_queue::Usage;

/// Log entries after which a period ends. With [`BYTES_MAX`], this limits the work after a crash.
pub(crate) const ENTRIES_MAX: u64 = 1024;

/// Bytes of commands and rows after which a period ends.
const BYTES_MAX: usize = 8 << 20;

/// Number of remaining rows at which a period ends. A query may have to wait until they are stored.
const ROWS_MAX: usize = 8192;

/// A period that saves less than half of its rows has cost more than it saved. The next one begins only after this
/// many times its batches.
const PAUSE_FACTOR: u64 = 16;

#[derive(Default)]
pub(crate) struct Deferral {
    period: Option<Period>,
    /// Batches that must be stored before the next period.
    pause: u64,
}

#[derive(Default)]
struct Period {
    entries: u64,
    written: Usage,
}

impl Deferral {
    /// Whether the next batch may be deferred.
    pub(crate) fn is_on(&self) -> bool {
        self.period.is_some()
    }

    /// Counts a batch that has written this many rows, and bytes of commands and rows. Returns whether the `left` rows
    /// can stay in memory. If not, call [`Self::stored`].
    pub(crate) fn add(&mut self, written: Usage, left: usize) -> bool {
        self.pause = self.pause.saturating_sub(1);
        let Some(period) = &mut self.period else {
            return false;
        };
        period.entries += 1;
        period.written.add(written);
        period.entries < ENTRIES_MAX && period.written.bytes < BYTES_MAX && left < ROWS_MAX
    }

    /// Ends the period, whose remaining rows were stored, and may begin the next one.
    pub(crate) fn stored(&mut self, rows: usize, had_brief_rows: bool) {
        if let Some(period) = self.period.take()
            && 2 * rows > period.written.items
        {
            self.pause = PAUSE_FACTOR * period.entries;
        }
        self.period = (had_brief_rows && self.pause == 0).then(Period::default);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH: Usage = Usage {
        items: 100,
        bytes: 1_000,
    };

    /// Number of batches that are deferred before the rows have to be stored.
    fn period(written: Usage, left: usize) -> usize {
        let mut deferral = Deferral::default();
        deferral.stored(1, true);
        (0..10_000)
            .take_while(|_| deferral.add(written, left))
            .count()
    }

    #[test]
    fn a_period_is_limited_by_entries_bytes_and_rows() {
        let bytes = 1 << 20;
        assert_eq!(period(BATCH, 10), 1_023);
        assert_eq!(period(Usage { bytes, ..BATCH }, 10), 7);
        assert_eq!(period(BATCH, ROWS_MAX), 0);
    }

    #[test]
    fn only_brief_rows_begin_a_period() {
        let mut deferral = Deferral::default();
        assert!(!deferral.add(BATCH, 100));
        deferral.stored(100, false);
        assert!(!deferral.is_on());
        deferral.stored(100, true);
        assert!(deferral.add(BATCH, 0));
        deferral.stored(0, false);
        assert!(!deferral.is_on());
    }

    #[test]
    fn a_period_that_saves_little_is_followed_by_a_pause() {
        for (left, expected) in [(100, 0), (101, 32)] {
            let mut deferral = Deferral::default();
            deferral.stored(1, true);
            assert!(deferral.add(BATCH, left) && deferral.add(BATCH, left));
            let is_stored = |_: &usize| {
                deferral.stored(left, true);
                !deferral.add(BATCH, left)
            };
            assert_eq!((0..100).take_while(is_stored).count(), expected);
        }
    }
}
