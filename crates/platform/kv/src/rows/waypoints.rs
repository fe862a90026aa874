//! A snapshot with waypoints, for the tests of copies and backups.

use std::ops::Bound;

use bifrust_model::NodeId;
use bifrust_storage::{
    Direction, Engine as _, Keyspace, Read, Rows, StorageError, WriteBatch, open_memory,
};
use bytes::Bytes;

use crate::KV_META;
use crate::descriptor::{Descriptor, RangeId};

pub(crate) const ROWS: Keyspace = Keyspace("test.rows");

/// The keys of the range, from one waypoint to the next.
pub(crate) const PAGES: [&[u8]; 3] = [&[15, 20], &[], &[31]];

/// A range from the key 15 to 35, in a snapshot where every tenth key is a waypoint.
pub(crate) fn range() -> (Box<dyn Read>, Descriptor) {
    let (engine, mut batch) = (open_memory(&[ROWS, KV_META]), WriteBatch::new());
    for key in [14, 15, 20, 31, 35] {
        batch.put(ROWS, vec![key], "x");
    }
    engine.write(batch).expect("the rows are valid");
    let mut range = Descriptor::whole(RangeId(1), &[NodeId(1)]);
    (range.bounds.start, range.bounds.end) = (vec![15].into(), Some(vec![35].into()));
    (Box::new(Snapshot(engine.snapshot())), range)
}

struct Snapshot(Box<dyn Read>);

impl Read for Snapshot {
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.0.get(ks, key)
    }

    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Rows<'a> {
        self.0.range(ks, start, end, direction)
    }

    fn waypoint(&self, _: Keyspace, key: &[u8]) -> Option<Bytes> {
        Some(vec![(key[0] + 1).next_multiple_of(10)].into())
    }
}
