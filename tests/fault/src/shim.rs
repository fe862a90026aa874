//! Builds the preloaded libraries.

use std::{
    env, fs,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    path::PathBuf,
    process::{self, Command},
    sync::atomic::{AtomicU64, Ordering},
};

/// The sources of a library: its name, its C file, and what that includes.
#[derive(Hash)]
pub(crate) struct Shim {
    name: &'static str,
    source: &'static str,
    headers: &'static [(&'static str, &'static str)],
}

/// The library of the disk that loses unsynced data.
pub(crate) const LOSSY: Shim = Shim {
    name: "lossy",
    source: include_str!("../preload/lossy.c"),
    headers: &[
        ("journal.h", include_str!("../preload/journal.h")),
        ("memory.h", include_str!("../preload/memory.h")),
    ],
};

/// The library of the wall clock that a test sets.
pub(crate) const WALL: Shim = Shim {
    name: "wall",
    source: include_str!("../preload/wall.c"),
    headers: &[],
};

/// The library of the disk that a test makes slow or nearly full.
pub(crate) const SICK: Shim = Shim {
    name: "sick",
    source: include_str!("../preload/sick.c"),
    headers: &[],
};

/// Builds the library of the disk that loses unsynced data.
pub fn build_shim() -> io::Result<PathBuf> {
    LOSSY.build()
}

impl Shim {
    /// Compiles the library with the system's C compiler, once per version of its source, and
    /// returns its path. May run in several processes at once.
    pub(crate) fn build(&self) -> io::Result<PathBuf> {
        static BUILDS: AtomicU64 = AtomicU64::new(0);
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        let (name, hash) = (self.name, hasher.finish());
        // Beside the program that asks: other users can write to the temporary folder, and it may forbid execution.
        let beside = env::current_exe()?;
        let built = beside.with_file_name(format!("bifrust-{name}-{hash:016x}.so"));
        if built.exists() {
            return Ok(built);
        }
        let build = BUILDS.fetch_add(1, Ordering::Relaxed);
        let folder = beside.with_file_name(format!("bifrust-{name}-{}-{build}", process::id()));
        fs::create_dir_all(&folder)?;
        fs::write(folder.join("source.c"), self.source)?;
        for (name, header) in self.headers {
            fs::write(folder.join(name), header)?;
        }
        let output = Command::new("cc")
            .current_dir(&folder)
            .args(["-std=gnu23", "-O2", "-Wall", "-Wextra"])
            .args(["-shared", "-fPIC", "-pthread"])
            .args(["-o", "built.so", "source.c"])
            .output()
            .map_err(|error| io::Error::new(error.kind(), format!("running cc: {error}")))?;
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("cc failed: {text}")));
        }
        // Renamed in one step, so that no process loads an incomplete library.
        fs::rename(folder.join("built.so"), &built)?;
        fs::remove_dir_all(&folder)?;
        Ok(built)
    }
}
