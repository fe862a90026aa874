//! The operations on a folder of backups, whether it is on this machine or in a bucket.

use std::fs::{self, File};
use std::io::{BufReader, Read, Seek, Write};
use std::path::PathBuf;
use std::sync::Arc;

use crate::bucket::{Bucket, S3Config};
use crate::ends::Ends;
use crate::error::{Error, ErrorKind};
use crate::folder::{self, PartialFile};
use crate::location::Location;
use crate::names::Entry;

/// The bytes of a stored backup.
pub trait Input: Read + Seek + Send {}

impl<T: Read + Seek + Send> Input for T {}

/// A backup that is being written. It has its name only after [`Upload::finish`]; dropping it discards the bytes.
pub trait Upload: Write {
    /// What [`BackupStore::discard`] needs to clean up after a killed process.
    fn id(&self) -> &str {
        ""
    }

    /// Tells the upload, before its first byte, how much space the data takes on the node's disk.
    fn prepare_for(&mut self, _disk_bytes: u64) {}

    /// Sets a function that is called every few seconds while a server delays the upload.
    fn keep_alive_by(&mut self, _ping: Box<dyn Fn()>) {}

    /// Makes the backup durable, and gives it its name.
    fn finish(self: Box<Self>) -> Result<(), Error>;
}

/// The caller's say in requests that take long.
pub trait Observer: Send + Sync {
    /// Whether to give up now.
    fn is_cancelled(&self) -> bool;

    /// A request has failed for the first time, and will be repeated for some minutes.
    fn will_retry(&self, error: &Error);

    /// The server has taken more bytes of a request that has not failed yet, or a request has succeeded.
    fn note_progress(&self) {}
}

/// A folder of backups.
pub struct BackupStore(Kind);

enum Kind {
    Folder(PathBuf),
    Bucket(Bucket),
}

impl BackupStore {
    /// Reads the credentials for a bucket, but sends no request.
    pub fn open(
        folder: &Location,
        s3: &S3Config,
        observer: Arc<dyn Observer>,
    ) -> Result<Self, Error> {
        Ok(Self(match folder {
            Location::Local(path) => Kind::Folder(path.clone()),
            Location::Bucket { bucket, key } => {
                let variable = |name: &str| std::env::var(name).ok();
                Kind::Bucket(Bucket::open(bucket, key, s3, &variable, observer)?)
            }
        }))
    }

    /// The complete files, without those in subfolders.
    pub fn list(&self) -> Result<Vec<Entry>, Error> {
        match &self.0 {
            Kind::Folder(path) => folder::list(path),
            Kind::Bucket(bucket) => bucket.list(""),
        }
    }

    /// Like [`Self::list`], but may leave out all but the scheduled backups. The library fails a whole listing for one key
    /// that is no valid path, so this asks only for names that begin like our years.
    pub fn list_scheduled(&self) -> Result<Vec<Entry>, Error> {
        match &self.0 {
            Kind::Folder(path) => folder::list(path),
            Kind::Bucket(bucket) => bucket.list("2"),
        }
    }

    /// Checks that the target takes the backup of this much data. Leaves nothing behind, also in a bucket from which nothing
    /// can be deleted.
    pub fn try_upload(&self, name: &str, disk_bytes: u64) -> Result<(), Error> {
        match &self.0 {
            Kind::Folder(path) => folder::try_write(&path.join(name)),
            Kind::Bucket(bucket) => bucket.try_upload(name, disk_bytes),
        }
    }

    /// Begins to write a file.
    pub fn upload(&self, name: &str) -> Result<Box<dyn Upload>, Error> {
        Ok(match &self.0 {
            Kind::Folder(path) => Box::new(PartialFile::create(&path.join(name))?),
            Kind::Bucket(bucket) => Box::new(bucket.upload(name)?),
        })
    }

    /// Begins to read a file.
    pub fn download(&self, name: &str) -> Result<Box<dyn Input>, Error> {
        Ok(match &self.0 {
            Kind::Folder(path) => Box::new(BufReader::new(File::open(path.join(name))?)),
            Kind::Bucket(bucket) => Box::new(bucket.download(name)?),
        })
    }

    /// Reads the beginning and the end of a file. `None` without the right to read, which a node does not need.
    pub fn read_ends(&self, name: &str) -> Result<Option<Ends>, Error> {
        let ends = match &self.0 {
            Kind::Folder(path) => File::open(path.join(name))
                .and_then(Ends::read)
                .map_err(Error::from),
            Kind::Bucket(bucket) => bucket.read_ends(name),
        };
        match ends {
            Ok(ends) => Ok(Some(ends)),
            Err(error) if error.is_denied => Ok(None),
            Err(error) => Err(error.during(format_args!("read {name}"))),
        }
    }

    /// Fails if the file can be read but has other ends than were written, or if reading fails for more than a right.
    pub fn read_back(&self, name: &str, written: &Ends) -> Result<(), Error> {
        if self.read_ends(name)?.is_some_and(|read| read != *written) {
            let message = format!("the target returns other bytes for {name} than were written");
            return Err(Error::new(ErrorKind::Refused, message));
        }
        Ok(())
    }

    /// Deletes a file, if it exists.
    pub fn delete(&self, name: &str) -> Result<(), Error> {
        unless_missing(match &self.0 {
            Kind::Folder(path) => fs::remove_file(path.join(name)).map_err(Error::from),
            Kind::Bucket(bucket) => bucket.delete(name),
        })
    }

    /// Deletes what the upload with this [id](Upload::id) has left, if anything. A finished file stays.
    pub fn discard(&self, name: &str, id: &str) -> Result<(), Error> {
        unless_missing(match &self.0 {
            Kind::Folder(path) => {
                fs::remove_file(folder::partial(&path.join(name))).map_err(Error::from)
            }
            Kind::Bucket(bucket) => bucket.abort(name, id),
        })
    }
}

fn unless_missing(result: Result<(), Error>) -> Result<(), Error> {
    result.or_else(|error| {
        if error.kind == ErrorKind::Missing {
            Ok(())
        } else {
            Err(error)
        }
    })
}
