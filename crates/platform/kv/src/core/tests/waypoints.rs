//! All ranges wait for a scan on the replicas' thread, so none may pass a waypoint.

use std::ops::{Bound, RangeBounds};

use bifrust_storage::{Direction, Keyspace, StorageError};

use super::held_log::LATE;
use super::*;
use crate::KV_STAGING;

/// A disk that fails the forward scans that pass a waypoint.
pub(super) struct Waypoints<'a>(pub(super) &'a Rows);

fn waypoints(ks: Keyspace) -> Vec<Vec<u8>> {
    let numbers = [7, 30, 500, 600].into_iter();
    let key = |number: u64| match ks {
        TOY => Some(format!("{number:04}").into_bytes()),
        KV_STAGING => Some([RANGE.0, number].map(u64::to_be_bytes).concat()),
        _ => None,
    };
    numbers.filter_map(key).collect()
}

impl Read for Waypoints<'_> {
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.0.read().get(ks, key)
    }

    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> bifrust_storage::Rows<'a> {
        let passes = |key: &[u8]| {
            RangeBounds::<[u8]>::contains(&(start, end), key) && end != Bound::Included(key)
        };
        let is_long = waypoints(ks).iter().any(|key| passes(key));
        assert!(!is_long || direction == Direction::Backward, "{ks:?}");
        self.0.read().range(ks, start, end, direction)
    }

    fn waypoint(&self, ks: Keyspace, key: &[u8]) -> Option<Bytes> {
        let next = waypoints(ks).into_iter().find(|it| it[..] > *key);
        next.map(Bytes::from)
    }
}

impl Disk for Waypoints<'_> {
    fn read(&self) -> &dyn Read {
        self
    }

    fn snapshot(&self) -> Box<dyn Read> {
        self.0.snapshot()
    }
}

#[test]
fn a_measurement_pauses_at_waypoints_and_counts_each_row_once() {
    let mut cluster = Cluster::new(1);
    let leader = cluster.leader();
    for number in 0..40 {
        cluster.execute(leader, &format!("+{number:04}"));
    }
    cluster.ticks(20);
    cluster.with_waypoints = Some(leader);
    cluster.nodes[leader].0.split_large(RANGE, u64::MAX);
    for expected in [None, Some(40 * 9)] {
        cluster.ticks(3);
        assert_eq!(cluster.nodes[leader].0.survey()[0].bytes, expected);
    }
}

#[test]
fn an_installation_replaces_all_rows_between_waypoints() {
    let (mut cluster, _) = Cluster::with_copy();
    let mut old = WriteBatch::new();
    for key in ["0500", "0501", "0700"] {
        old.put(TOY, key, "old");
    }
    cluster.nodes[LATE].1.0.write(old).unwrap();
    cluster.with_waypoints = Some(LATE);
    cluster.ticks(240);
    assert_eq!(cluster.late(), (120, 1));
}

#[test]
fn a_replica_with_staged_rows_is_opened_and_deleted_between_waypoints() {
    let (cluster, _) = Cluster::with_copy();
    let disk = &cluster.nodes[LATE].1;
    let id = cluster.nodes[LATE].0.status(RANGE).unwrap().replica;
    let (mut batch, mut rest) = (WriteBatch::new(), meta::descriptor(&disk.0, RANGE).unwrap());
    rest.replicas.retain(|one| one.id != id);
    meta::note_excluded(&mut batch, &rest, id, true);
    batch.put(TOY, "0501", "old");
    disk.0.write(batch).unwrap();
    let mut core = Core::new(NodeId(LATE as u128 + 1), Config::default(), 7);
    (core.serve(&Waypoints(disk), || Toy, |_, _| {}, |_, _| {})).unwrap();
    let is_deleted = (0..20).any(|_| {
        core.handle_tick();
        let work = core.turn(&Waypoints(disk));
        disk.0.write(work.batch).unwrap();
        work.events.contains(&Event::Deleted(RANGE))
    });
    assert!(is_deleted);
    assert_eq!([TOY, KV_STAGING].map(|ks| cluster.stored(LATE, ks)), [0; 2]);
}
