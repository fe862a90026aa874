use super::*;

impl Cluster {
    fn split(&mut self, leader: usize, key: &str) -> RangeId {
        let core = &mut self.nodes[leader].0;
        let boundary = core.status(RANGE).unwrap().boundary;
        core.split(RANGE, boundary, key.as_bytes()).unwrap()
    }

    fn rows(&self, node: usize) -> usize {
        let all = std::ops::Bound::Unbounded;
        let forward = bifrust_storage::Direction::Forward;
        self.nodes[node].1.0.range(TOY, all, all, forward).count()
    }

    fn may_read(&mut self, node: usize, range: RangeId, key: &str) -> Result<(), ExecuteError> {
        let (tell, told) = channel();
        let done = Box::new(move |outcome| tell.send(outcome).unwrap_or_default());
        let (core, _, handles) = &mut self.nodes[node];
        handles.lock()[&range].read(key.as_bytes(), done);
        core.handle_arrivals(range);
        self.settle();
        told.try_recv().unwrap()
    }
}

#[test]
fn after_a_split_both_ranges_continue_on_the_same_rows() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    for text in ["+a", "+b", "+x", "+y", "+z"] {
        cluster.execute(leader, text);
        cluster.settle();
    }
    let child = cluster.split(leader, "x");
    let next = cluster.leader_of(child);
    assert_eq!(next, leader, "the leader of the range leads both parts");
    assert_eq!([0, 1, 2].map(|node| cluster.rows(node)), [5; 3]);
    let told = cluster.execute_in(next, child, "+xy");
    cluster.settle();
    assert_eq!(told.try_recv().unwrap(), Ok(4));
    let told = cluster.execute(leader, "+c");
    cluster.settle();
    assert_eq!(told.try_recv().unwrap(), Ok(3));
    let told = cluster.execute(leader, "+x");
    assert_eq!(told.try_recv().unwrap(), Err(ExecuteError::Elsewhere));
    assert_eq!(cluster.may_read(leader, RANGE, "b"), Ok(()));
    assert_eq!(cluster.may_read(leader, child, "z"), Ok(()));
    let elsewhere = Err(ExecuteError::Elsewhere);
    assert_eq!(cluster.may_read(leader, child, "b"), elsewhere);
    let bounds = |range| cluster.nodes[0].0.bounds(range).unwrap();
    assert!(bounds(RANGE).contains(b"w") && !bounds(RANGE).contains(b"x"));
    assert!(bounds(child).contains(b"x") && !bounds(child).contains(b"w"));
}

#[test]
fn a_split_is_proposed_again_until_the_service_has_prepared_it() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    for text in ["+=1", "+=2", "+=3", "+a", "+z"] {
        cluster.execute(leader, text);
        cluster.settle();
    }
    let child = cluster.split(leader, "x");
    assert_eq!(cluster.leader_of(child), leader);
    assert_eq!([0, 1, 2].map(|node| cluster.rows(node)), [2; 3]);
}

#[test]
fn commands_wait_for_the_first_leader_of_a_new_range() {
    for leader in 0..3 {
        let mut cluster = Cluster::new(3);
        let first = cluster.leader();
        cluster.nodes[first].0.transfer(RANGE, leader as u64 + 1);
        cluster.ticks(5);
        // The first node takes its turns first. As the leader it asks for votes before the others
        // have split.
        let child = cluster.split(leader, "x");
        while cluster.nodes[leader].0.status(child).is_none() {
            assert!(cluster.step());
        }
        assert!(!cluster.nodes[leader].0.status(child).unwrap().is_leading);
        let told = cluster.execute_in(leader, child, "+z");
        cluster.settle();
        assert_eq!(told.try_recv().unwrap(), Ok(1));
        assert!(cluster.nodes[leader].0.status(child).unwrap().is_leading);
    }
}

#[test]
fn commands_do_not_wait_forever_for_the_leader_of_a_new_range() {
    let mut cluster = Cluster::new(2);
    let leader = cluster.leader();
    let child = cluster.split(leader, "x");
    while cluster.nodes[leader].0.status(child).is_none() {
        assert!(cluster.step());
    }
    cluster.away = Some(1 - leader);
    let told = cluster.execute_in(leader, child, "+z");
    cluster.ticks(5);
    assert!(told.try_recv().is_err(), "it waits");
    cluster.ticks(10);
    assert_eq!(told.try_recv().unwrap(), Err(ExecuteError::NotLeader));
}

#[test]
fn a_command_between_the_proposal_of_a_split_and_the_split_is_not_applied() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let child = cluster.split(leader, "x");
    let told = cluster.execute(leader, "+z");
    cluster.settle();
    assert_eq!(told.try_recv().unwrap(), Err(ExecuteError::Elsewhere));
    assert!(cluster.nodes[leader].0.status(child).is_some());
}

#[test]
fn a_split_for_old_bounds_is_refused_and_reported() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let child = cluster.split(leader, "x");
    let second = cluster.split(leader, "m"); // Proposed before the first split is applied.
    cluster.settle();
    let core = &mut cluster.nodes[leader].0;
    assert!(core.status(child).is_some() && core.status(second).is_none());
    assert_eq!(core.split(RANGE, 1, b"m"), Err(SplitError::Stale));
    assert_eq!(core.split(RANGE, 2, b"y"), Err(SplitError::Nowhere));
    let unsplit = Event::SplitRefused {
        range: RANGE,
        why: SplitError::Stale,
    };
    assert!(cluster.events.contains(&unsplit));
    assert!(cluster.events.contains(&Event::Split {
        range: RANGE,
        child
    }));
}

#[test]
fn a_node_that_splits_later_keeps_its_rows_until_then() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    for text in ["+a", "+y", "+z"] {
        cluster.execute(leader, text);
        cluster.settle();
    }
    cluster.ticks(5);
    let late = (leader + 1) % 3;
    cluster.away = Some(late);
    let child = cluster.split(leader, "x");
    let next = cluster.leader_of(child);
    cluster.execute_in(next, child, "-y");
    cluster.ticks(5);
    // The leader of the new range invites the node, where the old range still has its keys.
    let join = Message {
        range: child.0,
        to: late as u64 + 1,
        from: next as u64 + 1,
        term: 2,
        body: Some(crate::group::Body::Join(crate::group::Join {
            service: "toy".to_owned(),
            descriptor: crate::rows::meta::descriptor(&cluster.nodes[next].1.0, child)
                .unwrap()
                .encode(),
        })),
    };
    let (core, disk, _) = &mut cluster.nodes[late];
    core.handle_message(NodeId(next as u128 + 1), join);
    while core.has_work() {
        let work = core.turn(disk);
        disk.0.write(work.batch).unwrap();
    }
    assert!(core.status(child).is_none());
    assert_eq!(cluster.rows(late), 3);
    cluster.away = None;
    cluster.ticks(50);
    assert!(cluster.nodes[late].0.status(child).is_some());
    assert_eq!([0, 1, 2].map(|node| cluster.rows(node)), [2; 3]);
}

#[test]
fn a_node_that_starts_again_has_both_ranges() {
    let mut cluster = Cluster::new(1);
    let leader = cluster.leader();
    cluster.execute(leader, "+a");
    cluster.settle();
    let child = cluster.split(leader, "x");
    cluster.settle();
    let (_, disk, _) = cluster.nodes.remove(0);
    disk.0.sync().unwrap();
    let disk = Rows(disk.0.crash(0).unwrap());
    let (core, _) = open(NodeId(1), &disk, channel().0);
    assert_eq!(core.ranges().collect::<Vec<_>>(), {
        let mut ranges = vec![RANGE, child];
        ranges.sort();
        ranges
    });
}

/// The state after a split if the original range had left two of the nodes before they applied it.
#[test]
fn the_only_replica_with_rows_wins_the_election_and_sends_them_to_the_others() {
    let mut cluster = Cluster::found(1, 3, 3);
    assert_eq!(cluster.leader(), 0);
    cluster.execute(0, "+a");
    cluster.ticks(50);
    assert_eq!([0, 1, 2].map(|node| cluster.rows(node)), [1; 3]);
}

#[test]
fn replicas_without_rows_do_not_lead() {
    let mut cluster = Cluster::found(1, 3, 3);
    // The first node asks for votes, and invites the nodes that do not answer.
    while cluster.nodes[2].0.invitations.is_empty() {
        if !cluster.step() {
            cluster.nodes[0].0.handle_tick();
        }
    }
    assert!(cluster.nodes[0].0.status(RANGE).unwrap().leader.is_none());
    cluster.away = Some(0);
    cluster.ticks(200);
    let leads = |node: usize| cluster.nodes[node].0.status(RANGE).unwrap().leader;
    assert_eq!([1, 2].map(leads), [None; 2]);
    cluster.away = None;
    assert_eq!(cluster.leader(), 0);
}

#[test]
fn a_replica_that_knows_only_former_replicas_finds_the_current_ones() {
    let mut cluster = Cluster::with(2, 4);
    let leader = cluster.leader();
    let late = 1 - leader;
    let node = |at: usize| NodeId(at as u128 + 1);
    let (voter, learner) = (Role::Voter, Role::Learner);
    let change = |cluster: &mut Cluster, by: usize, roles: &[(usize, Role)]| {
        let target: Vec<_> = roles.iter().map(|(at, role)| (node(*at), *role)).collect();
        let core = &mut cluster.nodes[by].0;
        let configuration = core.status(RANGE).unwrap().configuration;
        core.change(RANGE, configuration, &target).unwrap();
        cluster.ticks(100);
    };
    change(&mut cluster, leader, &[(leader, voter), (late, learner)]);
    cluster.away = Some(late);
    change(
        &mut cluster,
        leader,
        &[(leader, voter), (late, learner), (2, learner)],
    );
    change(&mut cluster, leader, &[(leader, voter), (2, voter)]);
    let next = cluster.nodes[2].0.status(RANGE).unwrap().replica;
    cluster.nodes[leader].0.transfer(RANGE, next);
    cluster.ticks(100);
    change(&mut cluster, 2, &[(2, voter)]);
    assert!(cluster.nodes[leader].0.status(RANGE).is_none());
    assert!(cluster.nodes[late].0.status(RANGE).is_some());
    cluster.away = None;
    cluster.ticks(200);
    assert!(cluster.nodes[late].0.status(RANGE).is_none());
}

#[test]
fn a_new_range_permits_reads_after_its_first_term_ended_with_an_open_question() {
    use crate::group::{Body, Heartbeat};

    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let child = cluster.split(leader, "x");
    cluster.settle();
    let status = cluster.nodes[leader].0.status(child).unwrap();
    assert!(status.is_leading);

    cluster.away = Some(leader);
    let (core, _, handles) = &mut cluster.nodes[leader];
    handles.lock()[&child].read(b"z", Box::new(|_| ()));
    core.handle_arrivals(child);
    cluster.settle();
    cluster.away = None;

    // A later term without a leader, before the first tick of the new range.
    let other = (leader + 1) % 3;
    let reply = Message {
        range: child.0,
        to: status.replica,
        from: cluster.nodes[other].0.status(child).unwrap().replica,
        term: status.term + 1,
        body: Some(Body::HeartbeatReply(Heartbeat::default())),
    };
    // The followers have not heard of their leader for long enough to vote again.
    cluster.dead = vec![leader];
    cluster.ticks(10);
    cluster.dead.clear();
    (cluster.nodes[leader].0).handle_message(NodeId(other as u128 + 1), reply);
    cluster.settle();
    assert!(!cluster.nodes[leader].0.status(child).unwrap().is_leading);
    cluster.nodes[leader].0.handle_tick();
    cluster.settle();
    assert!(cluster.nodes[leader].0.status(child).unwrap().is_leading);
    assert_eq!(cluster.may_read(leader, child, "z"), Ok(()));
}
