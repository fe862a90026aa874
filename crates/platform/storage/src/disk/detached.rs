//! Snapshots for long reads, such as backups, copies and checks.
//!
//! A version is the set of tables and memtables that a keyspace has between two flushes or compactions. While a snapshot
//! of the engine is open, the engine keeps every later version of every keyspace. A detached snapshot holds the one
//! version that it reads, and the engine does not know of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use fjall::{AbstractTree as _, SeqNo, Snapshot};
use lsm_tree::{InternalValue, TableId, Tree, UserKey};

use super::{Table, Tables, checksums::Suspicion, retired::Retired};
use crate::engine::{Bounds, is_possible_key};
use crate::{Direction, Keyspace, Rows, StorageError};

/// Size from which the end of a table is a [waypoint](crate::Read::waypoint).
const WAYPOINT_BYTES: u64 = 1 << 20;

/// The last key of a table, if the table is large.
pub(super) fn waypoint_of(table: &lsm_tree::Table) -> Option<&UserKey> {
    let key = table.metadata.key_range.max();
    (table.metadata.file_size >= WAYPOINT_BYTES && is_possible_key(key)).then_some(key)
}

type Entries = Box<dyn DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>>>;

/// Reads a version. Only a closure can own one, because `lsm-tree` does not export the type.
pub(super) type VersionReader = Box<dyn Fn(Bounds<'_>) -> Entries + Send + Sync>;

/// The tables of a keyspace that detached snapshots keep on disk. Each such snapshot holds a clone.
#[derive(Clone, Default)]
pub(super) struct Pins(Arc<AtomicU64>);

impl Pins {
    /// Whether the keyspace has a detached snapshot.
    pub(super) fn is_held(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// No detached snapshot has the table with this number or a later one.
    pub(super) fn first_unpinned(&self) -> TableId {
        if self.is_held() {
            self.0.load(Ordering::Relaxed)
        } else {
            0
        }
    }
}

/// The versions of some keyspaces at one moment.
pub(super) struct Detached(Vec<Version>);

pub(super) struct Version {
    keyspace: Keyspace,
    reader: VersionReader,
    /// The last keys of the large tables, in ascending order.
    waypoints: Vec<Bytes>,
    suspicion: Arc<Suspicion>,
    retired: Retired,
    _pins: Pins,
    /// Keeps the engine's folder locked, because a new start would remove replaced tables.
    _rows: fjall::Keyspace,
}

impl Detached {
    pub(super) fn new(snapshot: &Snapshot, tables: &Tables, keyspaces: &[Keyspace]) -> Self {
        let wanted = (tables.all.iter()).filter(|table| keyspaces.contains(&table.keyspace));
        let version = |table| Version::new(table, snapshot.seqno(), tables.suspicion.clone());
        Self(wanted.map(version).collect())
    }

    pub(super) fn find(&self, ks: Keyspace) -> Result<&Version, StorageError> {
        let found = self.0.iter().find(|version| version.keyspace == ks);
        found.ok_or(StorageError::UnknownKeyspace(ks.0))
    }
}

impl Drop for Detached {
    fn drop(&mut self) {
        for version in self.0.drain(..) {
            version.retired.add_version(version.reader);
        }
    }
}

impl Version {
    /// A snapshot of the engine must be open at `seqno`.
    fn new(table: &Table, seqno: SeqNo, suspicion: Arc<Suspicion>) -> Self {
        let tree = &table.rows.tree;
        let version = (tree.get_version_history_lock()).get_version_for_snapshot(seqno);
        (table.pins.0).fetch_max(tree.next_table_id(), Ordering::Relaxed);
        let reader = move |(start, end): Bounds<'_>| -> Entries {
            let bounds = (start.map(<[u8]>::to_vec), end.map(<[u8]>::to_vec));
            let version = version.clone();
            Box::new(Tree::create_internal_range::<Vec<u8>, _>(
                version, &bounds, seqno, None,
            ))
        };
        // The tables of `version` are private. The current ones are the same, or have their rows.
        let mut waypoints: Vec<_> = (tree.current_version().iter_tables())
            .filter_map(waypoint_of)
            .map(|key| Bytes::from(key.clone()))
            .collect();
        waypoints.sort_unstable();
        Self {
            waypoints,
            keyspace: table.keyspace,
            reader: Box::new(reader),
            suspicion,
            retired: table.retired.clone(),
            _pins: table.pins.clone(),
            _rows: table.rows.clone(),
        }
    }

    pub(super) fn waypoint(&self, key: &[u8]) -> Option<Bytes> {
        let next = self.waypoints.partition_point(|it| **it <= *key);
        self.waypoints.get(next).cloned()
    }

    pub(super) fn range(&self, bounds: Bounds<'_>, direction: Direction) -> Rows<'_> {
        let rows = (self.reader)(bounds).map(|entry| {
            let entry = entry.map_err(|error| self.suspicion.note(error.into()))?;
            Ok((Bytes::from(entry.key.user_key), Bytes::from(entry.value)))
        });
        match direction {
            Direction::Forward => Box::new(rows),
            Direction::Backward => Box::new(rows.rev()),
        }
    }
}
