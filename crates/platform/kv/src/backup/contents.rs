//! Finds rows in a backup file without reading everything before them.

use std::io::{self, Read, Seek, SeekFrom};
use std::sync::Arc;

use bifrust_storage::Keyspace;
use bytes::Bytes;
use parking_lot::Mutex;

use super::format::{Header, Next, ReadError, Reader, Totals};
use super::restore::RestoreError;
use crate::replica::RowRecord;

/// Beyond this many marks, those of small pieces are left out, or a file of such pieces would fill the memory.
const DENSE_MARKS_MAX: usize = 1024;
const MARK_EVERY_BYTES: u64 = 512 << 10;

trait Input: Read + Seek + Send {}

impl<T: Read + Seek + Send> Input for T {}

/// The file of a backup and its position, which several readers share.
type File = Mutex<(Box<dyn Input>, u64)>;

/// A backup file that was read and checked once.
pub struct Contents {
    file: Arc<File>,
    header: Arc<Header>,
    /// In order.
    marks: Vec<Mark>,
}

/// Where a piece begins, and the place of its first row.
struct Mark {
    at: u64,
    /// Checksum and totals of what is before it.
    checksum: u64,
    seen: Totals,
    place: Place,
}

/// Range, keyspace, key.
type Place = (u32, u32, Vec<u8>);

impl Contents {
    /// Reads and checks the whole backup. `told` receives the totals after each piece.
    pub fn read(
        file: impl Read + Seek + Send + 'static,
        mut told: impl FnMut(Totals),
    ) -> Result<Self, RestoreError> {
        let file: Arc<File> = Arc::new(Mutex::new((Box::new(file), u64::MAX)));
        let mut from = At {
            file: file.clone(),
            at: 0,
        };
        let mut reader = Reader::begin(&mut from)?;
        let mut marks = Vec::<Mark>::new();
        loop {
            let (at, checksum, seen) = (from.at, reader.checksum(), reader.seen());
            let Next::Piece(piece) = reader.read(&mut from)? else {
                break;
            };
            let is_near = marks
                .last()
                .is_some_and(|last| at - last.at < MARK_EVERY_BYTES);
            if let Some(first) = piece.rows.first()
                && (marks.len() < DENSE_MARKS_MAX || !is_near)
            {
                marks.push(Mark {
                    at,
                    checksum,
                    seen,
                    place: (piece.range, first.keyspace, first.key.to_vec()),
                });
            }
            told(reader.seen());
        }
        if from.read(&mut [0]).map_err(ReadError::Io)? > 0 {
            return Err(RestoreError::Trailing);
        }
        let header = reader.header_handle();
        Ok(Self {
            file,
            header,
            marks,
        })
    }

    /// The header of the backup.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Indexes of the ranges that can have rows of `keyspace` whose keys begin with `prefix`.
    pub fn ranges(&self, keyspace: Keyspace, prefix: &[u8]) -> Vec<u32> {
        let ranges = (0..).zip(&self.header.ranges);
        let found = ranges.filter(|(_, range)| {
            let is_behind = range.start > *prefix && !range.start.starts_with(prefix);
            let is_before = range.end.as_ref().is_some_and(|end| *end <= *prefix);
            range.keyspaces.iter().any(|name| name == keyspace.0) && !is_behind && !is_before
        });
        found.map(|(index, _)| index).collect()
    }

    /// The rows of `keyspace` in one of its ranges whose keys begin with `prefix`, in order.
    pub fn rows(&self, range: u32, keyspace: Keyspace, prefix: &[u8]) -> Rows {
        self.rows_from(range, keyspace, prefix, prefix)
    }

    /// Like [`Self::rows`], from the key `first` on.
    pub fn rows_from(&self, range: u32, keyspace: Keyspace, prefix: &[u8], first: &[u8]) -> Rows {
        let names = self.header.ranges.get(range as usize);
        let mut names = names.into_iter().flat_map(|range| &range.keyspaces);
        let keyspace = names.position(|name| name == keyspace.0);
        let keyspace = keyspace.map_or(u32::MAX, |index| index as u32); // No row has this one.
        let wanted = (range, keyspace, first.to_vec());
        // The first of these rows can follow the last mark before them.
        let behind = self.marks.partition_point(|mark| mark.place <= wanted);
        let mark = self.marks.get(behind.saturating_sub(1));
        Rows {
            from: At {
                file: self.file.clone(),
                at: mark.map_or(0, |mark| mark.at),
            },
            reader: mark.map(|mark| Reader::resume(self.header.clone(), mark.checksum, mark.seen)),
            range,
            keyspace,
            prefix: Bytes::copy_from_slice(prefix),
            first: Bytes::copy_from_slice(first),
            piece: Arc::default(),
            next: 0,
        }
    }
}

/// Rows of one range and keyspace, as keys and values. Holds one piece of the backup in memory. Clones continue
/// independently.
#[derive(Clone)]
pub struct Rows {
    from: At,
    /// `None` after the last row.
    reader: Option<Reader>,
    range: u32,
    keyspace: u32,
    prefix: Bytes,
    first: Bytes,
    piece: Arc<Vec<RowRecord>>,
    /// Index in `piece` of the next row.
    next: usize,
}

impl Iterator for Rows {
    type Item = Result<(Bytes, Bytes), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let reader = self.reader.as_mut()?;
            if let Some(row) = self.piece.get(self.next) {
                if row.keyspace == self.keyspace && row.key.starts_with(&self.prefix) {
                    self.next += 1;
                    return Some(Ok((row.key.clone(), row.value.clone())));
                }
                self.reader = None;
                return None;
            }
            match reader.read(&mut self.from) {
                Ok(Next::Piece(piece)) if piece.range <= self.range => {
                    let wanted = (self.keyspace, &self.first);
                    let is_before = |row: &RowRecord| (row.keyspace, &row.key) < wanted;
                    self.next = if piece.range < self.range {
                        piece.rows.len()
                    } else {
                        piece.rows.partition_point(is_before)
                    };
                    self.piece = Arc::new(piece.rows);
                }
                Ok(_) => self.reader = None,
                Err(error) => {
                    self.reader = None;
                    return Some(Err(error));
                }
            }
        }
    }
}

/// Reads a file from a place of its own.
#[derive(Clone)]
struct At {
    file: Arc<File>,
    at: u64,
}

impl Read for At {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let (file, position) = &mut *self.file.lock();
        // A seek in an encrypted file decrypts a chunk again. After an error, the position is unknown.
        if std::mem::replace(position, u64::MAX) != self.at {
            file.seek(SeekFrom::Start(self.at))?;
        }
        let read = file.read(into)?;
        self.at += read as u64;
        *position = self.at;
        Ok(read)
    }
}
