//! A file in the data folder that exists while the node runs. A process that is killed cannot log that, so the next start does.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

const FILE: &str = "running";

/// Dropping it removes the file.
pub(crate) struct RunMark(PathBuf);

impl RunMark {
    /// Warns if the last run has left its file. The caller must hold the lock of the folder.
    pub(crate) fn report_last_run(folder: &Path) {
        if folder.join(FILE).exists() {
            tracing::warn!(
                "the last run of this node did not stop in order: it was killed, or the machine failed; \
                 if the kernel's log or the container's status shows a lack of memory, give the node more memory"
            );
        }
    }

    /// `None` if the file cannot be created, which only costs the warning.
    pub(crate) fn create(folder: &Path) -> Option<Self> {
        let path = folder.join(FILE);
        File::create(&path).ok().map(|_| Self(path))
    }
}

impl Drop for RunMark {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            tracing::debug!(%error, "could not remove {}", self.0.display());
        }
    }
}
