//! Tests of journals and tables that are torn or damaged.

use std::{
    fs, io,
    ops::Bound,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use super::{
    Disk,
    mark::{MARK_FILE, Mark},
    salvage::{copy_until_damage, mend_journals, salvage},
    scan::{FULL_BYTES, prepare, scan},
};
use crate::{Direction, Engine as _, FjallConfig, Keyspace, OpenError, Read, WriteBatch};

pub(crate) const ROWS: Keyspace = Keyspace("rows");

fn open(path: &Path) -> Result<Disk, OpenError> {
    Disk::open(path, &[ROWS], &FjallConfig::default())
}

/// The batch with row `n`, whose value cannot be compressed.
pub(crate) fn row(n: u8, bytes: usize) -> WriteBatch {
    let mut noise = u64::from(n);
    let value = std::iter::repeat_with(|| {
        noise = noise
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (noise >> 56) as u8
    });
    let mut batch = WriteBatch::new();
    batch.put(ROWS, vec![n], value.take(bytes).collect::<Vec<_>>());
    batch
}

pub(crate) fn keys(read: &dyn Read) -> Vec<u8> {
    let rows = read.range(ROWS, Bound::Unbounded, Bound::Unbounded, Direction::Forward);
    rows.map(|row| row.unwrap().0[0]).collect()
}

pub(crate) fn flip_middle(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let at = bytes.len() / 2 + 40;
    bytes[at] ^= 4;
    fs::write(path, bytes).unwrap();
}

/// A closed engine.
struct Written {
    folder: TempDir,
    journal: PathBuf,
    /// The content of the journal.
    bytes: Vec<u8>,
}

impl Written {
    /// Has `synced` rows, and further ones up to `all` that were written after the last sync.
    fn new(synced: u8, all: u8, value_bytes: usize) -> Self {
        let folder = tempfile::tempdir().unwrap();
        drop(open(folder.path()).unwrap());
        let disk = open(folder.path()).unwrap();
        for n in 0..all {
            disk.write(row(n, value_bytes)).unwrap();
            if n < synced {
                disk.sync().unwrap();
            }
        }
        drop(disk);
        let journal = folder.path().join("0.jnl");
        Self {
            bytes: fs::read(&journal).unwrap(),
            folder,
            journal,
        }
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Whether the engine counts as damaged after this change of its journal.
    fn is_damaged_by(&self, change: impl FnOnce(&mut Vec<u8>)) -> bool {
        let mut bytes = self.bytes.clone();
        change(&mut bytes);
        fs::write(&self.journal, bytes).unwrap();
        let scanned = scan(self.path(), Mark::read(self.path()).unwrap()).unwrap();
        scanned.iter().any(|journal| journal.is_damaged)
    }

    fn remove_mark(&self) {
        fs::remove_file(self.path().join(MARK_FILE)).unwrap();
    }

    /// Moves all rows to a table; returns its path.
    fn flush(&self) -> PathBuf {
        let disk = open(self.path()).unwrap();
        let rows = disk.tables.rows(ROWS).unwrap();
        rows.rotate_memtable_and_wait().unwrap();
        let mut tables = fs::read_dir(rows.path().join("tables")).unwrap();
        tables.next().unwrap().unwrap().path()
    }

    fn salvaged_keys(&self) -> Vec<u8> {
        let salvaged = salvage(self.path(), &[ROWS], &FjallConfig::default()).unwrap();
        let keys = keys(&open(&salvaged).unwrap());
        fs::remove_dir_all(salvaged).unwrap();
        keys
    }

    fn refusal(&self) -> String {
        let error = open(self.path()).err().expect("must not open");
        assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
        error.to_string()
    }
}

#[test]
fn every_flipped_bit_of_synced_batches_is_damage_or_loses_nothing() {
    let written = Written::new(4, 4, 10);
    let batch_bytes = written.bytes.len() / 4;
    for (at, bit) in (0..written.bytes.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        if !written.is_damaged_by(|bytes| bytes[at] ^= 1 << bit) {
            // Only a sequence number that is still in order.
            assert!((5..13).contains(&(at % batch_bytes)), "byte {at}");
            let whole = scan(written.path(), None).unwrap()[0].whole;
            assert_eq!(whole.len as usize, written.bytes.len(), "byte {at}");
        }
    }
}

#[test]
fn a_damaged_journal_is_refused_and_left_as_it_is() {
    let written = Written::new(20, 20, 1_000);
    flip_middle(&written.journal);
    let before = fs::read(&written.journal).unwrap();
    for _ in 0..2 {
        let refusal = written.refusal();
        assert!(
            refusal.contains("0.jnl cannot be read from byte"),
            "{refusal}"
        );
    }
    assert_eq!(fs::read(&written.journal).unwrap(), before);
}

#[test]
fn synced_batches_that_are_missing_are_damage() {
    let written = Written::new(20, 20, 1_000);
    let half = written.bytes.len() / 2;
    assert!(!written.is_damaged_by(|bytes| bytes.resize(1 << 20, 0)));
    assert!(written.is_damaged_by(|bytes| bytes.truncate(half)));
    assert!(written.is_damaged_by(|bytes| bytes[half..].fill(0)));
    assert!(written.is_damaged_by(|bytes| bytes[4096..8192].fill(0)));
    fs::remove_file(&written.journal).unwrap();
    written.refusal();
}

#[test]
fn whatever_happens_to_unsynced_batches_is_no_damage() {
    let written = Written::new(10, 20, 1_000);
    let synced = written.bytes.len() / 2;
    for at in (synced..written.bytes.len() - 600).step_by(97) {
        assert!(!written.is_damaged_by(|bytes| bytes.truncate(at)));
        assert!(!written.is_damaged_by(|bytes| bytes[at..at + 600].fill(0)));
        assert!(!written.is_damaged_by(|bytes| bytes[at..at + 600].fill(0xa5)));
    }
    written.is_damaged_by(|bytes| bytes[synced + 2_500..][..100].fill(0));
    let disk = open(written.path()).unwrap();
    assert_eq!(keys(&disk), Vec::from_iter(0..12));
    disk.write(row(12, 10)).unwrap();
    drop(disk);
    assert_eq!(keys(&open(written.path()).unwrap()), Vec::from_iter(0..13));
}

#[test]
fn an_older_journal_is_synced_as_a_whole() {
    let written = Written::new(0, 20, 1_000);
    written.remove_mark();
    fs::write(written.path().join("1.jnl"), [0; 100]).unwrap();
    assert!(!written.is_damaged_by(|bytes| bytes.resize(1 << 20, 0)));
    assert!(written.is_damaged_by(|bytes| bytes[4096..8192].fill(0)));
    assert!(written.is_damaged_by(|bytes| bytes.truncate(5_000)));
}

#[test]
fn without_a_mark_lost_sectors_are_no_damage_and_nearly_all_flipped_bits_are() {
    let written = Written::new(8, 8, 700);
    written.remove_mark();
    let len = written.bytes.len();
    for at in (0..len).step_by(13) {
        let sector_end = (at + 1).next_multiple_of(512).min(len);
        assert!(!written.is_damaged_by(|bytes| bytes.truncate(at)));
        assert!(!written.is_damaged_by(|bytes| bytes[at..].fill(0)), "{at}");
        assert!(!written.is_damaged_by(|bytes| bytes[at / 512 * 512..sector_end].fill(0)));
    }
    for start in (0..len).step_by(len / 8) {
        // The sector reached the disk before this batch was added to it.
        let sector_end = (start + 1).next_multiple_of(512);
        assert!(!written.is_damaged_by(|bytes| bytes[start..sector_end].fill(0)));
    }
    assert!(!written.is_damaged_by(|bytes| bytes.extend([0xa5; 900])));
    let places = (0..len).step_by(7);
    let is_missed = |at: &usize| !written.is_damaged_by(|bytes| bytes[*at] ^= 1 << (at % 8));
    let missed = places.clone().filter(is_missed).count();
    assert!(missed * 50 < places.count(), "{missed} flips were missed");
}

#[test]
fn the_mark_follows_the_engine_to_a_new_journal() {
    let folder = tempfile::tempdir().unwrap();
    let disk = open(folder.path()).unwrap();
    let mut large = WriteBatch::new();
    // Smaller values are not compressed. The engine begins a journal when it flushes after 64 MB.
    let value = bytes::Bytes::from(vec![1; 4_000]);
    (0..16_100).for_each(|_| large.put(ROWS, vec![0], value.clone()));
    disk.write(large).unwrap();
    let rows = disk.tables.rows(ROWS).unwrap();
    rows.rotate_memtable_and_wait().unwrap();
    while !folder.path().join("1.jnl").exists() {
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    disk.sync().unwrap();
    drop(disk);
    let disk = open(folder.path()).expect("the new journal need not have the last batch");
    disk.write(row(1, 1_000)).unwrap();
    disk.sync().unwrap();
    drop(disk);
    flip_middle(&folder.path().join("1.jnl"));
    assert!(open(folder.path()).is_err());
}

#[test]
fn salvage_goes_back_to_the_moment_before_the_damage() {
    let written = Written::new(20, 20, 1_000);
    flip_middle(&written.journal);
    assert_eq!(written.salvaged_keys(), Vec::from_iter(0..10));
}

#[test]
fn salvage_keeps_later_batches_if_tables_have_some_of_them() {
    let written = Written::new(20, 20, 1_000);
    written.flush();
    let disk = open(written.path()).unwrap();
    disk.write(row(20, 10)).unwrap();
    drop(disk);
    flip_middle(&written.journal);
    assert_eq!(written.salvaged_keys(), Vec::from_iter(0..21));
}

#[test]
fn a_damaged_table_fails_the_engine_and_the_next_start_until_it_is_salvaged() {
    let written = Written::new(0, 100, 3_000);
    let table = written.flush();
    super::request_check(written.path()).unwrap();
    drop(open(written.path()).expect("the table is whole"));
    flip_middle(&table);
    let disk = open(written.path()).unwrap();
    disk.check().unwrap();
    let failed = (0..100).find_map(|n| disk.get(ROWS, &[n]).err()).unwrap();
    for error in [failed, disk.check().unwrap_err()] {
        assert!(error.to_string().contains("--accept-data-loss"), "{error}");
    }
    drop(disk);
    let refusal = written.refusal();
    assert!(refusal.contains("does not match its checksum"), "{refusal}");
    let keys = written.salvaged_keys();
    assert!((94..100).contains(&keys.len()), "{keys:?}");
    assert!(keys.starts_with(&[0]) && keys.ends_with(&[99]));
}

#[test]
fn an_interrupted_salvage_still_goes_back_to_the_moment_before_the_damage() {
    let written = Written::new(20, 20, 1_000);
    flip_middle(&written.journal);
    mend_journals(written.path()).unwrap();
    assert_eq!(written.salvaged_keys(), Vec::from_iter(0..10));
}

#[test]
fn salvage_fails_on_a_read_error_that_is_no_damage() {
    let folder = tempfile::tempdir().unwrap();
    let disk = open(folder.path()).unwrap();
    let copy =
        |error| copy_until_damage([Err(fjall::Error::Storage(error))].into_iter(), ROWS, &disk);
    assert!(!copy(fjall::LsmError::InvalidTrailer).unwrap());
    copy(io::Error::other("too many open files").into()).unwrap_err();
}

#[test]
fn an_unreadable_mark_does_not_hide_damage() {
    let written = Written::new(20, 20, 1_000);
    fs::write(written.path().join(MARK_FILE), []).unwrap();
    assert!(!written.is_damaged_by(|bytes| bytes.truncate(5_000)));
    assert!(written.is_damaged_by(|bytes| bytes[5_000] ^= 1));
}

#[test]
fn a_damaged_list_of_tables_is_refused_and_the_tables_stay() {
    let written = Written::new(0, 20, 1_000);
    let table = written.flush();
    let keyspace = table.ancestors().nth(2).unwrap();
    // What crashes leave of a new keyspace and of a new list.
    fs::create_dir_all(written.path().join("keyspaces/9/tables")).unwrap();
    fs::write(keyspace.join("v99"), "half").unwrap();
    drop(open(written.path()).unwrap());

    let current = fs::read(keyspace.join("current")).unwrap();
    let number = u64::from_le_bytes(*current.first_chunk().unwrap());
    let list = keyspace.join(format!("v{number}"));
    let whole = fs::read(&list).unwrap();
    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        fs::write(&list, bytes).unwrap();
        assert!(written.refusal().contains("list of tables"), "byte {at}");
    }
    fs::write(&list, whole).unwrap();
    fs::remove_file(keyspace.join("current")).unwrap();
    assert!(written.refusal().contains("list of tables"));
    salvage(written.path(), &[ROWS], &FjallConfig::default()).unwrap_err();
    assert!(table.exists());
}

#[test]
fn an_older_journal_that_is_too_short_is_damage_until_it_is_salvaged() {
    let written = Written::new(0, 20, 1_000);
    let half = written.bytes.len() / 2;
    fs::write(written.path().join("1.jnl"), []).unwrap();
    assert!(written.is_damaged_by(Vec::clear));
    assert!(written.is_damaged_by(|bytes| bytes[half..].fill(0)));
    assert!(written.is_damaged_by(|bytes| bytes.truncate(half)));
    assert_eq!(written.salvaged_keys(), Vec::from_iter(0..10));
}

#[test]
fn an_older_journal_that_a_program_without_marks_has_cut_is_no_damage() {
    let written = Written::new(0, 20, 1_000);
    written.remove_mark();
    fs::write(written.path().join("1.jnl"), []).unwrap();
    for _ in 0..2 {
        assert_eq!(keys(&open(written.path()).unwrap()).len(), 20);
    }
}

#[test]
fn a_failed_write_at_the_end_of_an_older_journal_is_no_damage() {
    let written = Written::new(1, 2, 1_000);
    let second = written.bytes.len() / 2;
    let next = written.path().join("1.jnl");
    // The second batch gets a value that fills the journal, and ends in that value.
    let tear = |bytes: &mut Vec<u8>| {
        bytes[second + 30..][..4].copy_from_slice(&(FULL_BYTES as u32 + 9_000).to_le_bytes());
        bytes.extend_from_slice(&vec![1; FULL_BYTES as usize]);
    };
    fs::write(&next, &written.bytes[second..]).unwrap();
    assert!(written.is_damaged_by(tear), "no write follows a failed one");
    fs::write(&next, []).unwrap();
    prepare(written.path()).unwrap();
    for _ in 0..2 {
        assert_eq!(keys(&open(written.path()).unwrap()), [0]);
    }
}
