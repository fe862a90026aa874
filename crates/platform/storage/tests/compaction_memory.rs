//! Measures the memory that the engine needs to compact tables of large rows or long keys. The test has its own
//! process, whose memory is measured.

use std::fs;
use std::time::{Duration, Instant};

use bifrust_storage::{Engine, FjallConfig, Keyspace, Read, SyncMode, WriteBatch, open_fjall};

const BODIES: Keyspace = Keyspace("bodies");
const MIB: u64 = 1 << 20;
const ROWS: u64 = 16_384;
const ROW_BYTES: usize = 16 << 10;

const ROUTES: Keyspace = Keyspace("routes");
const KEYS: u64 = 40_000;
const KEY_BYTES: usize = 4_000;

/// Highest memory usage of this process so far, in bytes.
fn resident_max() -> u64 {
    let status = fs::read_to_string("/proc/self/status").expect("Linux provides this file");
    let line = status.lines().find(|line| line.starts_with("VmHWM:"));
    let kib = line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    let kib = kib.expect("the value is a number of KiB");
    kib * 1024
}

#[test]
fn compactions_of_large_rows_and_long_keys_need_little_memory() {
    // The peak never falls, so the case with the lower limit is first.
    let before = resident_max();
    write_large_rows(before);
    remove_long_keys(before);
}

fn write_large_rows(before: u64) {
    let folder = tempfile::tempdir().expect("the disk works");
    let config = FjallConfig {
        cache_bytes: 8 * MIB,
        memtable_bytes: 8 * MIB,
        memtables_bytes_max: 16 * MIB,
        messages: vec![BODIES],
        sync: SyncMode::NoneForTests,
        ..FjallConfig::default()
    };
    let engine =
        open_fjall(&folder.path().join("engine"), &[BODIES], config).expect("the disk works");
    for row in 0..ROWS {
        // Spread over all keys, so that all tables overlap.
        let key = row.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes();
        let mut batch = WriteBatch::new();
        batch.put(BODIES, key.to_vec(), vec![row as u8; ROW_BYTES]);
        engine.write(batch).expect("the disk works");
    }
    engine.check().expect("the disk works");
    let (grown, written) = (resident_max() - before, ROWS * ROW_BYTES as u64);
    assert!(
        grown < written / 2,
        "{} MiB of memory for {} MiB of rows",
        grown / MIB,
        written / MIB
    );
}

fn key(row: u64) -> Vec<u8> {
    // Spread over all keys, so that all tables overlap.
    let mut key = (row.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes()).to_vec();
    key.extend_from_slice(&[b'x'; KEY_BYTES]);
    key
}

/// As when many clients with long filters leave at once.
fn remove_long_keys(before: u64) {
    let folder = tempfile::tempdir().expect("the disk works");
    let config = FjallConfig {
        cache_bytes: 4 * MIB,
        memtable_bytes: 8 * MIB,
        memtables_bytes_max: 8 * MIB,
        scanned: vec![ROUTES],
        sync: SyncMode::NoneForTests,
        ..FjallConfig::default()
    };
    let engine =
        open_fjall(&folder.path().join("engine"), &[ROUTES], config).expect("the disk works");
    for row in 0..KEYS {
        let mut batch = WriteBatch::new();
        batch.put(ROUTES, key(row), "x");
        engine.write(batch).expect("the disk works");
    }
    for row in 0..KEYS / 4 {
        let mut batch = WriteBatch::new();
        batch.delete(ROUTES, key(row));
        engine.write(batch).expect("the disk works");
    }
    // The first compaction needs the most memory, because most rows still exist.
    let give_up = Instant::now() + Duration::from_secs(300);
    let mut now = Instant::now();
    while engine.removed(ROUTES) >= KEYS / 8 {
        assert!(Instant::now() < give_up);
        engine.tidy(u64::MAX, now).expect("the disk works");
        now += Duration::from_secs(1); // Shortens the pause between compactions.
        std::thread::sleep(Duration::from_millis(10));
    }
    let (grown, written) = (resident_max() - before, KEYS * KEY_BYTES as u64);
    assert!(
        grown < 2 * written,
        "{} MiB of memory for {} MiB of keys",
        grown / MIB,
        written / MIB
    );
}
