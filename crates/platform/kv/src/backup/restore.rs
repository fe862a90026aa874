//! Writes the rows of a backup into an empty store.

use std::io::Read;

use bifrust_storage::{Keyspace, StorageError, Store, WriteBatch};

use super::format::{Header, Next, ReadError, Reader, Totals};
use crate::timekeeper;

/// Why a backup was not restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] ReadError),
    /// This program does not know one of the keyspaces.
    #[error(
        "the backup has rows for {0:?}, which this program does not know; restore it with the \
         program that made it"
    )]
    UnknownKeyspace(String),
    /// More bytes follow the end of the backup.
    #[error("the backup is damaged: there are more bytes after its end")]
    Trailing,
    /// The disk is below its free-space floor.
    #[error("the disk is nearly full; free some space, or restore to another disk")]
    Full,
    /// The rows could not be written.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Writes all rows of a backup into `store`, which has the keyspaces `services` and no rows. `told`
/// receives the totals after each piece. The rows are valid only if this succeeds, and durable with
/// the next sync.
pub fn restore(
    from: &mut dyn Read,
    store: &Store,
    services: &[Keyspace],
    mut told: impl FnMut(Totals),
) -> Result<(Header, Totals), RestoreError> {
    let mut reader = Reader::begin(from)?;
    let places = places(reader.header(), services)?;
    (store.raise_version(reader.cluster_version()))
        .map_err(|error| StorageError::Engine(error.to_string()))?;
    let totals = loop {
        let piece = match reader.read(from)? {
            Next::Piece(piece) => piece,
            Next::End(totals) => break totals,
        };
        if !store.admits_writes() {
            return Err(RestoreError::Full);
        }
        // The reader has checked that the header has both the range and the keyspace.
        let keyspaces = places.get(piece.range as usize);
        let keyspaces = keyspaces.map(Vec::as_slice).unwrap_or_default();
        let mut batch = WriteBatch::with_capacity(piece.rows.len());
        for row in piece.rows {
            if let Some(ks) = keyspaces.get(row.keyspace as usize) {
                batch.put(*ks, row.key, row.value);
            }
        }
        store.write_unsynced(batch)?;
        told(reader.seen());
    };
    timekeeper::go_on_from(store, reader.header())?;
    match from.read(&mut [0]) {
        Ok(0) => Ok((reader.header().clone(), totals)),
        Ok(_) => Err(RestoreError::Trailing),
        Err(error) => Err(ReadError::Io(error).into()),
    }
}

/// The keyspaces of each range in the header.
fn places(header: &Header, services: &[Keyspace]) -> Result<Vec<Vec<Keyspace>>, RestoreError> {
    let find = |name: &String| {
        let found = services.iter().find(|known| known.0 == name);
        found
            .copied()
            .ok_or_else(|| RestoreError::UnknownKeyspace(name.clone()))
    };
    let ranges = header.ranges.iter();
    ranges
        .map(|range| range.keyspaces.iter().map(find).collect::<Result<_, _>>())
        .collect()
}
