//! Restores a backup into a new data folder, which is valid only when all rows are durable.
//!
//! ```text
//! DIR/bifrust-restoring/{engine, manifest.json}   while rows are written
//! DIR/engine, then DIR/manifest.json              moved there when all rows are durable
//! ```
//!
//! While `bifrust-restoring` exists without `DIR/manifest.json`, the folder cannot be opened as a
//! store.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::mpsc,
};

use crate::{
    Config, FreshCluster, Keyspace, Manifest, OpenError, Store, WriteBatch,
    folder::{self, FolderLock, sync_folder},
    manifest::MANIFEST_FILE,
    store::ENGINE_FOLDER,
};

/// Name of the temporary folder. It must be unique, because it is deleted with all its content.
const RESTORING: &str = "bifrust-restoring";

/// Files that an empty folder may contain: the lock, and a folder that file systems create at their
/// root.
const ALLOWED: [&str; 2] = [folder::LOCK_FILE, "lost+found"];

/// A data folder that is being restored. Unless [`Restoring::finish`] is called, dropping this
/// empties the folder.
pub struct Restoring {
    store: Option<Store>,
    folder: PathBuf,
    /// The last field, so that the folder is unlocked after everything else was dropped.
    _lock: FolderLock,
}

impl Restoring {
    /// Starts to fill a folder, which must not exist or be empty except for `allowed`. It will
    /// belong to a new node with its own cluster.
    pub fn begin(
        config: Config,
        keyspaces: &[Keyspace],
        allowed: &[PathBuf],
    ) -> Result<Self, OpenError> {
        let folder = config.data_dir.clone();
        let lock = folder::lock(&folder)?;
        let io_error = |error| OpenError::from_io(&folder, error);
        clear(&folder).map_err(io_error)?;
        if let Some(found) = content(&folder, allowed).map_err(io_error)? {
            return Err(OpenError::NotEmpty {
                path: folder,
                found,
            });
        }
        let mut restoring = Self {
            store: None,
            folder,
            _lock: lock,
        };
        let config = Config {
            data_dir: restoring.folder.join(RESTORING),
            cluster: FreshCluster::Own,
            ..config
        };
        restoring.store = Some(Store::open(config, keyspaces)?);
        Ok(restoring)
    }

    /// The store for the rows.
    pub fn store(&self) -> &Store {
        self.store
            .as_ref()
            .expect("the store exists until `finish`")
    }

    /// Makes all rows durable and the folder valid.
    pub fn finish(mut self) -> Result<Manifest, OpenError> {
        let manifest = Manifest {
            format_version: self.store().format().number,
            ..self.store().manifest().clone()
        };
        let (tell, told) = mpsc::channel();
        let done = Box::new(move || {
            let _ = tell.send(()); // received below
        });
        let written = self.store().write(WriteBatch::new(), done);
        let is_durable = written.is_ok() && told.recv().is_ok();
        let moved = if is_durable {
            self.store = None; // closes the engine
            activate(&self.folder)
        } else {
            Err(io::Error::other(
                "the restored rows could not be made durable",
            ))
        };
        moved.map_err(|error| OpenError::from_io(&self.folder, error))?;
        Ok(manifest)
    }
}

impl Drop for Restoring {
    fn drop(&mut self) {
        self.store = None;
        // If this fails, the next restore or start of the node finds the remaining files.
        let _ = clear(&self.folder);
    }
}

/// Moves the engine and then the manifest to their final names.
fn activate(folder: &Path) -> io::Result<()> {
    let staged = folder.join(RESTORING);
    for name in [ENGINE_FOLDER, MANIFEST_FILE] {
        fs::rename(staged.join(name), folder.join(name))?;
        sync_folder(folder)?;
    }
    Ok(())
}

/// Refuses a folder in which a restore was interrupted.
pub(crate) fn check_finished(folder: &Path) -> Result<(), OpenError> {
    let io_error = |error| OpenError::from_io(folder, error);
    let staged = folder.join(RESTORING);
    if !staged.try_exists().map_err(io_error)? {
        return Ok(());
    }
    if !has_manifest(folder).map_err(io_error)? {
        return Err(OpenError::Damaged {
            what: "a restore into it has not ended".to_owned(),
            mend: format!(
                "run `bifrust restore` again, or empty {} to start without the backup",
                folder.display()
            ),
        });
    }
    clear(folder).map_err(io_error)
}

/// Removes the files of an interrupted restore.
fn clear(folder: &Path) -> io::Result<()> {
    let staged = folder.join(RESTORING);
    if !staged.try_exists()? {
        return Ok(());
    }
    let engine = folder.join(ENGINE_FOLDER);
    // An engine without a manifest was moved by an interrupted restore, since the folder was empty
    // before.
    if !has_manifest(folder)? && engine.try_exists()? {
        fs::remove_dir_all(engine)?;
    }
    fs::remove_dir_all(staged)
}

fn has_manifest(folder: &Path) -> io::Result<bool> {
    folder.join(MANIFEST_FILE).try_exists()
}

/// The name of a file that prevents a restore.
fn content(folder: &Path, allowed: &[PathBuf]) -> io::Result<Option<String>> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !ALLOWED.contains(&name.as_str()) && !allowed.contains(&entry.path()) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::StorageError;

    const ROWS: Keyspace = Keyspace("rows");

    fn begin(folder: &Path) -> Restoring {
        let restoring = Restoring::begin(Config::new(folder), &[ROWS], &[]).unwrap();
        let mut batch = WriteBatch::new();
        batch.put(ROWS, &b"key"[..], &b"value"[..]);
        restoring.store().write_unsynced(batch).unwrap();
        restoring
    }

    fn open(folder: &Path) -> Result<Store, OpenError> {
        Store::open(Config::new(folder), &[ROWS])
    }

    fn value(store: &Store) -> Result<Option<bytes::Bytes>, StorageError> {
        store.read().get(ROWS, b"key")
    }

    #[test]
    fn finished_restore_gives_the_folder_of_a_new_node() {
        let home = TempDir::new().unwrap();
        let folder = home.path().join("new/data");
        let manifest = begin(&folder).finish().unwrap();
        assert!(!folder.join(RESTORING).exists());
        let store = open(&folder).unwrap();
        assert_eq!(store.manifest().node_id, manifest.node_id);
        assert_eq!(store.manifest().cluster_id, manifest.cluster_id);
        assert_eq!(value(&store).unwrap().unwrap(), "value");
    }

    #[test]
    fn dropped_restore_leaves_an_empty_folder() {
        let folder = TempDir::new().unwrap();
        drop(begin(folder.path()));
        assert_eq!(content(folder.path(), &[]).unwrap(), None);
        let store = open(folder.path()).unwrap();
        assert_eq!(value(&store).unwrap(), None);
    }

    #[test]
    fn killed_restore_is_refused_and_can_be_repeated() {
        let folder = TempDir::new().unwrap();
        // Killed before each of the two moves.
        for moved in [&[][..], &[ENGINE_FOLDER]] {
            let killed = TempDir::new().unwrap();
            begin(killed.path()).finish().unwrap();
            fs::create_dir(folder.path().join(RESTORING)).unwrap();
            for name in [ENGINE_FOLDER, MANIFEST_FILE] {
                let place = if moved.contains(&name) {
                    folder.path().join(name)
                } else {
                    folder.path().join(RESTORING).join(name)
                };
                fs::rename(killed.path().join(name), place).unwrap();
            }
            let refused = open(folder.path()).err().unwrap().to_string();
            assert!(
                refused.contains("a restore into it has not ended"),
                "{refused}"
            );
            drop(begin(folder.path()));
            assert_eq!(content(folder.path(), &[]).unwrap(), None);
        }
    }

    #[test]
    fn restore_killed_after_the_last_move_is_valid() {
        let folder = TempDir::new().unwrap();
        begin(folder.path()).finish().unwrap();
        fs::create_dir(folder.path().join(RESTORING)).unwrap();
        assert!(value(&open(folder.path()).unwrap()).unwrap().is_some());
        assert!(!folder.path().join(RESTORING).exists());
    }

    #[test]
    fn folder_in_use_is_not_changed() {
        let folder = TempDir::new().unwrap();
        let again = || {
            Restoring::begin(Config::new(folder.path()), &[ROWS], &[])
                .err()
                .unwrap()
        };
        let store = open(folder.path()).unwrap();
        assert!(matches!(again(), OpenError::Locked { .. }));
        drop(store);
        assert!(matches!(again(), OpenError::NotEmpty { .. }));
        assert!(open(folder.path()).is_ok());
    }
}
