//! Tests of full disks.

use super::*;

#[test]
fn writes_stop_below_the_free_space_limit_and_resume_above_it() {
    let folder = tempfile::tempdir().unwrap();
    let free = Arc::new(AtomicU64::new(99));
    let seen = free.clone();
    let probe = Box::new(move || {
        Ok(Space {
            total: 1 << 40,
            free: seen.load(Ordering::Relaxed),
        })
    });
    let config = Config {
        free_space_floor: FreeSpaceFloor::Bytes(100),
        ..config(folder.path())
    };
    let store = Store::open_with_probe(config, &[ROWS], probe).unwrap();
    assert!(!store.admits_writes());
    store
        .write_unsynced(row(0))
        .expect("writes that free space are still accepted");

    free.store(100, Ordering::Relaxed);
    wait_until(|| store.admits_writes());
    free.store(99, Ordering::Relaxed);
    wait_until(|| {
        store.write(row(1), Box::new(|| ())).unwrap();
        !store.admits_writes()
    });
}

/// Disk usage of the files in a folder, in bytes.
fn taken(folder: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let Ok(entries) = fs::read_dir(folder) else {
        return 0;
    };
    let entry_bytes = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => taken(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0, // removed meanwhile
    };
    entries.flatten().map(entry_bytes).sum()
}

/// Bytes of files that were removed from a folder but are still open in this process.
fn held(folder: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let is_removed = |file: &fs::DirEntry| {
        let name = fs::read_link(file.path()).unwrap_or_default();
        name.starts_with(folder) && name.to_string_lossy().ends_with(" (deleted)")
    };
    let files = fs::read_dir("/proc/self/fd").unwrap().flatten();
    let sizes = files.filter(is_removed).filter_map(|file| {
        let metadata = fs::metadata(file.path()).ok()?;
        Some((metadata.ino(), metadata.blocks() * 512))
    });
    let of_each: std::collections::HashMap<_, _> = sizes.collect();
    of_each.values().sum()
}

#[test]
fn full_store_frees_the_space_of_removed_rows() {
    const DISK: u64 = 320 << 20;
    // Usable space above the standard limit, without the current journal, which has up to 64 MB.
    const ROWS_MAX: u64 = (320 - 128 - 64) << 20;
    const OTHER: Keyspace = Keyspace("other");
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_owned();
    let probe = Box::new(move || {
        Ok(Space {
            total: DISK,
            free: DISK.saturating_sub(taken(&path) + held(&path)),
        })
    });
    let config = Config {
        free_space_floor: FreeSpaceFloor::Standard,
        ..config(folder.path())
    };
    let store = Store::open_with_probe(config, &[ROWS, OTHER], probe).unwrap();
    // This keyspace is hardly ever flushed and therefore keeps all journals.
    let mut few = WriteBatch::new();
    few.put(OTHER, vec![1], vec![1]);
    store.write_unsynced(few).unwrap();

    let mut noise = 1_u64; // random, so that it cannot be compressed
    let mut rows = 0_u64;
    // The first stops end by themselves, because flushes remove journals. This continues after
    // them.
    let tables = folder.path().join("engine/keyspaces");
    let is_filled = || !store.admits_writes() && taken(&tables) >= ROWS_MAX;
    while !is_filled() {
        wait_until(|| store.admits_writes() || is_filled());
        let mut value = Vec::with_capacity(64 << 10);
        while value.len() < 64 << 10 {
            noise ^= noise << 13;
            noise ^= noise >> 7;
            noise ^= noise << 17;
            value.extend_from_slice(&noise.to_be_bytes());
        }
        let mut batch = WriteBatch::new();
        batch.put(ROWS, rows.to_be_bytes().to_vec(), value);
        let (tell, told) = mpsc::channel();
        store
            .write(batch, Box::new(move || tell.send(()).unwrap()))
            .unwrap();
        told.recv().unwrap();
        rows += 1;
        assert!(rows < 10_000, "the free-space limit was never reached");
    }
    for row in 0..rows {
        let mut batch = WriteBatch::new();
        batch.delete(ROWS, row.to_be_bytes().to_vec());
        store.write_unsynced(batch).unwrap();
    }
    wait_until(|| store.admits_writes());
    assert!(store.read().get(OTHER, &[1]).unwrap().is_some());
}

fn wait_until(is_so: impl Fn() -> bool) {
    let give_up = Instant::now() + Duration::from_secs(300);
    while !is_so() {
        assert!(Instant::now() < give_up, "timed out");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn standard_free_space_limit_is_a_share_with_bounds() {
    assert_eq!(FreeSpaceFloor::Standard.bytes(4 << 30), (4 << 30) / 20);
    assert_eq!(FreeSpaceFloor::Standard.bytes(1 << 30), 128 << 20);
    assert_eq!(FreeSpaceFloor::Standard.bytes(64 << 20), 32 << 20);
    assert_eq!(FreeSpaceFloor::Standard.bytes(1 << 40), 512 << 20);
}

#[test]
fn the_node_learns_that_no_space_can_be_freed() {
    let engine = Reluctant {
        inner: Box::new(crate::open_memory(&[ROWS])),
        sync: Mutex::new(mpsc::channel().1),
        compaction: Mutex::default(),
        can_reclaim: false,
    };
    let inner = Inner::new(Box::new(engine), 1 << 20, no_fatal());
    let probe = Box::new(|| Ok(Space { total: 1, free: 0 }));
    let floor = Some(FloorWatch::new(probe, FreeSpaceFloor::Bytes(1)));
    let node = bifrust_threads::Supervisor::for_node();
    let start = || Store::start(inner, Manifest::ephemeral(), None, Duration::ZERO, floor);
    let _store = node.run(start).unwrap();
    wait_until(|| {
        let jobs = node.failing_jobs(Instant::now() + Duration::from_secs(20));
        jobs.iter().any(|it| it.why.contains("no reclaim"))
    });
}

#[test]
fn a_stop_does_not_wait_for_a_long_compaction_but_the_next_start_does() {
    // Space is freed only below the floor. Above it, the compaction is one of the engine's regular ones.
    [0, 1].into_iter().for_each(stop_during_a_compaction);
}

fn stop_during_a_compaction(free: u64) {
    let folder = tempfile::tempdir().unwrap();
    let (end, compaction) = mpsc::channel();
    let engine = Reluctant {
        inner: Box::new(crate::open_memory(&[ROWS])),
        sync: Mutex::new(mpsc::channel().1),
        compaction: Mutex::new(Some(compaction)),
        can_reclaim: true,
    };
    let inner = Inner {
        _lock: Some(crate::folder::lock(folder.path()).unwrap()),
        ..Inner::new(Box::new(engine), 1 << 20, no_fatal())
    };
    let probe = Box::new(move || Ok(Space { total: 1, free }));
    let floor = Some(FloorWatch::new(probe, FreeSpaceFloor::Bytes(1)));
    drop(Store::start(inner, Manifest::ephemeral(), None, Duration::ZERO, floor).unwrap());
    end.send(()).expect("the compaction is still running");
    Store::open(config(folder.path()), &[ROWS]).unwrap();
}
