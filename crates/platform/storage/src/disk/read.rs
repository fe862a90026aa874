//! Reads rows from the engine's latest state.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use fjall::{AbstractTree as _, Readable};

use super::{Disk, Tables, detached};
use crate::{
    Direction, Keyspace, Read, Rows, StorageError,
    engine::{clamp_bounds, is_possible_key},
};

impl Read for Disk {
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let table = self.tables.rows(ks)?;
        if !is_possible_key(key) {
            return Ok(None);
        }
        let value = table
            .get(key)
            .map_err(|error| self.tables.suspicion.note(error))?;
        Ok(value.map(Bytes::from))
    }

    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Rows<'a> {
        let table = match self.tables.rows_to_scan(ks) {
            Ok(table) => table,
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        let tables = self.tables.clone(); // first, so that `reclaim` misses no open read
        match clamp_bounds(start, end) {
            // A snapshot is needed, because `range` of a keyspace also returns rows that are
            // written meanwhile.
            Some(bounds) => rows(
                self.snapshots.open().range::<&[u8], _>(table, bounds),
                direction,
                tables,
            ),
            None => Box::new(std::iter::empty()),
        }
    }

    fn removed(&self, ks: Keyspace) -> u64 {
        self.tables.tombstones(ks)
    }

    fn waypoint(&self, ks: Keyspace, key: &[u8]) -> Option<Bytes> {
        let version = self.tables.rows(ks).ok()?.tree.current_version();
        let all = version.iter_tables().filter_map(detached::waypoint_of);
        let next = all.filter(|it| it[..] > *key).min()?;
        Some(Bytes::from(next.clone()))
    }
}

pub(super) fn rows<'a>(iter: fjall::Iter, direction: Direction, tables: Arc<Tables>) -> Rows<'a> {
    let row = move |guard: fjall::Guard| {
        let tables = &tables; // owned by the closure, which marks this read as open for `reclaim`
        let (key, value) = guard
            .into_inner()
            .map_err(|error| tables.suspicion.note(error))?;
        Ok((Bytes::from(key), Bytes::from(value)))
    };
    match direction {
        Direction::Forward => Box::new(iter.map(row)),
        Direction::Backward => Box::new(iter.rev().map(row)),
    }
}
