//! Lets a store stop during a long compaction.
//!
//! The engine cannot cancel a compaction, but the process may end at any point of it. If the process lives on, the thread
//! finishes its work, closes the engine and unlocks the folder.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bifrust_threads::Thread;
use parking_lot::{Mutex, MutexGuard};

use crate::OpenError;
use crate::folder::{self, FolderLock};

/// Time that a stop waits for maintenance.
const STOP_WAIT: Duration = Duration::from_secs(3);

fn threads() -> MutexGuard<'static, Vec<Arc<Thread>>> {
    static THREADS: Mutex<Vec<Arc<Thread>>> = Mutex::new(Vec::new());
    let mut threads = THREADS.lock();
    threads.retain(|thread| !thread.is_finished());
    threads
}

/// Joins a maintenance thread if it ends soon.
pub(super) fn join_or_abandon(maintenance: Thread) {
    if !maintenance.finishes_within(STOP_WAIT) {
        tracing::info!("stopping without waiting for a compaction; no data is lost");
        threads().push(Arc::new(maintenance));
    }
}

/// Locks a data folder. Waits for abandoned threads if the folder is locked.
pub(super) fn lock_folder(path: &Path) -> Result<FolderLock, OpenError> {
    let running = threads().clone();
    match folder::lock(path) {
        Err(OpenError::Locked { .. }) if !running.is_empty() => {
            for thread in running {
                while !thread.finishes_within(STOP_WAIT) {}
            }
            folder::lock(path)
        }
        result => result,
    }
}
