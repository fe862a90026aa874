use std::num::NonZeroU16;

use proptest::prelude::*;

use super::*;

mod zones;

fn node(id: u16) -> NodeId {
    NodeId(id.into())
}

fn replica(id: u64, role: Role) -> Replica {
    Replica {
        id,
        node: NodeId(id.into()),
        role,
    }
}

fn up(replicas: u32, leads: u32) -> NodeView {
    NodeView {
        health: Health::Up,
        replicas,
        leads,
        is_draining: false,
        is_starting: false,
        gives_way: false,
        is_strained: false,
        has_slow_disk: false,
        zone: None,
    }
}

fn nodes(views: &[NodeView]) -> Nodes {
    let ids = (1..).map(node);
    ids.zip(views.iter().copied()).collect()
}

/// A range led by node 1 whose replicas have the numbers of their nodes.
fn range(roles: &[Role]) -> RangeView {
    let ids = 1..;
    RangeView {
        id: RangeId(7),
        leader: node(1),
        boundary: 4,
        configuration: 9,
        replicas: ids
            .zip(roles)
            .map(|(id, role)| replica(id, *role))
            .collect(),
        behind: Vec::new(),
        bytes: 0,
        commands: 0,
        work: None,
        avoids: BTreeSet::new(),
        may_move: true,
    }
}

fn change(nodes: &Nodes, range: &RangeView) -> Vec<(u128, Role)> {
    match next_step(&Rules::default(), nodes, range) {
        Some(Step::Change {
            configuration: 9,
            replicas,
        }) => replicas
            .into_iter()
            .map(|(node, role)| (node.0, role))
            .collect(),
        other => panic!("{other:?}"),
    }
}

use Role::{Learner, Voter};

#[test]
fn a_range_in_its_desired_state_is_left_alone() {
    let nodes = nodes(&[up(1, 1), up(1, 0), up(1, 0), up(0, 0)]);
    let found = next_step(&Rules::default(), &nodes, &range(&[Voter; 3]));
    assert_eq!(found, None);
}

#[test]
fn a_missing_voter_starts_as_a_learner_on_the_emptiest_node_and_votes_when_it_has_caught_up() {
    let nodes = nodes(&[up(1, 0), up(1, 0), up(8, 0), up(2, 0)]);
    let two = range(&[Voter; 2]);
    assert_eq!(change(&nodes, &two), [(1, Voter), (2, Voter), (4, Learner)]);
    let mut three = two;
    three.replicas.push(replica(4, Learner));
    three.behind = vec![4];
    assert_eq!(next_step(&Rules::default(), &nodes, &three), None);
    three.behind.clear();
    assert_eq!(change(&nodes, &three), [(1, Voter), (2, Voter), (4, Voter)]);
}

#[test]
fn a_copy_to_a_slow_disk_goes_on_unless_another_node_can_take_it() {
    let slow = NodeView {
        gives_way: true,
        has_slow_disk: true,
        ..up(1, 0)
    };
    let mut range = range(&[Voter, Voter, Learner]);
    range.behind = vec![3];
    let views = [up(1, 0), up(1, 0), slow, up(0, 0)];
    assert_eq!(
        next_step(&Rules::default(), &nodes(&views[..3]), &range),
        None
    );
    assert!(change(&nodes(&views), &range).contains(&(4, Learner)));
}

#[test]
fn a_range_with_one_voter_makes_two_copies_at_the_same_time() {
    let four = nodes(&[up(1, 0), up(1, 0), up(0, 0), up(5, 0)]);
    let (one, two) = (range(&[Voter, Learner]), range(&[Voter, Learner, Learner]));
    assert_eq!(
        change(&four, &one),
        [(1, Voter), (2, Learner), (3, Learner)]
    );
    assert_eq!(change(&four, &two), [(1, Voter), (2, Voter), (3, Learner)]);
    assert_eq!(
        change(&nodes(&[up(1, 0); 2]), &one),
        [(1, Voter), (2, Voter)]
    );
}

#[test]
fn a_dead_voter_is_removed_only_when_another_replaces_it() {
    let down = |seconds| NodeView {
        health: Health::Down(Duration::from_secs(seconds)),
        ..up(1, 0)
    };
    let range = range(&[Voter; 3]);
    let briefly = nodes(&[up(1, 0), down(599), up(1, 0), up(0, 0)]);
    assert_eq!(next_step(&Rules::default(), &briefly, &range), None);
    let for_good = nodes(&[up(1, 0), down(600), up(1, 0), up(0, 0)]);
    let with_learner = [(1, Voter), (2, Voter), (3, Voter), (4, Learner)];
    assert_eq!(change(&for_good, &range), with_learner);
    let mut ready = range.clone();
    ready.replicas.push(replica(4, Learner));
    assert_eq!(
        change(&for_good, &ready),
        [(1, Voter), (3, Voter), (4, Voter)]
    );
    // Without a node to take its place it stays: it may come back.
    let alone = nodes(&[up(1, 0), down(100_000), up(1, 0)]);
    assert_eq!(next_step(&Rules::default(), &alone, &range), None);
}

#[test]
fn a_move_to_a_node_ends_when_that_node_is_drained() {
    let moving = range(&[Voter, Voter, Voter, Learner]);
    let mut views = [up(8, 0), up(9, 0), up(8, 0), up(1, 0)];
    let moved = change(&nodes(&views), &moving);
    assert_eq!(moved, [(1, Voter), (3, Voter), (4, Voter)]);
    views[3].is_draining = true;
    let kept = change(&nodes(&views), &moving);
    assert_eq!(kept, [(1, Voter), (2, Voter), (3, Voter)]);
}

#[test]
fn a_surplus_voter_is_removed_but_never_the_leader() {
    let nodes = nodes(&[up(9, 0), up(2, 0), up(5, 0), up(3, 0)]);
    let found = change(&nodes, &range(&[Voter; 4]));
    assert_eq!(found, [(1, Voter), (2, Voter), (4, Voter)]);
}

#[test]
fn fewer_copies_never_cost_the_majority() {
    let mut views = [up(1, 0), up(9, 0), up(9, 0), up(2, 0), up(1, 0)];
    views[4].health = Health::Down(Duration::ZERO);
    let mut range = RangeView {
        behind: vec![4],
        ..range(&[Voter; 5])
    };
    assert_eq!(
        change(&nodes(&views), &range),
        [1, 2, 3, 4].map(|id| (id, Voter))
    );
    // The only followers that work are on nodes that should store nothing.
    range.avoids = [2, 3].map(node).into();
    assert_eq!(next_step(&Rules::default(), &nodes(&views), &range), None);
}

#[test]
fn a_replica_that_is_behind_gets_no_lead() {
    let range = RangeView {
        behind: vec![3],
        ..range(&[Voter; 3])
    };
    let found = next_step(
        &Rules::default(),
        &nodes(&[up(1, 9), up(1, 3), up(1, 0)]),
        &range,
    );
    assert_eq!(found, Some(Step::Transfer { to: 2 }));
}

#[test]
fn a_node_that_gives_way_hands_over_its_lead_and_gets_no_lead_or_replica() {
    let unfit = NodeView {
        gives_way: true,
        ..up(0, 0)
    };
    let step = |views| next_step(&Rules::default(), &nodes(views), &range(&[Voter; 3]));
    let (leading, following) = (
        [unfit, up(9, 5), up(9, 4)],
        [up(9, 5), unfit, up(9, 4), unfit],
    );
    assert_eq!(step(&leading), Some(Step::Transfer { to: 3 }));
    assert_eq!(step(&following), None);
}

#[test]
fn leads_are_not_evened_out_while_an_election_would_wait_for_slow_disks() {
    let step = |strained: &[usize]| {
        let mut views = [up(9, 9), up(9, 0), up(9, 9)];
        strained
            .iter()
            .for_each(|node| views[*node].is_strained = true);
        next_step(&Rules::default(), &nodes(&views), &range(&[Voter; 3]))
    };
    assert_eq!(step(&[0]), Some(Step::Transfer { to: 2 }));
    assert_eq!([step(&[1]), step(&[0, 2])], [None, None]);
}

#[test]
fn a_surplus_voter_is_removed_from_a_draining_node_first() {
    let mut views = [up(5, 0), up(1, 0), up(5, 0), up(5, 0)];
    views[1].is_draining = true;
    assert_eq!(
        change(&nodes(&views), &range(&[Voter; 4])),
        [1, 3, 4].map(|id| (id, Voter))
    );
}

#[test]
fn a_learner_on_a_node_that_gives_way_does_not_hold_up_a_replacement() {
    let mut views = [up(1, 0); 4];
    views[2].gives_way = true;
    let found = change(&nodes(&views), &range(&[Voter, Voter, Learner]));
    assert!(found.contains(&(4, Learner)), "{found:?}");
}

#[test]
fn no_step_is_taken_during_a_change_of_replicas() {
    let nodes = nodes(&[up(1, 9), up(1, 0)]);
    let range = range(&[Voter, Role::Joining]);
    assert_eq!(next_step(&Rules::default(), &nodes, &range), None);
}

#[test]
fn a_node_that_leads_many_more_ranges_than_another_hands_one_over() {
    let range = range(&[Voter; 3]);
    let even = nodes(&[up(1, 3), up(1, 2), up(1, 2)]);
    assert_eq!(next_step(&Rules::default(), &even, &range), None);
    let uneven = nodes(&[up(1, 4), up(1, 3), up(1, 2)]);
    let found = next_step(&Rules::default(), &uneven, &range);
    assert_eq!(found, Some(Step::Transfer { to: 3 }));
}

#[test]
fn a_node_that_is_to_be_stopped_hands_over_all_ranges_and_gets_none() {
    let draining = |replicas, leads| NodeView {
        is_draining: true,
        ..up(replicas, leads)
    };
    let own = nodes(&[draining(1, 1), up(1, 9), up(1, 8)]);
    let found = next_step(&Rules::default(), &own, &range(&[Voter; 3]));
    assert_eq!(found, Some(Step::Transfer { to: 3 }));
    let other = nodes(&[up(1, 5), draining(1, 0), up(1, 4), draining(0, 0)]);
    assert_eq!(
        next_step(&Rules::default(), &other, &range(&[Voter; 3])),
        None
    );
}

#[test]
fn replicas_move_away_from_nodes_that_only_serve_clients() {
    // The first node of the cluster has created the range.
    let views = nodes(&[up(1, 1), up(0, 0), up(0, 0), up(0, 0), up(0, 0)]);
    let mut range = RangeView {
        avoids: [1, 2].map(node).into(),
        ..range(&[Voter])
    };
    for id in 3..=5 {
        let added = change(&views, &range);
        let (node, role) = added.last().copied().expect("a replica");
        assert!(role == Learner && node >= 3, "{added:?}");
        range.replicas.push(replica(node as u64, Learner));
        let votes = change(&views, &range);
        assert_eq!(votes.len(), id - 1, "{votes:?}");
        assert!(votes.iter().all(|(_, role)| *role == Voter));
        range.replicas.iter_mut().for_each(|one| one.role = Voter);
    }
    let Some(Step::Transfer { to }) = next_step(&Rules::default(), &views, &range) else {
        panic!("it stays with the first node");
    };
    range.leader = NodeId(to.into());
    let left = change(&views, &range);
    assert!(
        left.len() == 3 && left.iter().all(|(node, _)| *node >= 3),
        "{left:?}"
    );
}

#[test]
fn a_new_node_gets_replicas_from_the_fullest_one() {
    let begins = nodes(&[up(4, 0), up(3, 0), up(4, 0), up(1, 0)]);
    let mut range = range(&[Voter; 3]);
    let with_learner = [(1, Voter), (2, Voter), (3, Voter), (4, Learner)];
    assert_eq!(change(&begins, &range), with_learner);
    range.replicas.push(replica(4, Learner));
    let copied = nodes(&[up(4, 0), up(3, 0), up(4, 0), up(2, 0)]);
    assert_eq!(
        change(&copied, &range),
        [(1, Voter), (2, Voter), (4, Voter)]
    );
    // Meanwhile, the node got others.
    let full = nodes(&[up(4, 0), up(3, 0), up(4, 0), up(4, 0)]);
    assert_eq!(change(&full, &range), [(1, Voter), (2, Voter), (3, Voter)]);
    range.replicas.pop();
    range.may_move = false;
    assert_eq!(next_step(&Rules::default(), &begins, &range), None);
}

#[test]
fn a_large_range_is_split() {
    let mut range = range(&[Voter]);
    range.bytes = (1 << 30) + 1;
    let alone = nodes(&[up(1, 1)]);
    let found = next_step(&Rules::default(), &alone, &range);
    assert_eq!(found, Some(Step::Split { boundary: 4 }));
}

bifrust_planted::with_faults! {
    #[test]
    fn lost_replicas_that_are_removed_too_early_are_found() {
        let test = a_dead_voter_is_removed_only_when_another_replaces_it;
        assert!(bifrust_planted::is_found(Fault::LostVotersDropped, test));
    }

    #[test]
    fn ranges_that_move_to_a_node_that_is_to_be_stopped_are_found() {
        let test = a_node_that_is_to_be_stopped_hands_over_all_ranges_and_gets_none;
        assert!(bifrust_planted::is_found(Fault::DrainedNodesFilled, test));
    }
}

/// A cluster that carries out what its leaders decide, one step at a time.
#[derive(Debug)]
struct Model {
    rules: Rules,
    health: BTreeMap<NodeId, Health>,
    zones: BTreeMap<NodeId, u64>,
    ranges: Vec<RangeView>,
    next: u64,
}

impl Model {
    fn nodes(&self) -> Nodes {
        let view = |(node, health): (&NodeId, &Health)| {
            let has = |range: &&RangeView| range.replicas.iter().any(|one| one.node == *node);
            let leads = |range: &&RangeView| range.leader == *node;
            let view = NodeView {
                health: *health,
                replicas: self.ranges.iter().filter(has).count() as u32,
                leads: self.ranges.iter().filter(leads).count() as u32,
                zone: self.zones.get(node).copied(),
                ..up(0, 0)
            };
            (*node, view)
        };
        self.health.iter().map(view).collect()
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.health.get(&node) == Some(&Health::Up)
    }

    /// Ranges whose leader has died get another one, provided that a majority lives.
    fn elect(&mut self) {
        for at in 0..self.ranges.len() {
            let voters: Vec<_> = self.ranges[at]
                .replicas
                .iter()
                .filter(|one| one.role == Voter)
                .collect();
            let living: Vec<_> = voters.iter().filter(|one| self.is_up(one.node)).collect();
            assert!(
                living.len() * 2 > voters.len(),
                "a majority was given up: {:?}",
                self.ranges[at]
            );
            if !living.iter().any(|one| one.node == self.ranges[at].leader) {
                self.ranges[at].leader = living[0].node;
            }
        }
    }

    /// Whether the leader had a step to take.
    fn step(&mut self, at: usize) -> bool {
        let Some(step) = next_step(&self.rules, &self.nodes(), &self.ranges[at]) else {
            return false;
        };
        let range = &mut self.ranges[at];
        match step {
            Step::Split { .. } | Step::SplitBusy(_) => panic!("nothing grows here"),
            Step::Transfer { to } => {
                let next = range
                    .replicas
                    .iter()
                    .find(|one| one.id == to)
                    .expect("it is there");
                range.leader = next.node;
            }
            Step::Change {
                configuration,
                replicas,
            } => {
                assert_eq!(configuration, range.configuration);
                range.configuration += 1;
                let before = std::mem::take(&mut range.replicas);
                for (node, role) in replicas {
                    let known = before.iter().find(|one| one.node == node);
                    assert!(
                        known.is_some() || role == Learner,
                        "a new replica does not vote"
                    );
                    let id = known.map_or_else(
                        || {
                            self.next += 1;
                            self.next
                        },
                        |one| one.id,
                    );
                    range.replicas.push(Replica { id, node, role });
                }
            }
        }
        self.elect();
        true
    }

    fn settle(&mut self) {
        for _ in 0..1_000 {
            let mut wanted = false;
            for at in 0..self.ranges.len() {
                wanted |= self.step(at);
            }
            if !wanted {
                return;
            }
        }
        panic!("they never come to rest: {self:?}");
    }
}

#[test]
fn busy_ranges_are_split_until_there_are_many() {
    let busy = RangeView {
        commands: Rules::default().split_commands + 1,
        ..range(&[Voter; 3])
    };
    let step = |leads| next_step(&Rules::default(), &nodes(&[up(40, leads); 3]), &busy);
    let split = Step::SplitBusy(Excess::Commands(5_000));
    assert_eq!(step(BUSY_RANGES_MAX - 1), Some(split));
    assert_eq!(step(BUSY_RANGES_MAX), None);
    let calm = RangeView {
        commands: 10,
        ..busy.clone()
    };
    let few = nodes(&[up(1, 1); 3]);
    assert_eq!(next_step(&Rules::default(), &few, &calm), None);
}

proptest! {
    /// Nodes die for good, one at a time. Ranges get their replicas back while there are nodes for
    /// them, no majority is given up on the way, and leaders are spread.
    #[test]
    fn ranges_settle_with_the_desired_replicas(
        count in 1_u16..8, ranges in 1_u64..20, learners in 0_u16..2, deaths in proptest::collection::vec(0_u16..8, 0..4),
    ) {
        let rules = Rules { learners, ..Rules::default() };
        let begins = |id: u64| RangeView {
            work: None,
            id: RangeId(id),
            leader: node(1),
            boundary: 1,
            configuration: 1,
            replicas: vec![replica(1, Voter)],
            behind: Vec::new(),
            bytes: 0,
            commands: 0,
            avoids: BTreeSet::new(),
            may_move: true,
        };
        let mut model = Model {
            rules,
            health: (1..=count).map(|id| (node(id), Health::Up)).collect(),
            ranges: (1..=ranges).map(begins).collect(),
            zones: BTreeMap::new(),
            next: 1,
        };
        model.settle();
        for dies in deaths {
            let living = model.health.values().filter(|health| **health == Health::Up).count();
            if living <= 3 || !model.is_up(node(dies)) {
                continue;
            }
            model.health.insert(node(dies), Health::Gone);
            model.elect();
            model.settle();
        }
        let living = model.health.values().filter(|health| **health == Health::Up).count();
        for range in &model.ranges {
            let of = |role| range.replicas.iter().filter(|one| one.role == role && model.is_up(one.node)).count();
            prop_assert_eq!(of(Voter), living.min(3), "{:?}", range);
            prop_assert_eq!(of(Learner), living.saturating_sub(3).min(learners.into()), "{:?}", range);
            let lost = range.replicas.iter().filter(|one| !model.is_up(one.node)).count();
            prop_assert_eq!(lost, 0, "{:?}", range);
        }
        let has: Vec<_> = model.nodes().values().filter(|view| view.health == Health::Up).map(|view| view.replicas).collect();
        let spread = has.iter().max().unwrap() - has.iter().min().unwrap();
        prop_assert!(spread <= 1 || learners > 0, "{:?}", has);
        if living <= 3 {
            let leads: Vec<_> = model.nodes().values().filter(|view| view.health == Health::Up).map(|view| view.leads).collect();
            let spread = leads.iter().max().unwrap() - leads.iter().min().unwrap();
            prop_assert!(spread <= 1, "{:?}", leads);
        }
    }

    #[test]
    fn rules_round_trip(voters in 1_u16.., learners: u16, replace_after_ms: u64, split_bytes: u64, split_commands in 1_u32..) {
        let rules = Rules {
            voters: NonZeroU16::new(voters).unwrap(),
            learners,
            replace_after: Duration::from_millis(replace_after_ms),
            split_bytes,
            split_commands,
        };
        prop_assert_eq!(Rules::decode(rules.encode()).unwrap(), rules);
    }
}
