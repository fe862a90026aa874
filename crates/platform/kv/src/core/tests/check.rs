use super::*;
use crate::{Comparisons, Round, StuckReason};

impl Cluster {
    /// Gives each running node a round after another second, and hashes what that has begun.
    pub(super) fn round(&mut self, period_ms: Option<u64>) {
        self.begin_round(period_ms);
        self.hash();
    }

    fn begin_round(&mut self, period_ms: Option<u64>) {
        self.now_ms += 1_000;
        let living = (0..self.nodes.len()).filter(|at| !self.dead.contains(at));
        let living: Vec<_> = living.collect();
        let round = Round {
            now_ms: self.now_ms,
            boot_ms: self.now_ms,
            up: living.iter().map(|at| NodeId(*at as u128 + 1)).collect(),
            period_ms,
            ..Round::default()
        };
        for at in living {
            self.nodes[at].0.handle_round(&round);
        }
        self.ticks(1);
    }

    fn hash(&mut self) {
        for (at, mut hashing) in std::mem::take(&mut self.hashings) {
            let digest = std::iter::repeat_with(|| hashing.step().unwrap()).find_map(|one| one);
            self.nodes[at].0.handle_hashed(&hashing, digest);
        }
        self.settle();
    }

    fn request_check(&mut self) {
        let since_ms = self.now_ms + 1;
        (self.nodes.iter_mut()).for_each(|node| node.0.check_since(since_ms));
    }

    fn check(&mut self) {
        self.request_check();
        self.round(None);
        self.round(None);
    }

    fn comparisons(&self, node: usize) -> Comparisons {
        self.nodes[node].0.checks().remove(0).comparisons
    }

    /// The nodes whose replicas a node finds stuck.
    fn stuck(&self, node: usize) -> Vec<(usize, StuckReason)> {
        let stuck = self.nodes[node].0.stuck_replicas().iter();
        stuck
            .map(|((_, node), why)| (node.0 as usize - 1, *why))
            .collect()
    }

    fn differences(&self) -> Vec<bool> {
        let nodes = 0..self.nodes.len();
        nodes
            .map(|at| self.comparisons(at).difference.is_some())
            .collect()
    }

    fn change_row(&mut self, node: usize, key: &'static str) {
        let mut batch = WriteBatch::new();
        batch.put(TOY, key, "changed");
        self.nodes[node].1.0.write(batch).unwrap();
    }
}

/// Three replicas with more rows than one step hashes, and their leader.
fn filled() -> (Cluster, usize) {
    let mut cluster = Cluster::new(3);
    let leader = cluster.leader();
    for number in 0..600 {
        cluster.execute(leader, &format!("+{number:03}"));
    }
    cluster.ticks(5);
    (cluster, leader)
}

#[test]
fn replicas_hash_their_rows_as_of_the_same_entry() {
    let (mut cluster, leader) = filled();
    // This follower applies the check and the commands around it at once.
    let late = (leader + 1) % 3;
    cluster.away = Some(late);
    cluster.execute(leader, "+before");
    cluster.settle();
    cluster.request_check();
    cluster.begin_round(None);
    cluster.execute(leader, "+after");
    cluster.settle();
    cluster.away = None;
    cluster.ticks(5);
    cluster.hash();
    for node in 0..3 {
        let latest = cluster.comparisons(node).latest.unwrap();
        assert!(latest.is_complete() && !latest.differs(), "{latest:?}");
        assert_eq!(latest.replicas[0].digest.unwrap().rows, 601);
    }
}

#[test]
fn one_changed_row_is_found_and_stays_known_while_its_node_is_away() {
    let (mut cluster, leader) = filled();
    let changed = (leader + 1) % 3;
    cluster.change_row(changed, "599");
    cluster.check();
    assert_eq!(cluster.differences(), [true; 3]);
    assert!(cluster.events.contains(&Event::Differs(RANGE)));
    cluster.dead.push(changed);
    cluster.check();
    let known = cluster.comparisons(leader);
    assert!(known.difference.is_some());
    let latest = known.latest.unwrap();
    assert!(!latest.is_running() && !latest.is_complete() && !latest.differs());

    let (core, disk, _) = &mut cluster.nodes[changed];
    (*core, _) = open(NodeId(changed as u128 + 1), disk, channel().0);
    assert_eq!(cluster.differences(), [true; 3], "after a restart");
}

#[test]
fn ranges_are_checked_in_the_background_once_per_period() {
    let (mut cluster, leader) = filled();
    cluster.round(None);
    assert_eq!(cluster.comparisons(leader).latest, None);
    let mut times = BTreeSet::new();
    for _ in 0..25 {
        cluster.round(Some(10_000));
        times.extend(cluster.comparisons(leader).latest.map(|one| one.time_ms));
    }
    assert_eq!(Vec::from_iter(times), [2_000, 12_000, 22_000]);
}

#[test]
fn a_check_ends_soon_without_a_replica_that_stores_no_entries_and_is_repeated_when_it_does() {
    let (mut cluster, leader) = filled();
    let away = (leader + 1) % 3;
    cluster.away = Some(away);
    let latest = |cluster: &Cluster| cluster.comparisons(leader).latest.unwrap();
    cluster.check();
    let first = latest(&cluster);
    assert!(first.is_running() && cluster.stuck(leader).is_empty());
    (0..7).for_each(|_| cluster.round(None));
    assert_eq!(cluster.stuck(leader), [(away, StuckReason::Stalled)]);
    let ended = latest(&cluster);
    assert!(!ended.is_running() && ended.index == first.index);
    cluster.away = None;
    cluster.ticks(5);
    (0..3).for_each(|_| cluster.round(None));
    assert!(cluster.stuck(leader).is_empty() && latest(&cluster).is_complete());
}

#[test]
fn a_replica_reports_a_long_installation_before_its_leader_reports_a_stall() {
    let (mut cluster, new) = (Cluster::found(2, 3, 3), 2);
    cluster.away = Some(new);
    let leader = cluster.leader();
    cluster.away = None;
    let is_installing = |cluster: &Cluster| {
        (cluster.nodes[new].0.status(RANGE)).is_some_and(|one| one.is_installing)
    };
    let has_begun = (0..1_000).any(|_| {
        if !cluster.step() {
            (cluster.nodes.iter_mut()).for_each(|node| node.0.handle_tick());
        }
        is_installing(&cluster)
    });
    assert!(has_begun);

    // Without turns, the installation lasts. The node is up all the same.
    cluster.dead.push(new);
    let mut round = Round {
        up: (1..=3).map(NodeId).collect(),
        ..Round::default()
    };
    let mut stuck_after = |cluster: &mut Cluster, seconds| {
        for _ in 0..seconds {
            round.boot_ms += 1_000;
            for (core, ..) in &mut cluster.nodes {
                core.handle_round(&round);
            }
            cluster.ticks(10);
        }
        [cluster.stuck(leader), cluster.stuck(new)].concat()
    };
    let (copying, stalled) = ((new, StuckReason::Copying), (new, StuckReason::Stalled));
    assert_eq!(stuck_after(&mut cluster, 3), []);
    assert_eq!(stuck_after(&mut cluster, 4), [copying]);
    // The leader cannot tell an installation from a copy that has failed.
    assert_eq!(stuck_after(&mut cluster, 4), [stalled, copying]);
    cluster.dead.clear();
    assert_eq!(stuck_after(&mut cluster, 2), []);
}

#[test]
fn a_comparison_ends_without_a_replica_that_has_the_entry_and_does_not_answer() {
    let (mut cluster, leader) = filled();
    let is_running = |cluster: &Cluster| cluster.comparisons(leader).latest.unwrap().is_running();
    cluster.begin_round(Some(1_000_000));
    cluster.away = Some((leader + 1) % 3);
    (0..10).for_each(|_| cluster.round(None));
    assert!(is_running(&cluster));
    (0..10).for_each(|_| cluster.round(None));
    assert!(!is_running(&cluster));
}

#[test]
fn a_replica_that_has_lost_entries_or_stopped_says_so_without_any_command() {
    let (mut cluster, leader) = filled();
    let lost = (leader + 1) % 3;
    let disk = Rows(Journaled::new(&all_keyspaces()));
    let first_rows = Core::first_rows(RANGE, "toy", &[1, 2, 3].map(NodeId));
    disk.0.write(first_rows).unwrap();
    let (core, handles) = open(NodeId(lost as u128 + 1), &disk, channel().0);
    cluster.nodes[lost] = (core, disk, handles);
    cluster.ticks(5);
    cluster.round(None);
    assert_eq!(cluster.stuck(lost), [(lost, StuckReason::LostEntries)]);
    cluster.ticks(5);
    cluster.check();
    assert!(!cluster.comparisons(leader).latest.unwrap().is_running());

    cluster.nodes[lost].0.stop(RANGE, "an error".to_owned());
    cluster.round(None);
    assert_eq!(cluster.stuck(lost), [(lost, StuckReason::Stopped)]);
}

/// Adds the replicas that a repair has removed, as the balancer does.
fn balance(cluster: &mut Cluster, leader: usize) {
    let core = &mut cluster.nodes[leader].0;
    let replicas = core.replicas(RANGE);
    let role = |node| match replicas.iter().find(|one| one.node == node) {
        Some(_) => (node, Role::Voter),
        None => (node, Role::Learner),
    };
    let configuration = core.status(RANGE).unwrap().configuration;
    let _ = core.change(RANGE, configuration, &[1, 2, 3].map(NodeId).map(role)); // Most steps change nothing.
    cluster.ticks(10);
}

#[test]
fn a_repair_copies_the_kept_replica_even_if_the_majority_differs() {
    let (mut cluster, leader) = filled();
    let kept = (leader + 1) % 3;
    cluster.change_row(kept, "007");
    cluster.check();
    let keep = NodeId(kept as u128 + 1);
    (cluster.nodes.iter_mut()).for_each(|node| node.0.repair(RANGE, keep));
    for _ in 0..30 {
        cluster.round(None);
        let core = &mut cluster.nodes[kept].0;
        let replicas = core.replicas(RANGE);
        assert!(replicas.len() >= 2, "one replica is replaced at a time");
        if core.repairs.state(RANGE) == Some(RepairState::Running) {
            // The balancer would spread the leads.
            replicas.iter().for_each(|one| core.transfer(RANGE, one.id));
        }
        if replicas
            .iter()
            .filter(|one| one.role == Role::Voter)
            .count()
            < 3
        {
            balance(&mut cluster, kept);
        }
    }
    assert!(cluster.events.contains(&Event::Repaired(RANGE, Ok(()))));
    for (_, disk, _) in &cluster.nodes {
        assert_eq!(disk.0.get(TOY, b"007").unwrap().unwrap(), "changed");
    }
    cluster.check();
    assert_eq!(cluster.differences(), [false; 3]);
}

#[test]
fn a_repair_removes_no_replica_while_another_one_is_down() {
    let (mut cluster, leader) = filled();
    let (changed, down) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.change_row(changed, "007");
    cluster.check();
    cluster.dead.push(down);
    (cluster.nodes[leader].0).repair(RANGE, NodeId(leader as u128 + 1));
    (0..3).for_each(|_| cluster.round(None));
    let why = RepairError::Unavailable(NodeId(down as u128 + 1));
    assert!(cluster.events.contains(&Event::Repaired(RANGE, Err(why))));
    assert_eq!(cluster.nodes[leader].0.replicas(RANGE).len(), 3);
}
