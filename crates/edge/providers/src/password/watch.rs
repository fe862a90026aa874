//! Detects changes of the users file, and the end of old passwords.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bifrust_threads::Thread;

use super::Inner;
use crate::user_file::{UserFile, UserFileContent};

/// Interval between checks of the file, each of which is one `stat` call.
const INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of checks to wait for a file that keeps changing, which is 5 seconds.
const LOOKS_MAX: u32 = 20;

/// File attributes that change when the file is edited or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    modified: (i64, i64),
    changed: (i64, i64),
    bytes: u64,
    inode: u64,
}

pub(super) fn stamp(path: &Path) -> Option<Stamp> {
    let metadata = std::fs::metadata(path).ok()?;
    Some(Stamp {
        modified: (metadata.mtime(), metadata.mtime_nsec()),
        changed: (metadata.ctime(), metadata.ctime_nsec()),
        bytes: metadata.len(),
        inode: metadata.ino(),
    })
}

/// Decides when to read a changed file. Its writer may not have finished: the first half of a users
/// file can be valid, and all users in the second half would be disconnected.
#[derive(Debug)]
struct Changes {
    /// The file's attributes when it was last read.
    read: Option<Stamp>,
    /// The file's attributes at the last check.
    seen: Option<Stamp>,
    /// Number of checks since the file changed.
    looks: u32,
}

impl Changes {
    fn since(read: Option<Stamp>) -> Self {
        Self {
            read,
            seen: read,
            looks: 0,
        }
    }

    /// Whether to read the file, given its current attributes.
    fn is_due(&mut self, now: Option<Stamp>) -> bool {
        let before = std::mem::replace(&mut self.seen, now);
        // A file that was renamed into place is complete. `bifrust user` writes the file this way.
        let is_replaced = matches!((before, now), (Some(a), Some(b)) if a.inode != b.inode);
        let is_finished = now == before || is_replaced || self.looks >= LOOKS_MAX;
        if now != self.read && !is_finished {
            self.looks += 1;
            return false;
        }
        self.looks = 0;
        std::mem::replace(&mut self.read, now) != now
    }
}

/// Starts the thread that watches the file.
pub(super) fn start(inner: Arc<Inner>, read: Option<Stamp>) -> io::Result<Thread> {
    Thread::service("users-watch", move |stop| {
        let mut changes = Changes::since(read);
        while stop.sleep(INTERVAL) {
            inner
                .accounts
                .end_old_passwords(super::old_password::wall_ms() / 1000);
            if changes.is_due(stamp(inner.file.path())) {
                inner.reload();
            }
        }
    })
}

/// Logs a warning about the content of a valid file.
pub(super) fn warn(content: &UserFileContent) {
    if let Some(warning) = &content.warning {
        tracing::warn!("{warning}");
    }
}

impl Inner {
    /// Reads the file again. Keeps the current users if the file is invalid.
    pub(super) fn reload(&self) {
        let path = self.file.path().display();
        match self.file.load_for_node() {
            Ok(Some(content)) => {
                warn(&content);
                self.accounts.replace_file(&content.users);
                let users = content.users.len();
                let fingerprint = UserFile::fingerprint(&content.users);
                self.fingerprint.store(fingerprint, Ordering::Relaxed);
                self.reloading.succeed();
                tracing::info!(%path, users, "users reloaded");
            }
            Ok(None) => {
                (self.reloading).fail(format_args!("{path} is missing or empty"));
                tracing::error!(
                    %path,
                    "the users file is missing or empty; the users read last stay in force. Restore it, or write \
                     `user = []` into it to remove all users"
                );
            }
            Err(error) => {
                // The error may quote the file.
                (self.reloading).fail(format_args!("{path} is not valid; the log says why"));
                tracing::error!(%error, "the users file is not valid; the users read last stay in force");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(inode: u64, bytes: u64) -> Option<Stamp> {
        Some(Stamp {
            modified: (1, 0),
            changed: (1, 0),
            bytes,
            inode,
        })
    }

    fn reads(first: Option<Stamp>, looks: &[Option<Stamp>]) -> Vec<bool> {
        let mut changes = Changes::since(first);
        looks.iter().map(|now| changes.is_due(*now)).collect()
    }

    #[test]
    fn a_file_is_read_once_its_writer_has_finished() {
        let written = [file(1, 0), file(1, 5), file(1, 9), file(1, 9), file(1, 9)];
        assert_eq!(
            reads(file(1, 7), &written),
            [false, false, false, true, false]
        );
        let made_anew = [None, file(2, 5), file(2, 9), file(2, 9), file(2, 9)];
        assert_eq!(
            reads(file(1, 7), &made_anew),
            [false, false, false, true, false]
        );
        assert_eq!(reads(file(1, 7), &[None, None, None]), [false, true, false]);
    }

    #[test]
    fn files_that_replace_each_other_are_read_at_once() {
        let replaced = [file(2, 5), file(3, 6), file(3, 6)];
        assert_eq!(reads(file(1, 7), &replaced), [true, true, false]);
    }

    #[test]
    fn a_file_that_never_stops_changing_is_read_all_the_same() {
        let growing: Vec<_> = (1..=100).map(|bytes| file(1, bytes)).collect();
        let count = reads(None, &growing).into_iter().filter(|due| *due).count();
        assert_eq!(count, 4);
    }
}
