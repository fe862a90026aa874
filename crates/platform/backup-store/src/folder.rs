//! Backups as files.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::names::Entry;
use crate::store::Upload;

/// The ending of a file that is being written.
const PARTIAL: &str = ".partial";

/// The folder is never created, because a missing one may be a share that is not mounted.
pub(crate) fn list(folder: &Path) -> Result<Vec<Entry>, Error> {
    let failed =
        |error| Error::from(error).during(format_args!("list the folder {}", folder.display()));
    let mut entries = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        // Another node may delete a file at any moment.
        if let (Ok(name), Ok(file)) = (entry.file_name().into_string(), fs::metadata(entry.path()))
            && file.is_file()
            && !name.ends_with(PARTIAL)
        {
            let (bytes, modified_at) = (file.len(), file.mtime().try_into().unwrap_or(0));
            entries.push(Entry {
                name,
                bytes,
                modified_at,
            });
        }
    }
    Ok(entries)
}

/// Writes and syncs enough bytes to find a full disk, and deletes them.
pub(crate) fn try_write(path: &Path) -> Result<(), Error> {
    let mut trial = PartialFile::create(path)?;
    let written = trial
        .write_all(&vec![0; 1 << 20])
        .and_then(|()| trial.file.sync_all());
    written.map_err(|error| Error::from(error).during(format_args!("write {}", path.display())))
}

pub(crate) fn partial(path: &Path) -> PathBuf {
    let mut path = path.as_os_str().to_owned();
    path.push(PARTIAL);
    path.into()
}

/// A file that gets its name only when it is complete. Until then, an older file of that name stays intact.
pub struct PartialFile {
    file: File,
    path: PathBuf,
    is_whole: bool,
}

impl PartialFile {
    /// Begins the file that will be at `path`.
    pub fn create(path: &Path) -> Result<Self, Error> {
        let unfinished = partial(path);
        let file = claim(&unfinished).map_err(|error| {
            Error::from(error).during(format_args!("write {}", unfinished.display()))
        })?;
        let (path, is_whole) = (path.to_owned(), false);
        Ok(Self {
            file,
            path,
            is_whole,
        })
    }
}

/// Creates an empty file that only this process uses while it is open. Reuses the file that a
/// killed process left behind.
fn claim(path: &Path) -> io::Result<File> {
    let mut is_new = false;
    loop {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).mode(0o600);
        let file = match options.create_new(is_new).open(path) {
            Err(error) if is_new && error.kind() == io::ErrorKind::AlreadyExists => {
                is_new = false;
                continue;
            }
            opened => opened?,
        };
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => {
                return Err(io::Error::other(
                    "another process is writing a backup to this file",
                ));
            }
            locked => locked?,
        }
        let own = file.metadata()?;
        // The file may have been renamed to its final name meanwhile, or created by another user
        // with access for others.
        let is_it = fs::metadata(path).is_ok_and(|found| found.ino() == own.ino());
        // A newly created file is ours even if the file system gives all files the same mode.
        if is_it && (is_new || own.mode() & 0o077 == 0) {
            file.set_len(0)?;
            return Ok(file);
        }
        if is_it {
            fs::remove_file(path)?;
            is_new = true;
        }
    }
}

impl Write for PartialFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Upload for PartialFile {
    fn finish(mut self: Box<Self>) -> Result<(), Error> {
        self.file.sync_all()?;
        fs::rename(partial(&self.path), &self.path)?;
        self.is_whole = true;
        let folder = self.path.parent().filter(|it| !it.as_os_str().is_empty());
        Ok(File::open(folder.unwrap_or_else(|| Path::new(".")))?.sync_all()?)
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.is_whole {
            let _ = fs::remove_file(partial(&self.path)); // If this fails, the next backup reuses the file.
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_its_name_once_it_is_whole() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("b");
        fs::write(&path, "old").unwrap();
        let mut target = PartialFile::create(&path).unwrap();
        target.write_all(b"half").unwrap();
        assert_eq!(list(folder.path()).unwrap().len(), 1);
        drop(target);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        let mut target = PartialFile::create(&path).unwrap();
        target.write_all(b"whole").unwrap();
        Box::new(target).finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"whole");
        let mode = fs::metadata(&path).unwrap().mode();
        assert_eq!(
            mode & 0o777,
            0o600,
            "a backup contains messages of all clients"
        );
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn two_at_once_do_not_touch_each_other() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("b");
        let mut first = PartialFile::create(&path).unwrap();
        first.write_all(b"first").unwrap();
        let refused = PartialFile::create(&path).err().unwrap();
        assert!(format!("{refused:#}").contains("another process is writing a backup"));
        Box::new(first).finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"first");
        // A killed process holds no lock, and may have left more bytes than the next one writes.
        fs::write(folder.path().join("b.partial"), "left by another").unwrap();
        let mut second = PartialFile::create(&path).unwrap();
        second.write_all(b"second").unwrap();
        Box::new(second).finish().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"second");
        let mode = fs::metadata(&path).unwrap().mode();
        assert_eq!(
            mode & 0o777,
            0o600,
            "a backup contains messages of all clients"
        );
    }
}
