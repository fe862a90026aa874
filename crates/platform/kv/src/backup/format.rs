//! The format of a backup.
//!
//! ```text
//! "bifrust-backup" | format version (2 bytes) | header | piece ... | end
//! header, piece, end: length (4 bytes) | checksum (8 bytes) | kind (1 byte) | record
//! ```
//!
//! Numbers are big endian. Each checksum continues the one before, so that a piece that is missing,
//! repeated or from another backup is detected like a flipped bit. Rows are in the order of ranges,
//! keyspaces and keys. All format versions have this layout; they stand for the cluster version of the rows.

use std::io::{self, Read};
use std::sync::Arc;

use bifrust_storage::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use bifrust_versions::{backup_format, of_backup_format};
use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::fields;
use crate::replica::RowRecord;

/// The newest format version that this program reads.
const FORMAT_VERSION: u16 = backup_format(bifrust_versions::CURRENT);

const MAGIC: &[u8; 14] = b"bifrust-backup";

const HEADER: u8 = 1;
const PIECE: u8 = 2;
const END: u8 = 3;

/// Bytes of length and checksum.
const HEAD_BYTES: usize = 12;

/// Longest accepted part: the largest row, and 16 MiB for other rows and encoding.
const FRAME_BYTES_MAX: usize = VALUE_BYTES_MAX + KEY_BYTES_MAX + 16 * 1024 * 1024;

/// The tag of [`Header::ranges`].
const RANGES_TAG: u32 = 6;

/// Describes a backup.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Header {
    /// Random id of the backup.
    #[prost(string, tag = "1")]
    pub id: String,
    /// Version of the program that made it.
    #[prost(string, tag = "2")]
    pub program: String,
    /// Id of the node's cluster, 32 hex digits.
    #[prost(string, tag = "3")]
    pub cluster: String,
    /// Id of the node, 32 hex digits.
    #[prost(string, tag = "4")]
    pub node: String,
    /// The moment that it shows, in milliseconds since 1970.
    #[prost(uint64, tag = "5")]
    pub made_ms: u64,
    /// The ranges in it.
    #[prost(message, repeated, tag = "6")]
    pub ranges: Vec<RangeHeader>,
    /// Content of the node's users file.
    #[prost(string, optional, tag = "7")]
    pub users: Option<String>,
    /// The node's own time at that moment, which deadlines in the rows belong to; 0: `made_ms`.
    #[prost(uint64, tag = "8")]
    pub node_ms: u64,
    /// The space that all data of the node took on its disk, as a hint for the size of the backup; 0 if unknown.
    #[prost(uint64, tag = "9")]
    pub disk_bytes: u64,
}

/// A range in a backup.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RangeHeader {
    /// Service of the range.
    #[prost(string, tag = "1")]
    pub service: String,
    /// Id of the range on the old node.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// First key of the range.
    #[prost(bytes = "bytes", tag = "3")]
    pub start: Bytes,
    /// First key after the range; `None`: the range has no end.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub end: Option<Bytes>,
    /// Index of the last log entry whose changes are in the rows.
    #[prost(uint64, tag = "5")]
    pub applied: u64,
    /// Names of the keyspaces that hold its rows.
    #[prost(string, repeated, tag = "6")]
    pub keyspaces: Vec<String>,
}

/// Rows of one range.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Piece {
    /// Index of the range in the header.
    #[prost(uint32, tag = "1")]
    pub(crate) range: u32,
    #[prost(message, repeated, tag = "2")]
    pub(crate) rows: Vec<RowRecord>,
}

/// Size of a backup.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Totals {
    /// Number of pieces.
    #[prost(uint64, tag = "1")]
    pub pieces: u64,
    /// Number of rows in them.
    #[prost(uint64, tag = "2")]
    pub rows: u64,
    /// Bytes of their keys and values.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

impl Totals {
    pub(super) fn add(&mut self, piece: &Piece) {
        let bytes = piece.rows.iter().map(|row| row.key.len() + row.value.len());
        self.pieces += 1;
        self.rows += piece.rows.len() as u64;
        self.bytes += bytes.sum::<usize>() as u64;
    }
}

/// Encodes the parts of a backup in their order.
#[derive(Debug, Default)]
pub(super) struct Writer {
    checksum: u64,
}

impl Writer {
    /// The beginning of a backup with data of this cluster version.
    pub(super) fn header(&mut self, header: &Header, version: u16) -> Bytes {
        let mut bytes = BytesMut::from(&MAGIC[..]);
        bytes.put_u16(backup_format(version));
        bytes.put(self.frame(HEADER, header));
        bytes.freeze()
    }

    pub(super) fn piece(&mut self, piece: &Piece) -> Bytes {
        self.frame(PIECE, piece)
    }

    pub(super) fn end(&mut self, totals: &Totals) -> Bytes {
        self.frame(END, totals)
    }

    fn frame(&mut self, kind: u8, record: &impl prost::Message) -> Bytes {
        let mut bytes = BytesMut::with_capacity(HEAD_BYTES + 1 + record.encoded_len());
        bytes.put_bytes(0, HEAD_BYTES);
        bytes.put_u8(kind);
        record
            .encode(&mut bytes)
            .expect("the buffer has room for the encoded length");
        self.seal(&mut bytes);
        bytes.freeze()
    }

    /// Writes length and checksum in front of the body.
    fn seal(&mut self, bytes: &mut [u8]) {
        let (head, body) = bytes.split_at_mut(HEAD_BYTES);
        // A piece exceeds its limit by one row at most, which is far from 4 GiB.
        let length = u32::try_from(body.len()).expect("rows are within the limits of the storage");
        self.checksum = xxh3_64_with_seed(body, self.checksum);
        head[..4].copy_from_slice(&length.to_be_bytes());
        head[4..].copy_from_slice(&self.checksum.to_be_bytes());
    }
}

/// The beginning of a backup with the format for another cluster version. No checksum covers the format.
pub(super) fn with_version(head: &[u8], version: u16) -> Bytes {
    let format = backup_format(version).to_be_bytes();
    let header = &head[MAGIC.len() + format.len()..];
    [&MAGIC[..], &format, header].concat().into()
}

/// Why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The bytes are something else.
    #[error("this is not a backup made by BifRust")]
    Foreign,
    /// A newer version of the program made the backup.
    #[error(
        "the backup has format version {found}, this program reads versions up to {supported}; \
         restore it with the newer program that made it"
    )]
    Newer {
        /// The version found.
        found: u16,
        /// The newest that this program reads.
        supported: u16,
    },
    /// The end of the backup is missing.
    #[error("the backup is cut off after {pieces} whole pieces; take another copy of it")]
    CutOff {
        /// Number of complete pieces.
        pieces: u64,
    },
    /// The bytes are not those that were written.
    #[error("piece {piece} of the backup is damaged: {what}; take another copy of it")]
    Damaged {
        /// Number of the piece; 0 is the header.
        piece: u64,
        /// What is wrong with it.
        what: &'static str,
    },
    /// The operating system reported an error.
    #[error("the backup cannot be read: {0}")]
    Io(#[from] io::Error),
}

/// The next part of a backup.
#[derive(Debug, PartialEq)]
pub enum Next {
    /// Rows.
    Piece(Piece),
    /// The end: the backup is complete.
    End(Totals),
}

/// Reads a backup from its beginning. After an error, the same part can be read again.
#[derive(Clone, Debug)]
pub struct Reader {
    header: Arc<Header>,
    version: u16,
    checksum: u64,
    seen: Totals,
    last: Option<Place>,
}

/// Position of a row: range, keyspace, key.
type Place = (u32, u32, Bytes);

impl Reader {
    /// Reads the beginning of a backup.
    pub fn begin(from: &mut dyn Read) -> Result<Self, ReadError> {
        let mut start = [0; MAGIC.len() + 2];
        match from.read_exact(&mut start) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                return Err(ReadError::Foreign);
            }
            read => read?,
        }
        let [magic @ .., high, low] = start;
        if magic != *MAGIC {
            return Err(ReadError::Foreign);
        }
        let found = u16::from_be_bytes([high, low]);
        let version = of_backup_format(found).ok_or(ReadError::Newer {
            found,
            supported: FORMAT_VERSION,
        })?;
        let mut reader = Self {
            header: Arc::default(),
            version,
            checksum: 0,
            seen: Totals::default(),
            last: None,
        };
        let (checksum, body) = reader.frame(from, 0)?;
        reader.header = match body.split_first() {
            Some((&HEADER, record)) if fields::are_too_many(record, Some(RANGES_TAG)) => {
                return Err(damaged(0, "it has too many ranges or keyspaces"));
            }
            Some((&HEADER, _)) => Arc::new(decode(&body, 0)?),
            _ => return Err(damaged(0, "it is not a header")),
        };
        reader.checksum = checksum;
        Ok(reader)
    }

    /// Continues behind the parts that another reader has checked: with its checksum, and with what it had seen.
    pub(super) fn resume(header: Arc<Header>, checksum: u64, seen: Totals) -> Self {
        Self {
            header,
            version: bifrust_versions::CURRENT,
            checksum,
            seen,
            last: None,
        }
    }

    /// The header of the backup.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The highest cluster version whose data the backup may contain.
    pub fn cluster_version(&self) -> u16 {
        self.version
    }

    pub(super) fn header_handle(&self) -> Arc<Header> {
        self.header.clone()
    }

    /// Checksum of what has been read so far.
    pub(super) fn checksum(&self) -> u64 {
        self.checksum
    }

    /// What has been read so far.
    pub fn seen(&self) -> Totals {
        self.seen
    }

    /// Reads the next part.
    pub fn read(&mut self, from: &mut dyn Read) -> Result<Next, ReadError> {
        let number = self.seen.pieces + 1;
        let (checksum, body) = self.frame(from, number)?;
        let next = match body.first() {
            Some(&PIECE) if fields::are_too_many(&body[1..], None) => {
                return Err(damaged(number, "it has too many rows"));
            }
            Some(&PIECE) => {
                let piece: Piece = decode(&body, number)?;
                let last = self.check_rows(&piece);
                self.last = last.map_err(|what| damaged(number, what))?;
                self.seen.add(&piece);
                Next::Piece(piece)
            }
            Some(&END) => {
                let totals: Totals = decode(&body, number)?;
                if totals != self.seen {
                    return Err(damaged(
                        number,
                        "the totals at its end differ from what was read",
                    ));
                }
                Next::End(totals)
            }
            _ => return Err(damaged(number, "its kind is unknown")),
        };
        self.checksum = checksum;
        Ok(next)
    }

    /// Reads the next part, and returns its checksum and body.
    fn frame(&self, from: &mut dyn Read, number: u64) -> Result<(u64, Bytes), ReadError> {
        let cut_off = || ReadError::CutOff {
            pieces: self.seen.pieces,
        };
        let mut head = [0; HEAD_BYTES];
        match from.read_exact(&mut head) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(cut_off()),
            read => read?,
        }
        let [l1, l2, l3, l4, checksum @ ..] = head;
        let length = u32::from_be_bytes([l1, l2, l3, l4]) as usize;
        if length == 0 || length > FRAME_BYTES_MAX {
            return Err(damaged(number, "its length is not valid"));
        }
        // The buffer grows with the bytes that arrive, not with the length that was announced.
        let mut body = Vec::new();
        from.take(length as u64).read_to_end(&mut body)?;
        if body.len() < length {
            return Err(cut_off());
        }
        let expected = u64::from_be_bytes(checksum);
        if xxh3_64_with_seed(&body, self.checksum) != expected {
            return Err(damaged(number, "its checksum differs"));
        }
        Ok((expected, body.into()))
    }

    /// Checks that the rows are in order and belong to their range. Returns the position of the
    /// last one.
    fn check_rows(&self, piece: &Piece) -> Result<Option<Place>, &'static str> {
        let range = self.header.ranges.get(piece.range as usize);
        let range = range.ok_or("it is of a range that the header does not name")?;
        let mut last = self.last.clone();
        for row in &piece.rows {
            let place = (piece.range, row.keyspace, row.key.clone());
            if row.keyspace as usize >= range.keyspaces.len() {
                return Err("it has a row for a keyspace that the header does not name");
            }
            let is_within =
                row.key >= range.start && range.end.as_ref().is_none_or(|end| row.key < *end);
            if row.key.is_empty() || !is_within {
                return Err("it has a row beyond its range");
            }
            if last.is_some_and(|last| last >= place) {
                return Err("its rows are not in order");
            }
            last = Some(place);
        }
        Ok(last)
    }
}

fn decode<T: prost::Message + Default>(body: &Bytes, piece: u64) -> Result<T, ReadError> {
    T::decode(body.slice(1..)).map_err(|_| damaged(piece, "its record cannot be decoded"))
}

fn damaged(piece: u64, what: &'static str) -> ReadError {
    ReadError::Damaged { piece, what }
}

/// Fuzz check: the input has parts of a backup, each after its length in two bytes. Checksums are
/// added here, since a fuzzer cannot guess them. What can be read has to be the same after writing
/// and reading it again.
#[cfg(feature = "testing")]
pub(crate) fn check_parts(mut bytes: &[u8]) {
    let _ = Reader::begin(&mut &bytes[..]); // no panic
    let mut writer = Writer::default();
    let mut sealed = [&MAGIC[..], &FORMAT_VERSION.to_be_bytes()].concat();
    while let Some((length, rest)) = bytes.split_first_chunk::<2>() {
        let length = usize::from(u16::from_be_bytes(*length)).min(rest.len());
        let start = sealed.len();
        sealed.extend_from_slice(&[0; HEAD_BYTES]);
        sealed.extend_from_slice(&rest[..length]);
        writer.seal(&mut sealed[start..]);
        bytes = &rest[length..];
    }
    let Some((header, parts)) = read_all(&sealed) else {
        return;
    };
    let mut writer = Writer::default();
    let mut again = writer.header(&header, bifrust_versions::CURRENT).to_vec();
    for part in &parts {
        again.extend_from_slice(&match part {
            Next::Piece(piece) => writer.piece(piece),
            Next::End(totals) => writer.end(totals),
        });
    }
    let read = read_all(&again).expect("what was read can be written and read");
    assert_eq!(read, (header, parts));
}

/// The header, and all parts up to the end or the first invalid one.
#[cfg(feature = "testing")]
fn read_all(mut bytes: &[u8]) -> Option<(Header, Vec<Next>)> {
    let mut reader = Reader::begin(&mut bytes).ok()?;
    let mut parts = Vec::new();
    while !matches!(parts.last(), Some(Next::End(_)))
        && let Ok(part) = reader.read(&mut bytes)
    {
        parts.push(part);
    }
    Some((reader.header().clone(), parts))
}
