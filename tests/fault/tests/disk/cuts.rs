//! Both engines lose unsynced data at random points; each start continues from what is left.
//!
//! `BIFRUST_CUTS` sets the number of cuts, `BIFRUST_CUTS_SEED` the random seed.

#![allow(clippy::unwrap_used)] // The clippy setting for tests does not reach their own functions.

use std::{
    env, fs,
    ops::Bound,
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::Command,
    sync::{Arc, mpsc},
    thread,
};

use anyhow::{Context as _, ensure};
use bifrust_fault::{LossyDisk, Mode, numbered};
use bifrust_storage::{
    Config, Direction, Engine, Journaled, Keyspace, Read, Rows, StorageError, Store, SyncMode,
    WriteBatch,
};
use bytes::Bytes;

const SIGKILL: i32 = 9;

fn setting(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().unwrap())
}

fn random() -> fastrand::Rng {
    fastrand::Rng::with_seed(setting("BIFRUST_CUTS_SEED", 20_261_217))
}

/// A random number from 1, small ones as likely as large ones: opening a store takes some dozens of
/// calls.
fn some(random: &mut fastrand::Rng) -> u64 {
    let most = 1 << random.u32(4..=12);
    random.u64(1..=most)
}

/// Results of all cuts.
#[derive(Debug, Default)]
struct Seen {
    /// Number of the last batch that was acknowledged.
    acknowledged: Option<u64>,
    /// Number of cuts before the store was open.
    while_opening: u64,
    /// Number of changes that were lost.
    lost: usize,
    /// Minimum number of tables that were written.
    tables: u64,
}

fn cut_files(cuts: u64, sync: &str) -> anyhow::Result<Seen> {
    let folder = tempfile::tempdir()?;
    let disk = LossyDisk::new(folder.path().join("data"), folder.path().join("undo"))?;
    let mut random = random();
    let mut seen = Seen::default();
    for cut in 0..cuts {
        let mut writer = Command::new(env!("CARGO_BIN_EXE_writer"));
        disk.attach_for(&mut writer, some(&mut random));
        let ended = writer.arg(disk.data()).arg(sync).output()?;
        let why = String::from_utf8_lossy(&ended.stderr);
        ensure!(
            ended.status.signal() == Some(SIGKILL),
            "cut {cut}: the writer ended by itself: {why}"
        );
        let told = String::from_utf8(ended.stdout)?;
        // The first number is the last one that the store held at its start.
        let mut told = told.lines().map(str::parse);
        match told.next().transpose()? {
            Some(found) => {
                ensure!(
                    Some(found) >= seen.acknowledged,
                    "cut {cut}: {:?} was acknowledged, {found} is left",
                    seen.acknowledged
                );
                seen.acknowledged = Some(told.next_back().transpose()?.unwrap_or(found));
            }
            None => seen.while_opening += 1,
        }
        // Sometimes only the process dies: the next one finds data that no sync covers yet.
        if random.u8(..8) > 0 {
            seen.lost += disk.discard(random.u64(..), Mode::All)?.changes;
        }
    }
    disk.discard(0, Mode::All)?;
    let store = Store::open(Config::new(disk.data()), &numbered::KEYSPACES)?;
    let last = numbered::check(store.read())?;
    ensure!(
        last >= seen.acknowledged,
        "{:?} was acknowledged, {last:?} is left",
        seen.acknowledged
    );
    seen.tables = tables(disk.data())?;
    Ok(seen)
}

/// Number of tables that the engine has written, including those that a compaction has replaced.
fn tables(data: &Path) -> anyhow::Result<u64> {
    let mut last = 0;
    for keyspace in fs::read_dir(data.join("engine/keyspaces"))? {
        for table in fs::read_dir(keyspace?.path().join("tables"))? {
            let number = table?.file_name().to_string_lossy().parse();
            last = number.unwrap_or(0).max(last);
        }
    }
    Ok(last)
}

#[test]
fn files_cut_back_to_the_last_sync_hold_a_prefix_with_all_that_was_acknowledged() {
    let seen = cut_files(setting("BIFRUST_CUTS", 40), "fsync").unwrap();
    println!("{seen:?}");
    assert!(seen.acknowledged > Some(500) && seen.while_opening > 0 && seen.lost > 0);
    assert!(seen.tables > 10, "the engine wrote hardly any table");
}

#[test]
fn cuts_of_files_find_a_store_that_does_not_sync() {
    let error = cut_files(40, "none").unwrap_err();
    assert!(error.to_string().contains("was acknowledged"), "{error}");
}

/// The engine in memory, shared with the test that cuts it; its syncs take a moment.
struct Modelled(Arc<Journaled>, SyncMode);

impl Read for Modelled {
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.0.get(ks, key)
    }

    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Rows<'a> {
        self.0.range(ks, start, end, direction)
    }
}

impl Engine for Modelled {
    fn write(&self, batch: WriteBatch) -> Result<(), StorageError> {
        self.0.write(batch)
    }

    fn sync(&self) -> Result<(), StorageError> {
        let begun = self.0.written();
        // Data written during the sync is not covered by it.
        (0..100).for_each(|_| thread::yield_now());
        match self.1 {
            SyncMode::Fsync => self.0.synced(begun),
            SyncMode::NoneForTests => Ok(()),
        }
    }

    fn snapshot(&self) -> Box<dyn Read> {
        self.0.snapshot()
    }

    fn check(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn disk_bytes(&self) -> u64 {
        0
    }
}

fn cut_memory(cuts: u64, sync: SyncMode) -> anyhow::Result<Seen> {
    let mut random = random();
    let mut seen = Seen::default();
    let mut engine = Journaled::new(&numbered::KEYSPACES);
    for cut in 0..cuts {
        let found = numbered::check(&engine).with_context(|| format!("cut {cut}"))?;
        ensure!(
            found >= seen.acknowledged,
            "cut {cut}: {:?} was acknowledged, {found:?} is left",
            seen.acknowledged
        );
        let shared = Arc::new(engine);
        let store = Store::over(Modelled(shared.clone(), sync));
        let next = found.map_or(0, |found| found + 1);
        let (tell, told) = mpsc::channel();
        let end = next + some(&mut random) / 4;
        let wanted = random.u64(next..=end);
        seen.acknowledged = found;
        for n in next..end {
            if n % 4 == 3 {
                store.write_unsynced(numbered::batch(n))?;
                continue;
            }
            let tell = tell.clone();
            let done = move || tell.send(n).unwrap_or_default();
            store.write(numbered::batch(n), Box::new(done))?;
            if n == wanted {
                seen.acknowledged = told.iter().find(|told| *told == n);
            }
        }
        // Read before the cut: later acknowledgements may be lost.
        seen.acknowledged = told.try_iter().last().or(seen.acknowledged);
        let unsynced = shared.unsynced();
        engine = shared.crash(if random.bool() {
            random.usize(0..=unsynced)
        } else {
            0
        })?;
        seen.lost += unsynced;
    }
    numbered::check(&engine)?;
    Ok(seen)
}

#[test]
fn memory_cut_back_to_the_last_sync_holds_a_prefix_with_all_that_was_acknowledged() {
    let seen = cut_memory(setting("BIFRUST_CUTS", 40), SyncMode::Fsync).unwrap();
    println!("{seen:?}");
    assert!(seen.acknowledged > Some(500) && seen.lost > 0);
}

#[test]
fn cuts_of_memory_find_a_store_that_does_not_sync() {
    let error = cut_memory(40, SyncMode::NoneForTests).unwrap_err();
    assert!(error.to_string().contains("was acknowledged"), "{error}");
}
