//! Finds damaged tables, and damaged lists of tables.
//!
//! Reading all tables would make each start slow. So the engine runs until a read or a compaction
//! meets a wrong checksum. Then it leaves a file that makes the next start check all tables, and
//! fails.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use fjall::{AbstractTree as _, LsmError, UserKey};
use xxhash_rust::xxh3::Xxh3;

use super::{OpenedTables, engine_error, numbered::Numbered};
use crate::{
    OpenError, StorageError, damage,
    folder::{read_if_present, sync_folder},
};

/// While this file exists in the engine's folder, each start checks all tables.
pub(super) const REQUEST_FILE: &str = "check-tables";

/// Watches the errors of an open engine for signs of damage.
pub(super) struct Suspicion {
    folder: PathBuf,
    /// The first error that showed damage or ended a compaction.
    damage: OnceLock<String>,
}

impl Suspicion {
    /// For the engine in `folder`.
    pub(super) fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            damage: OnceLock::new(),
        }
    }

    /// Handles an error of the engine, and converts it.
    pub(super) fn note(&self, error: fjall::Error) -> StorageError {
        if is_damage(&error) {
            self.damage.get_or_init(|| {
                self.raise();
                advice(&error)
            });
        } else if matches!(error, fjall::Error::Poisoned) {
            self.raise(); // the engine does not tell why its compaction failed
        }
        engine_error(error)
    }

    /// Handles an error after which the engine cannot continue.
    pub(super) fn fail(&self, error: fjall::Error) {
        let error = self.note(error);
        self.raise();
        self.damage.get_or_init(|| error.to_string());
    }

    /// Makes the next start check all tables.
    pub(super) fn raise(&self) {
        if let Err(error) = request_check(&self.folder) {
            tracing::warn!(%error, "could not note that the next start must check the tables");
        }
    }

    /// Fails if a read has met damage, or a compaction has failed.
    pub(super) fn check(&self) -> Result<(), StorageError> {
        match self.damage.get() {
            Some(advice) => Err(StorageError::Engine(advice.clone())),
            None => Ok(()),
        }
    }
}

/// Whether an error means that a table is not as it was written.
pub(super) fn is_damage(error: &fjall::Error) -> bool {
    match error {
        fjall::Error::Storage(LsmError::Io(error)) => error.kind() == io::ErrorKind::UnexpectedEof,
        fjall::Error::Storage(_) => true,
        _ => false,
    }
}

/// The error for a read that has met damage.
pub(super) fn error(cause: &fjall::Error) -> StorageError {
    StorageError::Engine(advice(cause))
}

fn advice(cause: &fjall::Error) -> String {
    format!(
        "a table in the data folder is damaged ({cause:?}); start the node again: a node of a cluster then copies its \
         data from the others; on any other node, {}",
        damage::WAYS_OUT
    )
}

/// Makes the next start of the engine in `folder` check all tables.
pub(crate) fn request_check(folder: &Path) -> io::Result<()> {
    File::create(folder.join(REQUEST_FILE))?;
    sync_folder(folder)
}

/// Checks all tables if that was requested. The request stays until they are found whole.
pub(super) fn check_if_requested(folder: &Path, keyspaces: &OpenedTables) -> Result<(), OpenError> {
    let io_error = |error| OpenError::from_io(folder, error);
    let request = folder.join(REQUEST_FILE);
    if !request.try_exists().map_err(io_error)? {
        return Ok(());
    }
    tracing::info!("checking all tables in the data folder");
    for (_, rows) in keyspaces {
        if let Some(table) = damaged_tables(rows).map_err(io_error)?.first() {
            let path = table.path.display();
            return Err(damage::error(format!(
                "the table {path} does not match its checksum"
            )));
        }
    }
    fs::remove_file(request).map_err(io_error)
}

/// Checks the list of tables of each keyspace. Call it before the engine opens: the engine does not
/// check a list, and deletes the tables that are not in it.
pub(super) fn check_table_lists(folder: &Path) -> Result<(), OpenError> {
    let io_error = |error| OpenError::from_io(folder, error);
    let keyspaces = match fs::read_dir(folder.join("keyspaces")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        keyspaces => keyspaces.map_err(io_error)?,
    };
    for keyspace in keyspaces {
        let keyspace = keyspace.map_err(io_error)?.path();
        if keyspace.is_dir() && is_list_damaged(&keyspace).map_err(io_error)? {
            return Err(damage::error(format!(
                "the list of tables in {} is missing or does not match its checksum",
                keyspace.display()
            )));
        }
    }
    Ok(())
}

/// The number and the xxh3 of the list of tables that a start would read. The file `current` has both.
pub(super) fn current_list(keyspace: &Path) -> io::Result<Option<(u64, u128)>> {
    let current = read_if_present(&keyspace.join("current"))?.unwrap_or_default();
    Ok(current.split_first_chunk().and_then(|(number, rest)| {
        let checksum = u128::from_le_bytes(*rest.first_chunk()?);
        Some((u64::from_le_bytes(*number), checksum))
    }))
}

/// The engine syncs a new list before it replaces the file `current` atomically, so no crash makes them differ.
fn is_list_damaged(keyspace: &Path) -> io::Result<bool> {
    let tables = match Numbered::tables(keyspace).numbers() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        tables => tables?,
    };
    if tables.is_empty() {
        return Ok(false); // a crash may have interrupted the creation of the keyspace
    }
    let Some((number, expected)) = current_list(keyspace)? else {
        return Ok(true);
    };
    match checksum(&keyspace.join(format!("v{number}"))) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        found => Ok(found? != expected),
    }
}

/// A table that does not match its checksum.
pub(super) struct DamagedTable {
    pub(super) path: PathBuf,
    pub(super) last_key: UserKey,
}

/// Reads all tables of a keyspace.
pub(super) fn damaged_tables(rows: &fjall::Keyspace) -> io::Result<Vec<DamagedTable>> {
    // Tables of this version stay on disk while it is held, also if a compaction replaces them.
    let version = rows.tree.current_version();
    let mut damaged = Vec::new();
    for table in version.iter_tables() {
        if checksum(&table.path)? != table.checksum().into_u128() {
            damaged.push(DamagedTable {
                path: table.path.to_path_buf(),
                last_key: table.metadata.key_range.max().clone(),
            });
        }
    }
    Ok(damaged)
}

fn checksum(path: &Path) -> io::Result<u128> {
    let mut file = File::open(path)?;
    let (mut checksum, mut piece) = (Xxh3::new(), vec![0; 64 << 10]);
    loop {
        match file.read(&mut piece)? {
            0 => return Ok(checksum.digest128()),
            len => checksum.update(&piece[..len]),
        }
    }
}
