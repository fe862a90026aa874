//! The nodes that may have a lease on the routes of a range, in one row for each range.

use std::ops::Bound;

use bifrust_kv::{Bounds, Rows};
use bifrust_lease::{Roster, RosterCommand};
use bifrust_storage::{Direction, Keyspace, Read, StorageError};
use bytes::Bytes;

use super::damaged;

/// Keyspace of the rosters. A node without a cluster stores nothing here.
pub(super) const NODES: Keyspace = Keyspace("dist_nodes");

/// Key of the first range's roster. That of any other range has the first key of the range.
const FIRST_ROSTER: &[u8] = &[0; 8];

const ALL: Bound<&[u8]> = Bound::Unbounded;

/// Key of the roster of the range with these keys.
pub(crate) fn roster_key(keys: &Bounds) -> Bytes {
    if keys.start.is_empty() {
        Bytes::from_static(FIRST_ROSTER)
    } else {
        keys.start.clone()
    }
}

/// Reads the roster of the range.
pub(super) fn roster(read: &dyn Read) -> Result<Roster, StorageError> {
    match read.range(NODES, ALL, ALL, Direction::Forward).next() {
        Some(row) => {
            let (key, value) = row?;
            Roster::decode(value).map_err(|error| damaged(&key, &error))
        }
        None => Ok(Roster::default()),
    }
}

/// Applies a change of the roster.
pub(super) fn change(rows: &mut Rows<'_>, command: RosterCommand) {
    let (key, mut roster) = find(rows);
    roster.apply(command);
    rows.put(NODES, key, roster.encode());
}

/// The range is split at this key: copies the roster for the new range.
pub(super) fn copy(rows: &mut Rows<'_>, at: &Bytes) {
    let (_, roster) = find(rows);
    rows.put(NODES, at.clone(), roster.encode());
}

/// The roster of the range and its key.
fn find(rows: &Rows<'_>) -> (Bytes, Roster) {
    let Some((key, value)) = rows.range(NODES, ALL, ALL, Direction::Forward).next() else {
        return (Bytes::from_static(FIRST_ROSTER), Roster::default());
    };
    let roster = Roster::decode(value).unwrap_or_else(|error| {
        tracing::error!(%error, "could not decode the list of nodes that keep subscription routes in memory; each of these nodes registers again");
        Roster::default()
    });
    (Bytes::copy_from_slice(&key), roster)
}
