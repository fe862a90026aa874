//! Rows that replicas keep in memory.

use super::*;
use crate::rows::meta;

impl Cluster {
    /// All replicas have applied `+late`, and none has stored it.
    fn with_deferred_row() -> (Self, usize) {
        let mut cluster = Self::new(3);
        let leader = cluster.leader();
        for text in ["*brief", "+late"] {
            cluster.execute(leader, text);
            cluster.ticks(2);
        }
        assert_eq!(cluster.stores(b"late"), [false; 3]);
        (cluster, leader)
    }

    fn stores(&self, key: &[u8]) -> [bool; 3] {
        [0, 1, 2].map(|at: usize| self.nodes[at].1.0.get(TOY, key).unwrap().is_some())
    }
}

#[test]
fn an_idle_range_stores_its_rows() {
    let (mut cluster, _) = Cluster::with_deferred_row();
    cluster.ticks(6);
    assert_eq!(cluster.stores(b"late"), [true; 3]);
}

#[test]
fn a_replica_stores_its_rows_on_request() {
    let (mut cluster, leader) = Cluster::with_deferred_row();
    let follower = (leader + 1) % 3;
    let applied = cluster.nodes[follower].0.status(RANGE).unwrap().applied;
    assert!(cluster.nodes[follower].0.store_rows(RANGE) < Some(applied));
    cluster.settle();
    assert_eq!(cluster.nodes[follower].0.store_rows(RANGE), Some(applied));
    assert!(cluster.stores(b"late")[follower]);
}

#[test]
fn a_replica_that_logs_a_change_of_replicas_stores_its_commit_index() {
    let (mut cluster, leader) = Cluster::with_deferred_row();
    let (core, disk, _) = &mut cluster.nodes[leader];
    let status = core.status(RANGE).unwrap();
    let mut target = [1, 2, 3].map(|id| (NodeId(id), Role::Voter));
    target[(leader + 1) % 3].1 = Role::Learner;
    core.change(RANGE, status.configuration, &target).unwrap();
    disk.0.write(core.turn(disk).batch).unwrap();
    assert!(core.status(RANGE).unwrap().last > status.last);
    let stored = meta::progress(disk.read(), RANGE).unwrap();
    assert_eq!(stored.commit, status.commit);
}
