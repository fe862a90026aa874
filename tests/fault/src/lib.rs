//! A disk that loses unsynced data, for tests with real processes.
//!
//! kill -9 leaves the page cache intact, so killing a process proves little about durability. Here,
//! a library is preloaded into the process (`preload/lossy.c`), which keeps an undo journal of its
//! file calls beside the data folder. After the kill, [`discard`] removes every byte that no sync
//! of its file covers and every name that no sync of its folder covers. The process under test is
//! the real program, unchanged.
//!
//! ```no_run
//! # use std::process::Command;
//! # use bifrust_fault::{LossyDisk, Mode};
//! # fn main() -> anyhow::Result<()> {
//! let disk = LossyDisk::new("/tmp/run/data", "/tmp/run/undo")?;
//! let mut broker = Command::new("bifrust");
//! disk.attach(&mut broker);
//! let mut broker = broker.args(["start", "--dev", "--data", "/tmp/run/data"]).spawn()?;
//! // ... use it ...
//! broker.kill()?;
//! broker.wait()?;
//! let lost = disk.discard(7, Mode::All)?;
//! println!("{lost:?}");
//! # Ok(())
//! # }
//! ```
//!
//! [`WallClock`] gives a process a wall clock that jumps in the same way, and [`SickDisk`] a slow or full disk.
//!
//! The library sees only calls through libc symbols: those of Rust's std, and those of `rustix`,
//! because this workspace turns on its `use-libc` feature.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

mod discard;
mod journal;
mod shim;
mod sick;
mod wall;

pub mod numbered;

pub use discard::{Lost, Mode, discard};
pub use shim::build_shim;
pub use sick::{Condition, SickDisk};
pub use wall::WallClock;

/// A data folder whose unsynced changes can be removed.
#[derive(Debug)]
pub struct LossyDisk {
    data: PathBuf,
    journal: PathBuf,
    shim: PathBuf,
}

/// A kind of call that fails from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Writes and growth fail with "no space left on device".
    Write,
    /// fsync and fdatasync fail with an input/output error.
    Sync,
    /// fsync and fdatasync do not return.
    Hold,
}

impl LossyDisk {
    /// Watches the folder `data`; the undo journal goes to `journal`, which must be on the same
    /// file system and outside of `data`. Creates both if they are missing. Builds the preloaded
    /// library with `cc`.
    pub fn new(data: impl Into<PathBuf>, journal: impl Into<PathBuf>) -> io::Result<Self> {
        let (data, journal) = (data.into(), journal.into());
        fs::create_dir_all(&data)?;
        fs::create_dir_all(&journal)?;
        Ok(Self {
            data,
            journal,
            shim: build_shim()?,
        })
    }

    /// Makes the process that `command` will start use this disk.
    pub fn attach(&self, command: &mut Command) {
        command.envs(self.environment());
    }

    /// The variables that make a process use this disk.
    pub fn environment(&self) -> [(&'static str, &Path); 3] {
        [
            ("LD_PRELOAD", &self.shim),
            ("LOSSY_DIR", &self.data),
            ("LOSSY_JOURNAL", &self.journal),
        ]
    }

    /// Like `attach`, but the process is killed at its call number `calls` that changes or syncs
    /// something in the folder.
    pub fn attach_for(&self, command: &mut Command, calls: u64) {
        self.attach(command);
        command.env("LOSSY_CALLS", calls.to_string());
    }

    /// Removes what the ended process had not synced. The same seed removes the same changes.
    pub fn discard(&self, seed: u64, mode: Mode) -> io::Result<Lost> {
        discard(&self.data, &self.journal, seed, mode)
    }

    /// Makes calls of a kind fail in the running process and in later ones, until `heal`.
    pub fn fail(&self, failure: Failure) -> io::Result<()> {
        fs::write(self.failure_file(failure), b"")
    }

    /// Ends the failures.
    pub fn heal(&self) -> io::Result<()> {
        for failure in [Failure::Write, Failure::Sync, Failure::Hold] {
            match fs::remove_file(self.failure_file(failure)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn failure_file(&self, failure: Failure) -> PathBuf {
        self.journal.join(match failure {
            Failure::Write => "fail-write",
            Failure::Sync => "fail-sync",
            Failure::Hold => "hold-sync",
        })
    }

    /// The watched folder.
    pub fn data(&self) -> &Path {
        &self.data
    }
}
