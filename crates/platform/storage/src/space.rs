//! Free space on a disk.

use std::{
    io,
    path::{Path, PathBuf},
};

/// Size and free space of a file system in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) total: u64,
    pub(crate) free: u64,
}

/// Measures the free space. Tests replace it.
pub(crate) type SpaceProbe = Box<dyn Fn() -> io::Result<Space> + Send>;

/// Measures the file system that contains `path`.
pub(crate) fn probe(path: PathBuf) -> SpaceProbe {
    Box::new(move || measure(&path))
}

/// Measures the file system that contains `path` once.
pub(crate) fn measure(path: &Path) -> io::Result<Space> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(Space {
        total: stat.f_blocks.saturating_mul(stat.f_frsize),
        free: stat.f_bavail.saturating_mul(stat.f_frsize),
    })
}
