//! Reads an object in ranges, so that a failed request repeats only one of them.

use std::io::{self, Read, Seek, SeekFrom};

use bytes::Bytes;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore as _};

use super::{Bucket, LONG, Patience, SHORT};
use crate::ends::Ends;
use crate::error::Error;

/// A range begins at the first size, and doubles up to the second while the reader does not jump.
const RANGE_BYTES_MIN: u64 = 256 << 10;
pub(super) const RANGE_BYTES_MAX: u64 = 8 << 20;

pub(crate) struct Download {
    bucket: Bucket,
    key: Path,
    /// For all ranges but the first.
    patience: Patience,
    /// Makes the server refuse further ranges if the object is replaced.
    e_tag: Option<String>,
    size: u64,
    position: u64,
    /// The latest range, and where it begins.
    range: Bytes,
    start: u64,
}

impl Bucket {
    pub(crate) fn download(&self, name: &str) -> Result<Download, Error> {
        let mut download = Download {
            bucket: self.clone(),
            key: self.key(name)?,
            patience: LONG,
            e_tag: None,
            size: u64::MAX,
            position: 0,
            range: Bytes::new(),
            start: 0,
        };
        download.fetch(SHORT)?;
        Ok(download)
    }

    pub(crate) fn read_ends(&self, name: &str) -> Result<Ends, Error> {
        let mut download = self.download(name)?;
        download.patience = SHORT;
        Ok(Ends::read(download)?)
    }
}

impl Download {
    /// Gets a range that begins at the position.
    fn fetch(&mut self, patience: Patience) -> Result<(), Error> {
        let latest = std::mem::take(&mut self.range).len() as u64;
        let wanted = if self.position == self.start + latest {
            2 * latest
        } else {
            0
        };
        let end = (self.position + wanted.clamp(RANGE_BYTES_MIN, RANGE_BYTES_MAX)).min(self.size);
        let (object, range) = self.bucket.call(patience, &|| {}, || async {
            let options = GetOptions {
                range: Some((self.position..end).into()),
                if_match: self.e_tag.clone(),
                ..GetOptions::default()
            };
            let found = self.bucket.0.client.get_opts(&self.key, options).await?;
            Ok((found.meta.clone(), found.bytes().await?))
        })?;
        (self.e_tag, self.size) = (object.e_tag, object.size);
        (self.range, self.start) = (range, self.position);
        Ok(())
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.position >= self.size {
            return Ok(0);
        }
        if !(self.start..self.start + self.range.len() as u64).contains(&self.position) {
            self.fetch(self.patience)?;
        }
        let count = (&self.range[(self.position - self.start) as usize..]).read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}

impl Seek for Download {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
            SeekFrom::End(offset) => self.size.checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
