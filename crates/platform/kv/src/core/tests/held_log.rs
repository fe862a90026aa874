//! Replicas that lag by more than the others have in memory.

use std::ops::Bound::Unbounded;

use bifrust_storage::{Direction, Keyspace};

use super::*;
use crate::KV_STAGING;
use crate::rows::{log, meta};

/// About 60 commands.
const HELD_BYTES: u64 = 2_500;

/// The node that lags.
pub(super) const LATE: usize = 2;

impl Cluster {
    /// Three nodes, of which [`LATE`] is down. Returns the leader too.
    fn with_short_logs() -> (Self, usize) {
        let mut cluster = Self::new(3);
        (0..3).for_each(|node| cluster.reopen_with_short_log(node));
        cluster.dead.push(LATE);
        let leader = cluster.leader();
        (cluster, leader)
    }

    /// [`LATE`] has fetched a part of a snapshot, one row per tick.
    pub(super) fn with_copy() -> (Self, usize) {
        let (mut cluster, leader) = Self::with_short_logs();
        cluster.put_rows(leader, 0..120);
        cluster.nodes[leader].0.split_large(RANGE, u64::MAX);
        cluster.ticks(2);
        cluster.dead.clear();
        cluster.ticks(50);
        assert_eq!(cluster.nodes[LATE].0.copies().len(), 1);
        (cluster, leader)
    }

    fn reopen_with_short_log(&mut self, node: usize) {
        let mut config = Config::default();
        config.replication.memory_bytes = 2_000;
        config.replication.log_bytes_held = HELD_BYTES;
        config.replication.message_bytes_max = 100;
        config.replication.piece_bytes_max = 1;
        config.replication.copy_bytes_per_tick = 1;
        let (core, disk, handles) = &mut self.nodes[node];
        (*core, *handles) = open_with(config, NodeId(node as u128 + 1), disk, channel().0);
    }

    fn put_rows(&mut self, leader: usize, numbers: std::ops::Range<usize>) {
        for number in numbers {
            self.execute(leader, &format!("+{number:04}"));
            self.settle();
        }
        self.ticks(1);
    }

    pub(super) fn stored(&self, node: usize, ks: Keyspace) -> usize {
        self.nodes[node]
            .1
            .0
            .range(ks, Unbounded, Unbounded, Direction::Forward)
            .count()
    }

    /// The rows of [`LATE`], and the snapshots that it has installed.
    pub(super) fn late(&self) -> (usize, u64) {
        (
            self.stored(LATE, TOY),
            self.nodes[LATE].0.status(RANGE).unwrap().installed,
        )
    }
}

#[test]
fn a_restarted_follower_that_takes_the_lead_serves_a_late_replica_from_its_disk() {
    let (mut cluster, leader) = Cluster::with_short_logs();
    let follower = 1 - leader;
    cluster.put_rows(leader, 0..50);
    let read = cluster.nodes[follower].1.read();
    let first = meta::progress(read, RANGE).unwrap().log_first;
    assert!(log::load(read, RANGE, first - 1).unwrap().len() < 10);
    cluster.reopen_with_short_log(follower);
    cluster.dead = vec![leader];
    cluster.ticks(50);
    assert_eq!(cluster.late(), (50, 0));

    cluster.dead.clear();
    cluster.ticks(80);
    assert_eq!([0, 1, 2].map(|node| cluster.stored(node, RAFT_LOG)), [0; 3]);
}

#[test]
fn a_held_log_stays_within_its_limit_and_half_of_the_spare_disk() {
    let (mut cluster, leader) = Cluster::with_short_logs();
    cluster.put_rows(leader, 0..120);
    for (spare_disk_bytes, limit) in [(u64::MAX, HELD_BYTES), (2_000, 1_000), (0, 0)] {
        for node in 0..2 {
            let conditions = Conditions {
                spare_disk_bytes,
                ..Conditions::default()
            };
            cluster.nodes[node].0.handle_conditions(conditions);
            cluster.ticks(1);
            let held = cluster.nodes[node].0.held_log_bytes();
            assert!((limit * 3 / 4..=limit).contains(&held), "{held} of {limit}");
            assert!((cluster.stored(node, RAFT_LOG) as u64) < 10 + limit / 30);
        }
    }
}

#[test]
fn one_copy_suffices_beside_many_writes_and_a_restart_during_its_installation() {
    let (mut cluster, leader) = Cluster::with_copy();
    cluster.put_rows(leader, 120..300);
    cluster.ticks(120);
    assert!(cluster.nodes[LATE].0.status(RANGE).unwrap().is_installing);
    assert!(cluster.nodes[leader].0.survey()[0].is_copied);
    cluster.reopen_with_short_log(LATE);
    cluster.ticks(120);
    assert_eq!(cluster.late(), (300, 1));
}

#[test]
fn a_copy_outlasts_a_change_of_leader_and_ends_when_it_has_predicted() {
    let (mut cluster, leader) = Cluster::with_copy();
    let (_, progress) = cluster.nodes[LATE].0.copies()[0];
    assert!(
        (15..25).contains(&progress.percent().unwrap()),
        "{progress:?}"
    );
    let next = cluster.nodes[1 - leader].0.status(RANGE).unwrap().replica;
    cluster.nodes[leader].0.transfer(RANGE, next);
    assert_eq!(cluster.leader(), 1 - leader);
    cluster.put_rows(1 - leader, 120..140);
    cluster.ticks(progress.seconds_left().unwrap() as usize * 10 - 20);
    assert_eq!(cluster.late().1, 0);
    cluster.ticks(40);
    assert_eq!(cluster.late(), (140, 1));
    assert_eq!(cluster.nodes[LATE].0.copies(), []);
}

#[test]
fn the_staged_rows_of_an_abandoned_copy_are_removed() {
    let (mut cluster, _) = Cluster::with_copy();
    cluster.away = Some(LATE);
    cluster.reopen_with_short_log(LATE);
    assert!(cluster.stored(LATE, KV_STAGING) > 0);
    cluster.ticks(60);
    assert_eq!(cluster.stored(LATE, KV_STAGING), 0);
}
