//! The data folder and its lock, which only one process can hold.
//!
//! Only the node's user may read what the node stores. The folder itself may belong to somebody else, as a volume of
//! Kubernetes does, or hold other files too, so each file and folder directly in it is private by itself.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use crate::OpenError;

pub(crate) const LOCK_FILE: &str = "LOCK";

/// Makes the creation and renaming of files in a folder durable.
pub(crate) fn sync_folder(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Creates or empties a file, which only its owner can read.
pub(crate) fn create_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let file = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    let _ = make_private(path); // An existing file may belong to another user.
    Ok(file)
}

/// Like [`fs::write`], for a file in the data folder.
pub fn write_private(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    create_private(path)?.write_all(content.as_ref())
}

/// Creates a folder with its missing parents, which only their owner can enter.
pub(crate) fn create_private_folder(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
}

/// Takes all rights to a file or folder from everybody but its owner. It need not exist.
pub(crate) fn make_private(path: &Path) -> io::Result<()> {
    let mode = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?.permissions().mode(),
    };
    if mode & 0o077 != 0 {
        fs::set_permissions(path, fs::Permissions::from_mode(mode & 0o7700))?;
    }
    Ok(())
}

/// Creates or replaces a file atomically: after a crash, it has either the old or the new content.
pub fn write_durably(path: &Path, content: &[u8]) -> io::Result<()> {
    let unfinished = path.with_extension("tmp");
    let mut file = create_private(&unfinished)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(unfinished, path)?;
    path.parent().map_or(Ok(()), sync_folder)
}

/// The content of a file; `None` if it does not exist.
pub(crate) fn read_if_present(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        content => content.map(Some),
    }
}

/// Removes a file, or a folder with all its content.
pub(crate) fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// The lock on a data folder. It is released when this is dropped or the process ends.
pub(crate) struct FolderLock {
    file: File,
}

impl Drop for FolderLock {
    fn drop(&mut self) {
        // Unlocks explicitly. Closing the file would not be enough: a child process that is being
        // started briefly holds a copy of the handle.
        let _ = self.file.unlock(); // the end of the process releases the lock anyway
    }
}

/// Creates the folder if it does not exist, and locks it.
pub(crate) fn lock(folder: &Path) -> Result<FolderLock, OpenError> {
    create_durably(folder)?;
    if fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_none()) {
        let _ = make_private(folder); // Only its owner can.
    }
    let path = folder.join(LOCK_FILE);
    let io_error = |error| OpenError::from_io(&path, error);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(io_error)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let pid = read_pid(&mut file);
            return Err(OpenError::Locked {
                path: folder.to_owned(),
                pid,
            });
        }
        Err(TryLockError::Error(error)) => return Err(io_error(error)),
    }
    file.set_len(0).map_err(io_error)?;
    write!(file, "{}", std::process::id()).map_err(io_error)?;
    Ok(FolderLock { file })
}

fn read_pid(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.take(16).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

fn create_durably(folder: &Path) -> Result<(), OpenError> {
    let mut missing: Vec<PathBuf> = Vec::new();
    let mut at = folder;
    while !at
        .try_exists()
        .map_err(|error| OpenError::from_io(at, error))?
    {
        missing.push(at.to_owned());
        match at.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => at = parent,
            _ => break,
        }
    }
    create_private_folder(folder).map_err(|error| OpenError::from_io(folder, error))?;
    for made in missing.iter().rev() {
        let parent = match made.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        sync_folder(parent).map_err(|error| OpenError::from_io(parent, error))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_folder_is_closed_to_other_users() {
        for (has_other_file, expected) in [(false, 0o700), (true, 0o755)] {
            let folder = tempfile::tempdir().unwrap();
            fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
            if has_other_file {
                fs::write(folder.path().join("notes"), "").unwrap();
            }
            drop(lock(folder.path()).unwrap());
            let mode = fs::metadata(folder.path()).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, expected);
        }
    }
}
