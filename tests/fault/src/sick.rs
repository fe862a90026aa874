//! A disk that a test makes slow or nearly full while a process uses it.

use std::{fs::File, io, os::unix::fs::FileExt as _, path::PathBuf};

use crate::shim::SICK;

/// How a [`SickDisk`] behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Like the real disk.
    Healthy,
    /// Each sync takes this many milliseconds longer.
    Slow(u64),
    /// No sync ends.
    Hanging,
    /// No sync and no write ends.
    Frozen,
    /// It reports 60 MiB of free space.
    NearlyFull,
}

/// The disk of processes that are started with its environment.
#[derive(Debug)]
pub struct SickDisk {
    state: File,
    environment: [(&'static str, String); 2],
}

impl SickDisk {
    /// Creates a healthy disk, with its state in a new file at `path`. Builds the preloaded library with `cc`.
    pub fn new(path: PathBuf) -> io::Result<Self> {
        let state = File::create(&path)?;
        let variables = [("LD_PRELOAD", SICK.build()?), ("SICK_DISK", path)];
        let environment = variables.map(|(name, path)| (name, path.display().to_string()));
        let disk = Self { state, environment };
        disk.set(Condition::Healthy)?;
        Ok(disk)
    }

    /// The environment variables that make a process use this disk.
    pub fn environment(&self) -> &[(&'static str, String)] {
        &self.environment
    }

    /// Changes the disk, also for a sync that is running.
    pub fn set(&self, condition: Condition) -> io::Result<()> {
        let fields = match condition {
            Condition::Healthy => [0, 0, 0],
            Condition::Slow(ms) => [ms, 0, 0],
            Condition::Hanging => [u64::MAX, 0, 0],
            Condition::Frozen => [u64::MAX, 0, 1],
            Condition::NearlyFull => [0, 60 << 20, 0],
        };
        (self.state).write_all_at(&fields.map(u64::to_ne_bytes).concat(), 0)
    }
}
