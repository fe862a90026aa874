//! The rows that commands have written and that are not in the store yet.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bifrust_storage::{Keyspace, WriteBatch};
use bytes::Bytes;

/// What commands have made of a row.
pub(crate) enum Change {
    /// The store has no such row, so deleting it leaves nothing to write.
    New(Bytes),
    Put(Bytes),
    Deleted,
}

impl Change {
    pub(super) fn value(&self) -> Option<&Bytes> {
        match self {
            Self::New(value) | Self::Put(value) => Some(value),
            Self::Deleted => None,
        }
    }
}

/// The latest change of each row.
pub(crate) struct Changes {
    keyspaces: &'static [Keyspace],
    /// In the order of `keyspaces`.
    rows: Vec<BTreeMap<Bytes, Change>>,
    has_brief_rows: bool,
}

impl Changes {
    pub(crate) fn new(keyspaces: &'static [Keyspace]) -> Self {
        Self {
            keyspaces,
            rows: keyspaces.iter().map(|_| BTreeMap::new()).collect(),
            has_brief_rows: false,
        }
    }

    /// Number of rows that the store has to write.
    pub(crate) fn len(&self) -> usize {
        self.rows.iter().map(BTreeMap::len).sum()
    }

    /// Whether a command has called [`Rows::put_brief`](super::Rows::put_brief).
    pub(crate) fn has_brief_rows(&self) -> bool {
        self.has_brief_rows
    }

    pub(super) fn position(&self, ks: Keyspace) -> Option<usize> {
        self.keyspaces.iter().position(|known| *known == ks)
    }

    /// The changes of the keyspace at this position.
    pub(super) fn of(&self, at: usize) -> &BTreeMap<Bytes, Change> {
        &self.rows[at]
    }

    pub(super) fn set(&mut self, at: usize, key: Bytes, change: Change) {
        self.has_brief_rows |= matches!(change, Change::New(_));
        let mut earlier = match self.rows[at].entry(key) {
            Entry::Occupied(earlier) => earlier,
            Entry::Vacant(place) => {
                place.insert(change);
                return;
            }
        };
        let is_new = matches!(earlier.get(), Change::New(_));
        match change {
            Change::Deleted if is_new => earlier.remove(),
            Change::Deleted => earlier.insert(change),
            Change::New(value) | Change::Put(value) if is_new => earlier.insert(Change::New(value)),
            Change::New(value) | Change::Put(value) => earlier.insert(Change::Put(value)),
        };
    }

    /// Adds each row to `batch`, in the order of the keys.
    pub(crate) fn move_to(self, batch: &mut WriteBatch) {
        batch.reserve(self.len());
        for (ks, rows) in self.keyspaces.iter().zip(self.rows) {
            for (key, change) in rows {
                match change {
                    Change::New(value) | Change::Put(value) => batch.put(*ks, key, value),
                    Change::Deleted => batch.delete(*ks, key),
                }
            }
        }
    }
}
