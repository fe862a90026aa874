//! Tables: starts to write them to disk while they grow, and frees removed ones in steps.

use std::time::{Duration, Instant};
use std::{fs::File, io, num::NonZeroU64, path::Path};

use super::{super::numbered::Numbered, removed::Removable};

/// Checks without growth after which a table is complete.
const CHECKS_WITHOUT_GROWTH: u8 = 10;

/// Time between two listings of a folder, for each of its tables. Listing then takes about a hundredth of a core,
/// however long the queues are.
const LISTING_GAP: Duration = Duration::from_micros(50);

/// Time between two listings of a folder in which the engine has begun no table. Only removals happen there.
const QUIET_LISTING_GAP: Duration = Duration::from_millis(200);

/// The tables of a keyspace.
pub(super) struct Tables {
    files: Numbered,
    /// The numbers of the tables at the last listing.
    numbers: Vec<u64>,
    listed_at: Option<Instant>,
    /// The engine's number for its next table at the last listing.
    next_number: u64,
    /// That number one listing earlier. The tables with lower numbers were listed.
    settled: u64,
    /// The highest number seen so far.
    newest: Option<u64>,
    /// Tables that are being written or were completed recently.
    growing: Vec<Growing>,
    removable: Removable,
}

struct Growing {
    number: u64,
    /// Bytes whose writing to disk was started.
    sent: u64,
    idle_checks: u8,
}

impl Tables {
    /// The tables in `folder`. Existing ones are complete.
    pub(super) fn of(folder: &Path) -> io::Result<Self> {
        let files = Numbered::tables(folder);
        Ok(Self {
            newest: files.numbers()?.last().copied(),
            numbers: Vec::new(),
            listed_at: None,
            next_number: 0,
            settled: 0,
            growing: Vec::new(),
            removable: Removable::default(),
            files,
        })
    }

    /// Starts to write new data to disk. `next_number` is the number that the engine will give its next table. Returns
    /// whether removed tables still have space to free.
    pub(super) fn check(&mut self, now: Instant, next_number: u64) -> io::Result<bool> {
        let mut gap = LISTING_GAP.mul_f64(self.numbers.len() as f64);
        if next_number <= self.settled {
            gap = gap.max(QUIET_LISTING_GAP);
        }
        if self.listed_at.is_none_or(|before| now >= before + gap) {
            (self.numbers, self.listed_at) = (self.files.numbers()?, Some(now));
            // The engine takes a number before it creates the file, so one listing may come too early.
            self.settled = std::mem::replace(&mut self.next_number, next_number);
        }
        let numbers = &self.numbers;
        let is_old = |number: &u64| self.newest.is_some_and(|newest| *number <= newest);
        let new = &numbers[numbers.partition_point(is_old)..];
        self.growing.extend(new.iter().map(|number| Growing {
            number: *number,
            sent: 0,
            idle_checks: 0,
        }));
        self.newest = new.last().copied().or(self.newest);
        // A table that cannot be opened was removed.
        self.growing
            .retain_mut(|table| table.send(&self.files).unwrap_or(false));
        Ok(self.removable.check(&self.files, numbers))
    }

    /// Frees the space of all removed tables at once.
    pub(super) fn free_at_once(&mut self) {
        self.removable.free_at_once();
    }
}

impl Growing {
    /// Returns false when the table is complete.
    fn send(&mut self, files: &Numbered) -> io::Result<bool> {
        let file = File::open(files.path(self.number))?;
        let bytes = file.metadata()?.len();
        let Some(new) = NonZeroU64::new(bytes.saturating_sub(self.sent)) else {
            // An empty table may be waiting for the sync of the previous one.
            self.idle_checks += u8::from(bytes > 0);
            return Ok(self.idle_checks < CHECKS_WITHOUT_GROWTH);
        };
        bifrust_os::start_writeback(&file, self.sent, new)?;
        (self.sent, self.idle_checks) = (bytes, 0);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, OpenOptions},
        io::Write as _,
        sync::atomic::{AtomicU64, Ordering},
    };

    use super::*;

    fn keyspace() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("tables")).unwrap();
        folder
    }

    /// As if the engine began a table between any two checks.
    fn next_number() -> u64 {
        static NUMBER: AtomicU64 = AtomicU64::new(1);
        NUMBER.fetch_add(1, Ordering::Relaxed)
    }

    fn clock() -> impl FnMut() -> Instant {
        let mut now = Instant::now();
        move || {
            now += Duration::from_millis(10);
            now
        }
    }

    #[test]
    fn a_folder_with_many_tables_is_listed_less_often() {
        let folder = keyspace();
        let path = |number| Numbered::tables(folder.path()).path(number);
        (0..1_000).for_each(|number| fs::write(path(number), "").unwrap());
        let (mut tables, mut next_check) = (Tables::of(folder.path()).unwrap(), clock());
        tables.check(next_check(), next_number()).unwrap();
        fs::write(path(1_000), "new").unwrap();
        for expected in [0, 0, 0, 0, 1] {
            tables.check(next_check(), next_number()).unwrap();
            assert_eq!(tables.growing.len(), expected);
        }
    }

    #[test]
    fn a_folder_without_new_tables_is_listed_seldom() {
        let folder = keyspace();
        let path = |number| Numbered::tables(folder.path()).path(number);
        fs::write(path(0), "old").unwrap();
        let (mut tables, mut next_check) = (Tables::of(folder.path()).unwrap(), clock());
        let mut numbers = |checks, next_number| {
            (0..checks).for_each(|_| _ = tables.check(next_check(), next_number).unwrap());
            tables.numbers.clone()
        };
        assert_eq!(numbers(2, 1), [0]);
        fs::remove_file(path(0)).unwrap();
        assert_eq!(numbers(19, 1), [0]);
        assert!(numbers(1, 1).is_empty() && numbers(1, 2).is_empty());
        fs::write(path(1), "new").unwrap();
        assert_eq!(numbers(1, 2), [1]);
    }

    #[test]
    fn new_tables_are_written_until_they_are_complete() {
        let folder = keyspace();
        let path = |number| Numbered::tables(folder.path()).path(number);
        let sent = |tables: &Tables| {
            let growing = tables.growing.iter();
            growing
                .map(|table| (table.number, table.sent))
                .collect::<Vec<_>>()
        };
        fs::write(path(7), "old").unwrap();
        let mut tables = Tables::of(folder.path()).unwrap();
        let mut next_check = clock();
        tables.check(next_check(), next_number()).unwrap();
        assert_eq!(sent(&tables), []);
        fs::write(path(9), "new").unwrap();
        fs::write(path(10), "").unwrap();
        tables.check(next_check(), next_number()).unwrap();
        assert_eq!(sent(&tables), [(9, 3), (10, 0)]);
        let mut file = OpenOptions::new().append(true).open(path(9)).unwrap();
        file.write_all(b"er").unwrap();
        tables.check(next_check(), next_number()).unwrap();
        assert_eq!(sent(&tables), [(9, 5), (10, 0)]);
        for _ in 0..CHECKS_WITHOUT_GROWTH {
            tables.check(next_check(), next_number()).unwrap();
        }
        assert_eq!(sent(&tables), [(10, 0)]);
        fs::remove_file(path(10)).unwrap();
        tables.check(next_check(), next_number()).unwrap();
        assert_eq!(sent(&tables), []);
    }

    #[test]
    fn first_table_of_a_keyspace_is_new() {
        let folder = keyspace();
        let mut tables = Tables::of(folder.path()).unwrap();
        let mut next_check = clock();
        fs::write(folder.path().join("tables/0"), "first").unwrap();
        tables.check(next_check(), next_number()).unwrap();
        assert_eq!(tables.growing[0].sent, 5);
    }
}
