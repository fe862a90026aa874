//! Errors, grouped by what the caller can do.

use std::{io, path::PathBuf};

/// Why a read or write failed. If a limit was exceeded, nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The key is empty.
    #[error("the key is empty")]
    KeyEmpty,
    /// The key is too long.
    #[error("the key has {len} bytes, the engine takes at most {max}", max = crate::KEY_BYTES_MAX)]
    KeyTooLong {
        /// Length of the key.
        len: usize,
    },
    /// The value is too large.
    #[error("the value has {len} bytes, the engine takes at most {max}", max = crate::VALUE_BYTES_MAX)]
    ValueTooLarge {
        /// Length of the value.
        len: usize,
    },
    /// The keyspace was not specified when the store was opened.
    #[error("keyspace {0:?} was not opened")]
    UnknownKeyspace(&'static str),
    /// The disk or the engine failed. A write may or may not have been applied.
    #[error("the storage engine failed: {0}")]
    Engine(String),
    /// The store has failed earlier and refuses all writes.
    #[error("the store has failed and takes no more writes")]
    Failed,
    /// The store was shut down.
    #[error("the store is shut down")]
    Closed,
}

impl StorageError {
    /// Whether a batch was refused because of its content, so that nothing was written.
    pub fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::KeyEmpty
                | Self::KeyTooLong { .. }
                | Self::ValueTooLarge { .. }
                | Self::UnknownKeyspace(_)
        )
    }
}

/// Why a data folder could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process uses the folder.
    #[error(
        "data folder {path} is in use by another process{pid}; stop it or choose another folder",
        path = path.display(),
        pid = pid.map(|pid| format!(" (pid {pid})")).unwrap_or_default()
    )]
    Locked {
        /// The folder.
        path: PathBuf,
        /// The id of that process, if known.
        pid: Option<u32>,
    },
    /// A newer version of the program wrote the folder.
    #[error(
        "data folder has format version {found}, this program knows versions up to {supported}; \
         start it with the newer program that wrote it"
    )]
    NewerFormat {
        /// Format version of the folder.
        found: u64,
        /// Highest format version that this program supports.
        supported: u64,
    },
    /// The content of the folder is invalid.
    #[error("data folder is damaged: {what}; {mend}")]
    Damaged {
        /// What is wrong.
        what: String,
        /// What an operator can do.
        mend: String,
    },
    /// A backup can only be restored into an empty folder.
    #[error(
        "folder {path} is not empty, it has {found:?}; restore into an empty or a new folder",
        path = path.display()
    )]
    NotEmpty {
        /// The folder.
        path: PathBuf,
        /// A file in it.
        found: String,
    },
    /// This user may not write to the folder.
    #[error(
        "data folder: {path} cannot be written to: {source}; let the user that runs this program write to it, or choose \
         another folder; that user has the id {user}", path = path.display(), user = rustix::process::geteuid().as_raw()
    )]
    ReadOnly {
        /// The file or folder.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Any other error of the operating system.
    #[error("data folder: {path}: {source}", path = path.display())]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

impl OpenError {
    /// Separates missing write permission from other errors.
    pub(crate) fn from_io(path: impl Into<PathBuf>, source: io::Error) -> Self {
        let path = path.into();
        match source.kind() {
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
                Self::ReadOnly { path, source }
            }
            _ => Self::Io { path, source },
        }
    }
}
