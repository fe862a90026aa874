//! Makes a backup from the data folder of a node that is not running.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use bifrust_kv::backup::{Source, Stopped};
use bifrust_kv::{Clock, Timekeeper};
use bifrust_providers::{UserFile, UserFileError};
use bifrust_storage::Store;

use crate::config::Config;
use crate::start::{keyspaces, storage_config};

/// A backup of a stopped node, ready to be read. The folder stays locked until this is dropped.
#[non_exhaustive]
pub struct FolderBackup {
    /// The bytes of the backup.
    pub source: Source,
    /// The services of which the folder lacks some ranges, or all: `registry`, `dist`, `retain` or `inbox`.
    pub incomplete: Vec<&'static str>,
    /// Whether the node shared its data with others, which may have later writes.
    pub is_shared: bool,
    /// The last field, so that the store is closed after the rows were read.
    _store: Store,
}

/// Why a data folder cannot be backed up.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FolderBackupError {
    /// No node has used the folder.
    #[error("{} is not a data folder: its manifest.json cannot be read: {cause}", path.display())]
    NoData {
        /// The folder.
        path: PathBuf,
        /// The operating system's error.
        cause: io::Error,
    },
    /// Opening the folder creates files, which the node could not use afterwards.
    #[error(
        "{} belongs to the user with id {owner}; run this command as that user, or the node could not open the \
         folder afterwards",
        path.display()
    )]
    OtherUser {
        /// The folder.
        path: PathBuf,
        /// The id of the user that the node ran as.
        owner: u32,
    },
    /// The folder cannot be opened.
    #[error(transparent)]
    Folder(#[from] bifrust_storage::OpenError),
    /// Its rows cannot be read.
    #[error(transparent)]
    Ranges(#[from] bifrust_kv::OpenError),
    /// The users file cannot be read.
    #[error(transparent)]
    Users(#[from] UserFileError),
}

/// Starts a backup of the configured data folder and users file. The node can be started again afterwards.
pub fn back_up_folder(config: &Config) -> Result<FolderBackup, FolderBackupError> {
    check_owner(&config.data)?;
    let store = Store::open(storage_config(config), &keyspaces())?;
    let users = UserFile::new(&config.auth.file).text()?;
    // The backup needs the node's time, from which sessions and messages expire.
    let clock = Clock::new();
    Timekeeper::start(&store, &clock, bifrust_inbox::last_attached)?.stop();
    let mut ranges = Stopped::new(&store);
    ranges.add(bifrust_registry::coprocessor)?;
    ranges.add(bifrust_dist::coprocessor)?;
    ranges.add(bifrust_retain::coprocessor)?;
    ranges.add(bifrust_inbox::coprocessor)?;
    Ok(FolderBackup {
        incomplete: ranges.incomplete().to_vec(),
        source: ranges.back_up(&clock, env!("CARGO_PKG_VERSION"), users)?,
        is_shared: store.manifest().is_replicated(),
        _store: store,
    })
}

/// Also refuses a folder without data, which opening would turn into that of a new node.
fn check_owner(folder: &Path) -> Result<(), FolderBackupError> {
    let path = folder.to_owned();
    match fs::metadata(folder.join("manifest.json")).map(|found| found.uid()) {
        Err(cause) => Err(FolderBackupError::NoData { path, cause }),
        Ok(owner) if owner == rustix::process::geteuid().as_raw() => Ok(()),
        Ok(owner) => Err(FolderBackupError::OtherUser { path, owner }),
    }
}
