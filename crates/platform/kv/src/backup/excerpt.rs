//! Writes some rows of a backup as a backup of their own.

use bytes::Bytes;

use super::format::{Header, Piece, RangeHeader, Totals, Writer};
use crate::replica::RowRecord;

/// An excerpt names this keyspace, which no service has. So no version of the program starts a node from it.
pub const EXCERPT_KEYSPACE: &str = "one tenant";

/// A backup that is being written.
pub struct Excerpt {
    header: Header,
    writer: Writer,
    totals: Totals,
}

impl Excerpt {
    /// Returns the first bytes too. They have neither the users file nor the boundaries of the ranges, which are keys of rows.
    /// `version` is the cluster version of the whole backup.
    pub fn begin(whole: &Header, version: u16) -> (Self, Bytes) {
        let ranges = whole.ranges.iter().map(|range| RangeHeader {
            service: range.service.clone(),
            keyspaces: range.keyspaces.clone(),
            ..RangeHeader::default()
        });
        let mark = RangeHeader {
            keyspaces: vec![EXCERPT_KEYSPACE.to_owned()],
            ..RangeHeader::default()
        };
        let header = Header {
            ranges: ranges.chain([mark]).collect(),
            users: None,
            disk_bytes: 0,
            ..whole.clone()
        };
        let (mut writer, totals) = (Writer::default(), Totals::default());
        let head = writer.header(&header, version);
        (
            Self {
                header,
                writer,
                totals,
            },
            head,
        )
    }

    /// The bytes for a piece that a reader has checked. `select` gets the keyspace, key and value of each row, and returns
    /// the rows of that keyspace to write in its place; their keys must ascend.
    pub fn piece<E>(
        &mut self,
        Piece { range, rows: all }: Piece,
        mut select: impl FnMut(&str, Bytes, Bytes) -> Result<Vec<(Bytes, Bytes)>, E>,
    ) -> Result<Bytes, E> {
        let (names, mut rows) = (&self.header.ranges[range as usize].keyspaces, Vec::new());
        for RowRecord {
            keyspace,
            key,
            value,
        } in all
        {
            let selected = select(&names[keyspace as usize], key, value)?.into_iter();
            rows.extend(selected.map(|(key, value)| RowRecord {
                keyspace,
                key,
                value,
            }));
        }
        if rows.is_empty() {
            return Ok(Bytes::new());
        }
        let piece = Piece { range, rows };
        self.totals.add(&piece);
        Ok(self.writer.piece(&piece))
    }

    /// The size of the excerpt, and its last bytes.
    pub fn end(mut self) -> (Totals, Bytes) {
        (self.totals, self.writer.end(&self.totals))
    }
}
