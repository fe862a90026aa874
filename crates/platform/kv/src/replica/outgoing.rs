//! Sends snapshots to replicas that lag: rows that all show one moment, a piece for each request.

use std::ops::Bound;

use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::{Direction, Keyspace, Read, StorageError};
use bytes::Bytes;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::{Disk, Output, Replica};
use crate::Coprocessor;
use crate::descriptor::Descriptor;
use crate::group::{Body, Fetch, Piece, Position};
use crate::rows::streams;

/// Snapshots that one replica sends at the same time; other receivers request theirs again.
const OUTGOING_MAX: usize = 2;

/// Ticks without a request after which a leader finds out again what the replica lacks.
const PATIENCE_TICKS: u32 = 30;

/// Most bytes that a row adds to a piece beside its key and value.
const ROW_OVERHEAD: usize = 16;

/// A snapshot for one replica.
#[derive(Default)]
pub(super) struct Outgoing {
    /// `None` until the first piece is requested.
    source: Option<Source>,
    wanted: Option<Fetch>,
    /// The last request, answered or not.
    last: Fetch,
    silent_ticks: u32,
}

struct Source {
    rows: Box<dyn Read>,
    applied: Position,
    descriptor: Descriptor,
    snapshot: u64,
    number: u64,
    /// Where the piece with that number begins, and where the next one does.
    from: Cursor,
    next: Cursor,
}

/// The last row that was sent: index of its keyspace in the service's list, and its key.
#[derive(Clone, Default)]
struct Cursor {
    keyspace: usize,
    after: Option<Bytes>,
}

/// The rows of a piece.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RowsRecord {
    #[prost(message, repeated, tag = "1")]
    pub(super) rows: Vec<RowRecord>,
}

/// A row in a snapshot or a backup.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RowRecord {
    /// Index of the keyspace in the service's list. Snapshots use [`SnapshotNumbers`].
    #[prost(uint32, tag = "1")]
    pub(crate) keyspace: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) value: Bytes,
}

/// How snapshots number the keyspaces of a service. One number stands for what the range remembers of streams. That number
/// follows the keyspaces that all releases know, so that added keyspaces do not change it.
#[derive(Clone, Copy)]
pub(super) struct SnapshotNumbers {
    keyspaces: &'static [Keyspace],
    pub(super) of_streams: u32,
}

impl SnapshotNumbers {
    pub(super) fn of<C: Coprocessor>() -> Self {
        Self {
            keyspaces: C::KEYSPACES,
            of_streams: (C::KEYSPACES.len() - C::ADDED_KEYSPACES) as u32,
        }
    }

    /// The number of the keyspace with this index in the service's list.
    fn number(self, index: usize) -> u32 {
        index as u32 + u32::from(index as u32 >= self.of_streams)
    }

    /// The keyspace of the service with this number.
    pub(super) fn keyspace(self, number: u32) -> Option<Keyspace> {
        let index = number - u32::from(number > self.of_streams);
        let keyspace = self.keyspaces.get(index as usize).copied();
        keyspace.filter(|_| number != self.of_streams)
    }
}

impl<C: Coprocessor> Replica<C> {
    pub(super) fn handle_fetch(&mut self, from: u64, fetch: Fetch) {
        // A snapshot has only committed rows, so it stays valid when this replica loses the lead.
        let continues = (self.outgoing.get(&from))
            .is_some_and(|one| one.source.is_some() && one.last.snapshot == fetch.snapshot);
        // The first request usually comes before the next tick.
        if continues || self.group.fetching().contains(&from) {
            let outgoing = self.outgoing.entry(from).or_default();
            (outgoing.wanted, outgoing.last) = (Some(fetch), fetch);
            outgoing.silent_ticks = 0;
            self.holding.handle_copying();
        }
    }

    /// Notes which replicas need a snapshot. If one requests nothing, finds out again what it
    /// lacks, and gives up its snapshot in the end.
    pub(super) fn tick_outgoing(&mut self) {
        let fetching = self.group.fetching();
        for id in &fetching {
            self.outgoing.entry(*id).or_default();
        }
        self.outgoing.retain(|id, outgoing| {
            outgoing.silent_ticks += 1;
            if fetching.contains(id) {
                if !outgoing.silent_ticks.is_multiple_of(PATIENCE_TICKS) {
                    return true;
                }
                self.group.fetch_failed(*id);
            }
            let patience = PATIENCE_TICKS + super::incoming::extra_patience(outgoing.last);
            outgoing.source.is_some()
                && outgoing.silent_ticks < patience
                && !self.group.keeps_up(*id)
        });
    }

    pub(super) fn is_piece_wanted(&self) -> bool {
        self.outgoing.values().any(|one| one.wanted.is_some())
    }

    /// Sends the requested pieces, once the rows that can be read are those as of `self.applied`.
    pub(super) fn send_pieces(
        &mut self,
        disk: &dyn Disk,
        out: &mut Output,
    ) -> Result<(), StorageError> {
        if self.deferred.has_rows() && !planted(Fault::SnapshotWithoutDeferredRows) {
            return Ok(());
        }
        let mut sent = Vec::new();
        let mut sources = self
            .outgoing
            .values()
            .filter(|one| one.source.is_some())
            .count();
        for (to, outgoing) in &mut self.outgoing {
            let Some(fetch) = outgoing.wanted.take() else {
                continue;
            };
            let is_new = outgoing
                .source
                .as_ref()
                .is_none_or(|one| one.snapshot != fetch.snapshot);
            if is_new {
                if outgoing.source.is_none() && sources >= OUTGOING_MAX {
                    continue;
                }
                sources += usize::from(outgoing.source.is_none());
                outgoing.source = Some(Source {
                    rows: crate::detached(disk.snapshot(), C::KEYSPACES),
                    applied: self.applied,
                    descriptor: self.descriptor.clone(),
                    snapshot: fetch.snapshot,
                    number: 0,
                    from: Cursor::default(),
                    next: Cursor::default(),
                });
            }
            let Some(source) = &mut outgoing.source else {
                continue;
            };
            let bytes_max = self.config.replication.piece_bytes_max;
            if let Some(piece) = source.piece(fetch, SnapshotNumbers::of::<C>(), bytes_max)? {
                sent.push((*to, piece));
            }
        }
        let messages = sent
            .into_iter()
            .map(|(to, piece)| self.message_to(to, Body::Piece(piece)));
        self.send(messages.collect(), out);
        Ok(())
    }
}

impl Source {
    /// The requested piece, if it is the current or the next one.
    fn piece(
        &mut self,
        fetch: Fetch,
        numbers: SnapshotNumbers,
        bytes_max: usize,
    ) -> Result<Option<Piece>, StorageError> {
        let keyspaces = numbers.keyspaces;
        if fetch.number == self.number + 1 {
            self.number = fetch.number;
            self.from = self.next.clone();
        } else if fetch.number != self.number {
            return Ok(None);
        }
        let mut rows = Vec::new();
        let mut bytes = 0;
        if self.number == 0 && !planted(Fault::SnapshotWithoutStreams) {
            for row in streams::rows(&*self.rows, self.descriptor.id) {
                let (key, value) = row?;
                bytes += key.len() + value.len() + ROW_OVERHEAD;
                let keyspace = numbers.of_streams;
                rows.push(RowRecord {
                    keyspace,
                    key,
                    value,
                });
            }
        }
        let cursor = self.read_rows(numbers, &mut rows, bytes, bytes_max)?;
        let is_last = cursor.keyspace >= keyspaces.len();
        self.next = cursor;
        let rows = Bytes::from(RowsRecord { rows }.encode_to_vec());
        Ok(Some(Piece {
            fetch,
            applied: self.applied,
            descriptor: self.descriptor.encode(),
            checksum: xxh3_64(&rows),
            rows,
            is_last,
        }))
    }

    /// Adds the service's rows to a piece that has `bytes` so far. Returns where the next piece begins. A piece also ends at
    /// a waypoint, even without rows, because all ranges wait while it is read.
    fn read_rows(
        &self,
        numbers: SnapshotNumbers,
        rows: &mut Vec<RowRecord>,
        mut bytes: usize,
        bytes_max: usize,
    ) -> Result<Cursor, StorageError> {
        let (mut cursor, bounds) = (self.from.clone(), &self.descriptor.bounds);
        while let Some(&ks) = numbers.keyspaces.get(cursor.keyspace)
            && bytes < bytes_max
        {
            let (start, end) = bounds.walk();
            let waypoint = bounds.waypoint(&*self.rows, ks, cursor.after.as_deref());
            let start = cursor.after.as_deref().map_or(start, Bound::Excluded);
            let end = waypoint.as_deref().map_or(end, Bound::Included);
            for row in self.rows.range(ks, start, end, Direction::Forward) {
                let (key, value) = row?;
                bytes += key.len() + value.len() + ROW_OVERHEAD;
                if bytes > bytes_max && !rows.is_empty() {
                    return Ok(cursor); // The row begins the next piece.
                }
                cursor.after = Some(key.clone());
                let keyspace = numbers.number(cursor.keyspace);
                rows.push(RowRecord {
                    keyspace,
                    key,
                    value,
                });
                if bytes >= bytes_max {
                    return Ok(cursor);
                }
            }
            cursor.after = waypoint;
            if cursor.after.is_some() {
                break;
            }
            cursor.keyspace += 1;
        }
        Ok(cursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::waypoints;

    #[test]
    fn pieces_end_at_waypoints_and_miss_no_row() {
        let (rows, descriptor) = waypoints::range();
        let mut source = Source {
            rows,
            applied: Position::default(),
            descriptor,
            snapshot: 0,
            number: 0,
            from: Cursor::default(),
            next: Cursor::default(),
        };
        let numbers = SnapshotNumbers {
            keyspaces: &[waypoints::ROWS],
            of_streams: 1,
        };
        for number in [0, 1, 1, 2] {
            let fetch = Fetch {
                snapshot: 0,
                number,
            };
            let piece = source.piece(fetch, numbers, 1 << 20).unwrap().unwrap();
            let rows = RowsRecord::decode(piece.rows).unwrap().rows;
            let keys: Vec<_> = rows.iter().map(|row| row.key[0]).collect();
            assert_eq!(keys, waypoints::PAGES[number as usize]);
            assert_eq!(piece.is_last, number == 2);
        }
    }

    #[test]
    fn an_added_keyspace_changes_no_number_that_an_older_program_uses() {
        const KEYSPACES: [Keyspace; 2] = [Keyspace("old"), Keyspace("added")];
        let numbers = SnapshotNumbers {
            keyspaces: &KEYSPACES,
            of_streams: 1,
        };
        assert_eq!([0, 1].map(|index| numbers.number(index)), [0, 2]);
        let [old, added] = KEYSPACES.map(Some);
        let found = [0, 1, 2, 3].map(|number| numbers.keyspace(number));
        assert_eq!(found, [old, None, added, None]);
    }
}
