//! Ranges without traffic.

use super::*;
use crate::group::{Body, NodeHeartbeat};

impl Cluster {
    /// Lets time pass for some nodes; the others are dead.
    fn tick(&mut self, nodes: &[usize]) {
        for node in nodes {
            self.nodes[*node].0.handle_tick();
        }
        self.settle();
    }

    fn sleepers(&self) -> usize {
        let status = self.nodes.iter().map(|node| node.0.status(RANGE));
        status.flatten().filter(|status| status.is_asleep).count()
    }

    /// Waits until all three replicas sleep. Returns the leader.
    fn fall_asleep(&mut self) -> usize {
        let leader = self.leader();
        let ticks = (0..200).find(|_| {
            self.tick(&[0, 1, 2]);
            self.sleepers() == 3
        });
        assert!(ticks.is_some(), "they do not sleep");
        leader
    }
}

#[test]
fn a_range_without_traffic_costs_one_heartbeat_per_pair_of_nodes() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.fall_asleep();
    let mut said = vec![0; 3];
    for _ in 0..300 {
        for (at, said) in said.iter_mut().enumerate() {
            let (core, disk, _) = &mut cluster.nodes[at];
            core.handle_tick();
            let work = core.turn(disk);
            assert!(work.batch.is_empty() && !work.needs_sync && !core.has_work());
            *said += work.messages.len();
            for (to, message) in work.messages {
                assert!(
                    matches!(message.body, Some(Body::NodeHeartbeat(_))),
                    "{message:?}"
                );
                let (core, _, _) = &mut cluster.nodes[to.0 as usize - 1];
                core.handle_message(NodeId(at as u128 + 1), message);
                assert!(!core.has_work());
            }
        }
    }
    assert_eq!(cluster.sleepers(), 3);
    let expected = (0..3).map(|node| if node == leader { 200 } else { 100 });
    assert_eq!(said, expected.collect::<Vec<_>>());
}

#[test]
fn a_command_wakes_a_range_and_reaches_all_replicas() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.fall_asleep();
    let told = cluster.execute(leader, "+a");
    cluster.settle();
    assert_eq!(told.try_recv().unwrap(), Ok(1));
    assert_eq!(cluster.sleepers(), 0);
    assert_eq!(cluster.fall_asleep(), leader);
    for (_, disk, _) in &cluster.nodes {
        assert_eq!(disk.0.get(TOY, b"a").unwrap().unwrap(), "+a");
    }
}

#[test]
fn a_read_of_a_range_that_slept_waits_for_a_quorum() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.fall_asleep();
    let (tell, read) = channel();
    let done = Box::new(move |outcome| tell.send(outcome).unwrap_or_default());
    let (core, disk, handles) = &mut cluster.nodes[leader];
    handles.lock()[&RANGE].read(b"a", done);
    core.handle_arrivals(RANGE);
    let work = core.turn(disk);
    assert_eq!(work.messages.len(), 2);
    let questions = work.messages.clone();
    work.finish();
    assert!(read.try_recv().is_err());
    let from = NodeId(leader as u128 + 1);
    for (to, question) in questions {
        let (core, _, _) = &mut cluster.nodes[to.0 as usize - 1];
        core.handle_message(from, question);
    }
    cluster.settle();
    assert_eq!(read.try_recv().unwrap(), Ok(()));
}

#[test]
fn followers_wake_and_elect_a_leader_when_the_node_of_the_old_one_is_silent() {
    let mut cluster = Cluster::new(3);
    let dead = cluster.fall_asleep();
    let others: Vec<_> = (0..3).filter(|node| *node != dead).collect();
    let disk = Rows(cluster.nodes[dead].1.0.crash(0).unwrap());
    let (core, _) = open(
        NodeId(99),
        &Rows(Journaled::new(&all_keyspaces())),
        channel().0,
    );
    cluster.nodes[dead].0 = core; // A node without replicas sends nothing.
    let leads = |node: &(Core, _, _)| node.0.status(RANGE).is_some_and(|one| one.is_leading);
    let ticks = (1..100).find(|_| {
        cluster.tick(&others);
        cluster.nodes.iter().any(leads)
    });
    // One election timeout of silence, and at most as long again until the first election.
    assert!(ticks.is_some_and(|ticks| ticks <= 24), "{ticks:?}");

    let (core, handles) = open(NodeId(dead as u128 + 1), &disk, channel().0);
    cluster.nodes[dead] = (core, disk, handles);
    assert_ne!(cluster.fall_asleep(), dead);
}

#[test]
fn a_restarted_node_joins_again_and_its_range_goes_back_to_sleep() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.fall_asleep();
    let again = (leader + 1) % 3;
    let disk = Rows(cluster.nodes[again].1.0.crash(0).unwrap());
    let (core, handles) = open(NodeId(again as u128 + 1), &disk, channel().0);
    cluster.nodes[again] = (core, disk, handles);
    let term = cluster.nodes[leader].0.status(RANGE).unwrap().term;
    assert_eq!(cluster.fall_asleep(), leader);
    assert_eq!(cluster.nodes[again].0.status(RANGE).unwrap().term, term);
}

#[test]
fn a_follower_that_sleeps_alone_wakes_after_a_while() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.fall_asleep();
    // Its replica stops. The others hear only that the node is alive.
    let (core, disk, _) = &mut cluster.nodes[leader];
    core.stop(RANGE, "for a test".to_owned());
    core.turn(disk);
    for _ in 0..200 {
        let follower = (leader + 1) % 3;
        let node_heartbeat = NodeHeartbeat { ranges: 0 };
        let (core, _, _) = &mut cluster.nodes[follower];
        core.handle_message(
            NodeId(leader as u128 + 1),
            Message::node_heartbeat(node_heartbeat),
        );
        cluster.tick(&[follower]);
    }
    assert!(cluster.leader() != leader);
}

#[test]
fn a_sleeping_replica_that_takes_turns_still_notices_silence() {
    let mut cluster = Cluster::new(3);
    let dead = cluster.fall_asleep();
    let follower = (dead + 1) % 3;
    for _ in 0..12 {
        // For example, to tell a former replica that it is not needed.
        cluster.nodes[follower].0.due.insert(RANGE);
        cluster.tick(&[follower]);
    }
    let status = cluster.nodes[follower].0.status(RANGE).unwrap();
    assert!(!status.is_asleep);
}
