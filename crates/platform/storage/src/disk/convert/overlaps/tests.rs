use std::collections::BTreeMap;
use std::fs;
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

use fjall::KeyspaceCreateOptions;
use lsm_tree::compaction::MoveDown;

use super::*;
use crate::disk::{Disk, TABLE_BYTES};
use crate::{Config, Direction, Engine as _, FjallConfig, Keyspace, Read, Store, WriteBatch};

const ROWS: Keyspace = Keyspace("test.rows");

/// The rows that [`write_overlap`] leaves.
const KEPT: [u8; 4] = [1, 5, 6, 8];

fn open_engine(folder: &Path) -> (Database, fjall::Keyspace) {
    let db = Database::builder(folder).open().unwrap();
    let rows = db.keyspace(ROWS.0, KeyspaceCreateOptions::default).unwrap();
    (db, rows)
}

/// Gives `level` two runs, and deletes a row of each with tombstones in the level `deleted_in`.
fn write_overlap(folder: &Path, level: u8, deleted_in: u8) {
    let (_db, rows) = open_engine(folder);
    // The engine's threads do not learn of these flushes.
    let flush_into = |level| {
        rows.tree.flush_active_memtable(0).unwrap();
        rows.tree.compact(Arc::new(MoveDown(0, level)), 0).unwrap();
    };
    for run in [[4, 5, 6], [1, 8, 9]] {
        (run.into_iter()).for_each(|row: u8| rows.insert(vec![row], "value").unwrap());
        flush_into(level);
    }
    ([4, 9].into_iter()).for_each(|row: u8| rows.remove(vec![row]).unwrap());
    flush_into(deleted_in);
    assert!(has_overlap(&rows));
}

/// The rows that a scan finds, after a check that reads of single rows find the same.
fn rows_of(read: &dyn Read) -> Vec<u8> {
    let all = read.range(ROWS, Bound::Unbounded, Bound::Unbounded, Direction::Forward);
    let scanned: Vec<_> = all.map(|row| row.unwrap().0[0]).collect();
    let found = (0..10).filter(|row| read.get(ROWS, &[*row]).unwrap().is_some());
    assert_eq!(found.collect::<Vec<_>>(), scanned);
    scanned
}

fn open_repaired(folder: &Path) -> Disk {
    let disk = Disk::open(folder, &[ROWS], &FjallConfig::default()).unwrap();
    assert!(!has_overlap(&disk.tables.all[0].rows));
    disk
}

/// The table files of the keyspace, by their paths below the engine's folder.
fn table_files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let tables = Path::new("keyspaces/1/tables");
    let names = fs::read_dir(folder.join(tables)).unwrap();
    let paths = names.map(|entry| tables.join(entry.unwrap().file_name()));
    (paths.map(|path| (path.clone(), fs::read(folder.join(path)).unwrap()))).collect()
}

#[test]
fn an_overlap_is_repaired_once_and_no_deleted_row_returns() {
    // In the last case, the tombstones have already passed their rows.
    for (level, deleted_in) in [(6, 5), (3, 1), (4, 5)] {
        let folder = tempfile::tempdir().unwrap();
        write_overlap(folder.path(), level, deleted_in);
        assert_eq!(rows_of(&open_repaired(folder.path())), KEPT);
        let repaired = table_files(folder.path());
        assert_eq!(repaired.len(), 1, "the old tables are deleted");

        let disk = open_repaired(folder.path());
        assert_eq!(table_files(folder.path()), repaired);
        // These flushes are merged into the last level, which drops their tombstones.
        for _ in 0..20 {
            let mut batch = WriteBatch::new();
            (KEPT[1..3].iter()).for_each(|row| batch.delete(ROWS, vec![*row]));
            batch.put(ROWS, vec![1], "value");
            disk.write(batch).unwrap();
            while !disk.tables.all[0].flush().unwrap() {}
        }
        disk.check().unwrap();
        assert_eq!(rows_of(&disk), [1, 8]);
    }
}

#[test]
fn a_folder_of_any_format_is_repaired_and_keeps_its_format() {
    for (version, is_replicated) in [(3, false), (6, true), (7, true), (7, false)] {
        let folder = tempfile::tempdir().unwrap();
        let open = || Store::open(Config::new(folder.path()), &[ROWS]).unwrap();
        let store = open();
        store.raise_version(version).unwrap();
        if is_replicated {
            store.share().unwrap();
        }
        let format = store.format();
        drop(store);
        let engine = folder.path().join("engine");
        fs::remove_dir_all(&engine).unwrap();
        write_overlap(&engine, 6, 5);

        let store = open();
        assert_eq!(rows_of(store.read()), KEPT);
        assert_eq!(store.format(), format);
        drop(store);
        assert!(!has_overlap(&open_engine(&engine).1));
    }
}

#[test]
fn a_crash_during_the_repair_loses_no_row_and_returns_none() {
    let [early, late] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    write_overlap(early.path(), 4, 5);
    write_overlap(late.path(), 4, 5);
    let old = table_files(late.path());
    drop(open_repaired(late.path()));
    // One crash leaves half of the new table, the other one leaves the old tables beside the new list.
    for (path, bytes) in table_files(late.path()) {
        assert!(!old.contains_key(&path));
        fs::write(early.path().join(path), &bytes[..bytes.len() / 2]).unwrap();
    }
    for (path, bytes) in old {
        fs::write(late.path().join(path), bytes).unwrap();
    }
    for folder in [early, late] {
        assert_eq!(rows_of(&open_repaired(folder.path())), KEPT);
        assert_eq!(table_files(folder.path()).len(), 1);
    }
}

#[test]
fn a_repair_without_room_names_the_missing_space_and_changes_no_table() {
    let folder = tempfile::tempdir().unwrap();
    write_overlap(folder.path(), 6, 5);
    let before = table_files(folder.path());
    let (db, rows) = open_engine(folder.path());
    let repair = |free| repair_overlaps(folder.path(), &db, &rows, TABLE_BYTES, || free);
    let error = repair(rows.disk_space() - 1).unwrap_err();
    // A node of a cluster would set a damaged folder aside.
    assert!(matches!(error, OpenError::Io { .. }), "{error}");
    assert!(error.to_string().contains("needs 1 MiB more"), "{error}");
    assert_eq!(table_files(folder.path()), before);

    repair(rows.disk_space()).unwrap();
    assert!(!has_overlap(&rows));
    repair(0).unwrap();
}

#[test]
fn a_damaged_table_ends_the_repair_as_damage() {
    let folder = tempfile::tempdir().unwrap();
    write_overlap(folder.path(), 6, 5);
    let (path, mut bytes) = table_files(folder.path()).pop_first().unwrap();
    // A table begins with a block of rows, which the engine does not read while it opens.
    bytes[40] ^= 1;
    fs::write(folder.path().join(path), bytes).unwrap();
    let opened = Disk::open(folder.path(), &[ROWS], &FjallConfig::default());
    assert!(matches!(opened, Err(OpenError::Damaged { .. })));
}
