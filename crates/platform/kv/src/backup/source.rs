//! Makes a backup of ranges, a piece for each request.

use bifrust_storage::{Id, StorageError, Store};
use bytes::Bytes;

use super::format::{Header, Piece, Totals, Writer, with_version};
use super::part::{PAGE_BYTES, Part, Place};
use crate::{Clock, OpenError};

/// A backup in progress. It keeps its snapshots of the rows until it is dropped.
pub struct Source {
    parts: Vec<Box<dyn Part>>,
    id: Id,
    head: Bytes,
    /// The cluster version that the format in `head` stands for.
    version: u16,
    writer: Writer,
    /// Where the next piece begins.
    part: usize,
    at: Place,
    totals: Totals,
    /// The latest piece, and its number.
    latest: (u64, Bytes),
    is_over: bool,
    piece_bytes: usize,
}

impl Source {
    /// Starts a backup of these ranges. `program` is the version of this program, `users` the contents
    /// of the node's users file.
    pub(crate) fn begin(
        store: &Store,
        clock: &Clock,
        parts: Vec<Box<dyn Part>>,
        program: &str,
        users: Option<String>,
    ) -> Result<Self, OpenError> {
        let mut header = Header {
            ranges: parts.iter().map(|part| part.header()).collect(),
            program: program.to_owned(),
            users,
            cluster: store.cluster_id().to_string(),
            node: store.manifest().node_id.to_string(),
            made_ms: clock.wall_ms(),
            node_ms: clock.now_ms(),
            disk_bytes: store.disk_bytes(),
            ..Header::default()
        };
        let id = Id::random().map_err(|error| StorageError::Engine(error.to_string()))?;
        header.id = id.to_string();
        let mut writer = Writer::default();
        // Read after the snapshots were taken, because the version may rise at any time.
        let version = store.format().version.unwrap_or_default();
        let head = writer.header(&header, version);
        Ok(Self {
            parts,
            part: 0,
            id,
            head,
            version,
            writer,
            at: Place::default(),
            totals: Totals::default(),
            latest: (0, Bytes::new()),
            is_over: false,
            piece_bytes: PAGE_BYTES,
        })
    }

    #[cfg(test)]
    pub(super) fn in_pieces_of(self, piece_bytes: usize) -> Self {
        Self {
            piece_bytes,
            ..self
        }
    }

    /// Gives the backup the format for data of a cluster version, if that is above the version of the data folder.
    pub fn raise_version(&mut self, version: u16) {
        self.version = self.version.max(version);
        self.head = with_version(&self.head, self.version);
    }

    /// Random id of the backup.
    pub fn id(&self) -> Id {
        self.id
    }

    /// Whether the end was returned.
    pub fn is_over(&self) -> bool {
        self.is_over
    }

    /// What was returned so far.
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// The beginning of the backup.
    pub fn head(&self) -> Bytes {
        self.head.clone()
    }

    /// Returns the piece with this number, from 1. The end follows the last piece. `None`: the
    /// number belongs neither to the latest piece nor to the next one.
    pub fn piece(&mut self, number: u64) -> Result<Option<Bytes>, StorageError> {
        if number == self.latest.0 && number > 0 {
            return Ok(Some(self.latest.1.clone()));
        }
        if self.is_over || number != self.latest.0 + 1 {
            return Ok(None);
        }
        let piece = match self.gather()? {
            Some(piece) => {
                self.totals.add(&piece);
                self.writer.piece(&piece)
            }
            None => {
                self.is_over = true;
                self.writer.end(&self.totals)
            }
        };
        self.latest = (number, piece.clone());
        Ok(Some(piece))
    }

    /// Reads the rows of the next piece; `None`: there are no more.
    fn gather(&mut self) -> Result<Option<Piece>, StorageError> {
        while let Some(part) = self.parts.get(self.part) {
            let page = part.page(self.at.clone(), self.piece_bytes)?;
            let piece = Piece {
                range: self.part as u32,
                rows: page.rows,
            };
            self.part += usize::from(page.next.is_none());
            self.at = page.next.unwrap_or_default();
            if !piece.rows.is_empty() {
                return Ok(Some(piece));
            }
        }
        Ok(None)
    }
}
