use super::*;

/// Ticks after which survivors have noticed the failure, and a recovery has ended.
const LONG: usize = 50;

impl Cluster {
    fn command(&mut self, at: usize, intent: Intent, lost: &[usize]) -> Receiver<RecoveryReport> {
        let (tell, told) = channel();
        let node = |at: &usize| NodeId(*at as u128 + 1);
        let lost: Vec<_> = lost.iter().map(node).collect();
        let done = Box::new(move |report| tell.send(report).unwrap_or_default());
        let all: Vec<_> = (0..self.nodes.len()).map(|at| node(&at)).collect();
        let core = &mut self.nodes[at].0;
        core.recover(RANGE, intent, &lost, &all, done);
        told
    }

    fn recover(&mut self, at: usize, lost: &[usize]) -> Result<(), RecoveryError> {
        let told = self.command(at, Intent::Recover, lost);
        self.ticks(LONG);
        told.try_recv().unwrap().outcome
    }

    /// Starts a node again, on what its disk has synced.
    fn start(&mut self, at: usize) {
        let disk = std::mem::replace(&mut self.nodes[at].1, Rows(Journaled::new(&[])));
        let disk = Rows(disk.0.crash(0).unwrap());
        let (core, handles) = open(NodeId(at as u128 + 1), &disk, channel().0);
        self.nodes[at] = (core, disk, handles);
        self.dead.retain(|dead| *dead != at);
    }

    /// A range with some rows on three nodes, of which only the last one still runs.
    fn without_majority(nodes: usize) -> (Self, usize) {
        let mut cluster = Self::with(3, nodes);
        let leader = cluster.leader();
        for text in ["+a", "+b", "+c"] {
            cluster.execute(leader, text);
            cluster.settle();
        }
        cluster.ticks(5);
        cluster.dead = vec![0, 1];
        cluster.ticks(LONG);
        (cluster, 2)
    }

    fn leads(&self, at: usize) -> bool {
        let status = self.nodes[at].0.status(RANGE);
        status.is_some_and(|one| one.is_leading)
    }
}

#[test]
fn a_survivor_continues_alone_with_all_its_rows_but_only_on_command() {
    let (mut cluster, left) = Cluster::without_majority(3);
    let lost = cluster.dead.clone();
    let last = cluster.nodes[left].0.status(RANGE).unwrap().last;
    let told = cluster.command(left, Intent::Look, &lost);
    cluster.ticks(LONG);
    let report = told.try_recv().unwrap();
    assert_eq!((report.outcome, report.survivors.len()), (Ok(()), 1));
    let survivor = report.survivors[0];
    assert_eq!((survivor.node.0, survivor.last), (left as u128 + 1, last));
    assert!(survivor.ticks_without_leader.unwrap() > 10, "{survivor:?}");
    assert!(!cluster.leads(left));

    assert_eq!(cluster.recover(left, &lost), Ok(()));
    assert_eq!(cluster.leader(), left);
    let told = cluster.execute(left, "+d");
    cluster.settle();
    assert_eq!(told.try_recv().unwrap(), Ok(4));
    let recovered = |event: &Event| matches!(event, Event::Recovered { range: RANGE, .. });
    assert_eq!(
        cluster.events.iter().filter(|one| recovered(one)).count(),
        1
    );
}

#[test]
fn a_learner_notices_that_its_leader_is_lost() {
    let mut cluster = Cluster::with(3, 4);
    let leader = cluster.leader();
    let roles = [Role::Voter, Role::Voter, Role::Voter, Role::Learner];
    let target: Vec<_> = (1..).map(NodeId).zip(roles).collect();
    let core = &mut cluster.nodes[leader].0;
    core.change(RANGE, 1, &target).unwrap();
    cluster.ticks(LONG);
    assert_eq!(cluster.nodes[3].0.leaderless(None), []);
    let lost = [leader, (leader + 1) % 3];
    cluster.dead = lost.to_vec();
    cluster.ticks(LONG);
    assert_eq!(cluster.nodes[3].0.leaderless(None), [RANGE]);
    // The logs are equal, so the node with the higher id continues.
    assert_eq!(cluster.recover(3, &lost), Ok(()));
    assert_eq!(cluster.leader(), 3);
}

#[test]
fn a_range_with_a_majority_is_not_recovered() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    let (dead, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.dead = vec![dead];
    for at in [leader, other] {
        assert_eq!(cluster.recover(at, &[dead]), Err(RecoveryError::Majority));
    }
    assert_eq!(cluster.nodes[leader].0.replicas(RANGE).len(), 3);
}

#[test]
fn only_silent_nodes_count_as_lost_and_each_of_them_has_to_be_named() {
    let (mut cluster, left) = Cluster::without_majority(4);
    let dead = cluster.dead.clone();
    let node = |at: usize| NodeId(at as u128 + 1);
    let silent = cluster.recover(left, &dead[..1]);
    assert_eq!(silent, Err(RecoveryError::Silent(node(dead[1]))));
    let up = cluster.recover(left, &[dead[0], dead[1], 3]);
    assert_eq!(up, Err(RecoveryError::Up(node(3))));
    assert_eq!(
        cluster.recover(left, &[left]),
        Err(RecoveryError::Up(node(left)))
    );
    assert_eq!(cluster.recover(3, &dead), Err(RecoveryError::NotHere));
    cluster.start(dead[0]);
    let back = cluster.recover(left, &dead);
    assert_eq!(back, Err(RecoveryError::Up(node(dead[0]))));
}

#[test]
fn the_survivor_with_more_of_the_log_continues_and_the_other_starts_again() {
    let mut cluster = Cluster::new(5);
    let leader = cluster.leader();
    let (late, other) = ((leader + 1) % 5, (leader + 2) % 5);
    cluster.away = Some(late);
    cluster.execute(leader, "+a");
    cluster.ticks(5);
    let lost: Vec<_> = (0..5).filter(|at| ![late, other].contains(at)).collect();
    cluster.dead = lost.clone();
    cluster.away = None;
    cluster.ticks(LONG);
    let behind = Err(RecoveryError::Behind(NodeId(other as u128 + 1)));
    assert_eq!(cluster.recover(late, &lost), behind);
    assert_eq!(cluster.recover(other, &lost), Ok(()));
    assert_eq!(cluster.leader(), other);
    cluster.ticks(LONG);
    assert!(cluster.nodes[late].0.status(RANGE).is_none());
    assert_eq!(
        cluster.nodes[other].1.0.get(TOY, b"a").unwrap().unwrap(),
        "+a"
    );
    let target = [(other, Role::Voter), (late, Role::Learner)];
    let target = target.map(|(at, role)| (NodeId(at as u128 + 1), role));
    let core = &mut cluster.nodes[other].0;
    let configuration = core.status(RANGE).unwrap().configuration;
    core.change(RANGE, configuration, &target).unwrap();
    cluster.ticks(LONG);
    assert_eq!(
        cluster.nodes[late].1.0.get(TOY, b"a").unwrap().unwrap(),
        "+a"
    );
}

#[test]
fn of_two_survivors_with_equal_logs_only_one_continues() {
    let mut cluster = Cluster::new(5);
    let leader = cluster.leader();
    cluster.ticks(5);
    let left = [(leader + 1) % 5, (leader + 2) % 5];
    let lost: Vec<_> = (0..5).filter(|at| !left.contains(at)).collect();
    cluster.dead = lost.clone();
    cluster.ticks(LONG);
    let told = left.map(|at| cluster.command(at, Intent::Recover, &lost));
    cluster.ticks(LONG);
    let outcomes = told.map(|one| one.try_recv().unwrap().outcome);
    let alone = outcomes.iter().filter(|one| one.is_ok()).count();
    assert_eq!(alone, 1, "{outcomes:?}");
}

#[test]
fn lost_replicas_that_return_never_lead_and_are_deleted() {
    for count in [1, 2] {
        let (mut cluster, left) = Cluster::without_majority(3);
        let lost = cluster.dead.clone();
        assert_eq!(cluster.recover(left, &lost), Ok(()));
        cluster.execute(left, "+d");
        cluster.ticks(5);
        let back = &lost[..count];
        back.iter().for_each(|at| cluster.start(*at));
        cluster.led.clear();
        cluster.ticks(200);
        assert!(back.iter().all(|at| !cluster.led.contains(at)));
        for at in back {
            assert!(cluster.nodes[*at].0.status(RANGE).is_none(), "{count} back");
            assert_eq!(cluster.nodes[*at].1.0.get(TOY, b"a").unwrap(), None);
        }
        assert!(cluster.leads(left));
    }
}

#[test]
fn lost_replicas_give_way_to_nodes_that_they_never_knew() {
    let (mut cluster, left) = Cluster::without_majority(5);
    let lost = cluster.dead.clone();
    assert_eq!(cluster.recover(left, &lost), Ok(()));
    for role in [Role::Learner, Role::Voter] {
        let core = &mut cluster.nodes[left].0;
        let target = [
            (NodeId(3), Role::Voter),
            (NodeId(4), role),
            (NodeId(5), role),
        ];
        let configuration = core.status(RANGE).unwrap().configuration;
        core.change(RANGE, configuration, &target).unwrap();
        cluster.ticks(LONG);
    }
    (0..60).for_each(|_| cluster.round(None));
    cluster.dead.push(left);
    lost.iter().for_each(|at| cluster.start(*at));
    cluster.led.clear();
    cluster.round(None);
    cluster.ticks(200);
    for at in lost {
        assert!(!cluster.led.contains(&at) && cluster.nodes[at].0.status(RANGE).is_none());
    }
    assert!(cluster.leads(3) || cluster.leads(4));
}

/// The operator's command was wrong: the other nodes were only out of reach.
#[test]
fn a_majority_that_continued_elsewhere_gives_way_to_the_recovered_range() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    cluster.ticks(5);
    let left = (leader + 1) % 3;
    let lost: Vec<_> = (0..3).filter(|at| *at != left).collect();
    cluster.away = Some(left);
    cluster.ticks(LONG);
    assert_eq!(cluster.recover(left, &lost), Ok(()));
    assert!(cluster.leads(left) && cluster.leads(leader));
    cluster.away = None;
    cluster.ticks(LONG);
    assert!(cluster.leads(left));
    assert!(
        lost.iter()
            .all(|at| cluster.nodes[*at].0.status(RANGE).is_none())
    );
}

#[test]
fn after_a_crash_a_range_is_either_recovered_or_as_it_was() {
    for is_synced in [false, true] {
        let (mut cluster, left) = Cluster::without_majority(3);
        let lost = cluster.dead.clone();
        let told = cluster.command(left, Intent::Recover, &lost);
        let recovered = |work: &Work| {
            let mut events = work.events.iter();
            events.any(|event| matches!(event, Event::Recovered { .. }))
        };
        let (core, disk, _) = &mut cluster.nodes[left];
        loop {
            if !core.has_work() {
                core.handle_tick();
                continue;
            }
            let mut work = core.turn(disk);
            disk.0.write(std::mem::take(&mut work.batch)).unwrap();
            let is_there = recovered(&work);
            work.finish();
            if is_there {
                break;
            }
            disk.0.sync().unwrap();
            core.handle_synced(u64::MAX);
        }
        assert!(!core.has_work(), "nothing goes on before the sync");
        if is_synced {
            disk.0.sync().unwrap();
        }
        assert!(told.try_recv().is_err());
        cluster.start(left);
        cluster.ticks(LONG);
        assert_eq!(cluster.leads(left), is_synced);
        if !is_synced {
            assert_eq!(cluster.recover(left, &lost), Ok(()));
        }
        assert_eq!(
            cluster.nodes[left].1.0.get(TOY, b"c").unwrap().unwrap(),
            "+c"
        );
    }
}

/// The survivor's log ends with a change to replicas that are lost too.
#[test]
fn a_recovery_cancels_a_change_of_replicas() {
    let mut cluster = Cluster::with(3, 4);
    let leader = cluster.leader();
    cluster.ticks(5);
    let lost: Vec<_> = (0..3).filter(|at| *at != leader).collect();
    cluster.dead = lost.clone();
    let target = [0, 1, 2, 3].map(|at| {
        let role = match at {
            3 => Role::Learner,
            _ => Role::Voter,
        };
        (NodeId(at + 1), role)
    });
    let core = &mut cluster.nodes[leader].0;
    core.change(RANGE, 1, &target).unwrap();
    cluster.ticks(LONG);
    assert_eq!(cluster.recover(leader, &lost), Ok(()));
    assert_eq!(cluster.leader(), leader);
    cluster.ticks(LONG);
    assert!(cluster.leads(leader));
    let replicas = cluster.nodes[leader].0.replicas(RANGE);
    assert_eq!(replicas.len(), 1, "{replicas:?}");
}

/// The lost replicas had split the range, and its survivor has not heard of it.
#[test]
fn ranges_that_lost_replicas_split_off_are_deleted() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    for text in ["+a", "+y"] {
        cluster.execute(leader, text);
        cluster.settle();
    }
    cluster.ticks(5);
    let left = (leader + 1) % 3;
    cluster.away = Some(left);
    let core = &mut cluster.nodes[leader].0;
    let child = core.split(RANGE, 1, b"x").unwrap();
    cluster.ticks(5);
    let lost: Vec<_> = (0..3).filter(|at| *at != left).collect();
    cluster.dead = lost.clone();
    cluster.away = None;
    cluster.ticks(LONG);
    assert_eq!(cluster.recover(left, &lost), Ok(()));
    assert!(cluster.nodes[left].0.bounds(RANGE).unwrap().contains(b"y"));
    cluster.start(lost[0]);
    cluster.ticks(200);
    assert!(cluster.nodes[lost[0]].0.ranges().next().is_none());
    assert!(cluster.nodes[left].0.status(child).is_none());
}

/// As above, but the range that split off still has live replicas.
#[test]
fn a_survivor_that_missed_a_split_is_not_recovered_while_the_other_range_lives() {
    let mut cluster = Cluster::with(3, 4);
    let leader = cluster.leader();
    cluster.ticks(5);
    let left = (leader + 1) % 3;
    cluster.away = Some(left);
    let core = &mut cluster.nodes[leader].0;
    let child = core.split(RANGE, 1, b"x").unwrap();
    assert_eq!(cluster.leader_of(child), leader);
    let third = (leader + 2) % 3;
    let roles = [
        (leader, Role::Voter),
        (third, Role::Voter),
        (3, Role::Learner),
    ];
    let target = roles.map(|(at, role)| (NodeId(at as u128 + 1), role));
    let core = &mut cluster.nodes[leader].0;
    core.change(child, 1, &target).unwrap();
    cluster.ticks(LONG);
    assert!(cluster.nodes[3].0.status(child).is_some());
    let lost = vec![leader, third];
    cluster.dead = lost.clone();
    cluster.away = None;
    cluster.ticks(LONG);
    let split = RecoveryError::Split {
        node: NodeId(4),
        range: child,
    };
    assert_eq!(cluster.recover(left, &lost), Err(split));
}
