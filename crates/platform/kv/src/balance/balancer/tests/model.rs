//! Runs the balancer's decisions on modelled nodes, to see where the work ends up and whether the moves end.
//!
//! A round is a second. The nodes see each other's loads one or two rounds late, a learner needs three rounds for its
//! copy, and a split needs 20 s under one leader and halves the work only roughly.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bifrust_model::NodeId;

use crate::balance::balancer::history::History;
use crate::balance::load::Load;
use crate::balance::{Health, NodeView, Nodes, Rules, Step};
use crate::group::mix;
use crate::{Bounds, RangeId, RangeInfo, Replica, Role, Status};

const COPY_ROUNDS: u64 = 3;
const SPLIT_ROUNDS: u64 = 20;

/// Rounds without a step after which the cluster counts as at rest.
const REST_ROUNDS: u64 = 60;

struct Range {
    service: &'static str,
    per_second: u64,
    work: u64,
    boundary: u64,
    leader: NodeId,
    replicas: Vec<(NodeId, Role)>,
    /// The round of the last split or transfer, and of the last change of replicas.
    led_since: u64,
    changed: u64,
}

struct Model {
    nodes: BTreeMap<NodeId, History>,
    ranges: Vec<Range>,
    /// What the nodes published in the round before the last, and in the last.
    published: [BTreeMap<NodeId, Load>; 2],
    begun: Instant,
    round: u64,
    seed: u64,
    is_silent: bool,
}

fn replica_id(node: NodeId) -> u64 {
    node.0 as u64
}

impl Model {
    /// Three nodes have one range for each service, with its work per second. The other nodes have just joined.
    fn new(nodes: u64, services: &[(&'static str, u64)], seed: u64) -> Self {
        let ids = Vec::from_iter((0..nodes).map(|node| NodeId(mix(mix(seed) + node).into())));
        let range = |(at, (service, per_second)): (usize, &(&'static str, u64))| Range {
            service,
            per_second: *per_second,
            work: 0,
            boundary: 1,
            leader: ids[at % 3],
            replicas: ids[..3].iter().map(|node| (*node, Role::Voter)).collect(),
            led_since: 0,
            changed: 0,
        };
        Self {
            ranges: services.iter().enumerate().map(range).collect(),
            nodes: ids.iter().map(|id| (*id, History::default())).collect(),
            published: Default::default(),
            begun: Instant::now(),
            round: 0,
            seed,
            is_silent: false,
        }
    }

    fn random(&mut self, below: u64) -> u64 {
        self.seed = mix(self.seed);
        self.seed % below
    }

    fn survey(&self, node: NodeId) -> Vec<RangeInfo> {
        let ranges = (0..).zip(&self.ranges);
        let here = ranges.filter(|(_, range)| range.replicas.iter().any(|one| one.0 == node));
        let info = |(id, range): (u64, &Range)| {
            let replicas = range.replicas.iter().map(|&(node, role)| Replica {
                id: replica_id(node),
                node,
                role,
            });
            let is_copying = self.round < range.changed + COPY_ROUNDS;
            let behind = (replicas.clone()).filter(|one| is_copying && one.role == Role::Learner);
            RangeInfo {
                id: RangeId(id),
                service: range.service,
                status: Status {
                    is_leading: range.leader == node,
                    boundary: range.boundary,
                    ..Status::default()
                },
                bounds: Bounds::default(),
                behind: behind.map(|one| one.id).collect(),
                is_copied: false,
                replicas: replicas.collect(),
                bytes: Some(0),
                commands: 0,
                work: range.work,
                busy_ranges_per_node: if range.service == "dist" { 1 } else { 2 },
            }
        };
        here.map(info).collect()
    }

    /// Returns the number of steps that changed a range.
    fn run_round(&mut self) -> usize {
        self.round += 1;
        for at in 0..self.ranges.len() {
            let percent = if self.is_silent {
                0
            } else {
                90 + self.random(21)
            };
            self.ranges[at].work += self.ranges[at].per_second * percent / 100;
        }
        let (rules, now) = (
            Rules::default(),
            self.begun + Duration::from_secs(self.round),
        );
        let (mut loads, mut steps) = (BTreeMap::new(), Vec::new());
        for node in Vec::from_iter(self.nodes.keys().copied()) {
            let (ranges, late) = (self.survey(node), self.random(2) as usize);
            let history = self.nodes.get_mut(&node).unwrap();
            let own = Load {
                replicas: ranges.len() as u32,
                leads: ranges.iter().filter(|one| one.status.is_leading).count() as u32,
                work: history.measure(now, &rules, &ranges),
                ..Load::default()
            };
            loads.insert(node, own.clone());
            if own.leads > 0 {
                history.loads.clone_from(&self.published[late]);
                history.loads.insert(node, own);
                let views = views(&history.loads);
                let is_known = views.len() == self.published[0].len();
                steps.extend(
                    history
                        .steps(now, &rules, views, node, &ranges)
                        .into_iter()
                        .filter(|_| is_known),
                );
            }
        }
        self.published = [std::mem::take(&mut self.published[1]), loads];
        let steps = steps.into_iter();
        steps
            .filter(|(range, step)| self.take(range.0 as usize, step))
            .count()
    }

    fn take(&mut self, at: usize, step: &Step) -> bool {
        let (round, percent) = (self.round, 44 + self.random(13));
        let range = &mut self.ranges[at];
        match step {
            Step::Change { replicas, .. } => {
                let votes = |(node, role): &(NodeId, Role)| {
                    *role == Role::Learner && replicas.contains(&(*node, Role::Voter))
                };
                if range.replicas.iter().any(votes) && round < range.changed + COPY_ROUNDS {
                    return false;
                }
                (range.replicas, range.changed) = (replicas.clone(), round);
            }
            Step::Transfer { to } => {
                let next = range.replicas.iter().find(|one| replica_id(one.0) == *to);
                (range.leader, range.led_since) = (next.unwrap().0, round);
            }
            Step::SplitBusy(_) if round >= range.led_since + SPLIT_ROUNDS => {
                let per_second = range.per_second * percent / 100;
                range.per_second -= per_second;
                (range.boundary, range.led_since) = (range.boundary + 1, round);
                let child = Range {
                    per_second,
                    replicas: range.replicas.clone(),
                    ..*range
                };
                self.ranges.push(child);
            }
            Step::SplitBusy(_) | Step::Split { .. } => return false,
        }
        true
    }

    /// Runs until nothing has changed for [`REST_ROUNDS`]. Returns the round of the last step.
    fn come_to_rest(&mut self) -> u64 {
        let mut last = self.round;
        while self.round < last + REST_ROUNDS {
            if self.run_round() > 0 {
                last = self.round;
            }
            assert!(self.round < 3_000, "the moves never end");
        }
        last
    }

    /// The work of the busiest node, divided by the mean. A follower does half as much as a leader.
    fn busiest(&self) -> f64 {
        let mut work = BTreeMap::<_, u64>::new();
        for range in &self.ranges {
            for (node, _) in &range.replicas {
                let parts = if *node == range.leader { 2 } else { 1 };
                *work.entry(node).or_default() += range.per_second * parts;
            }
        }
        let (most, all) = (work.values().max().unwrap(), work.values().sum::<u64>());
        *most as f64 * self.nodes.len() as f64 / all as f64
    }
}

fn views(loads: &BTreeMap<NodeId, Load>) -> Nodes {
    let view = |load: &Load| NodeView {
        health: Health::Up,
        replicas: load.replicas,
        leads: load.leads,
        is_draining: false,
        is_starting: false,
        gives_way: false,
        is_strained: false,
        has_slow_disk: false,
        zone: None,
    };
    loads.iter().map(|(id, load)| (*id, view(load))).collect()
}

/// `BIFRUST_MODEL_NODES=100` runs it for one larger cluster.
#[test]
fn work_spreads_over_new_nodes_and_the_moves_end() {
    let larger = std::env::var("BIFRUST_MODEL_NODES").map(|nodes| vec![nodes.parse().unwrap()]);
    for (seed, nodes) in (0..).zip(larger.unwrap_or_else(|_| vec![4, 12])) {
        let per_node = [
            ("inbox", 2_000),
            ("retain", 800),
            ("dist", 500),
            ("registry", 0),
        ];
        let services = per_node.map(|(service, work)| (service, work * nodes));
        let mut model = Model::new(nodes, &services, seed);
        let last = model.come_to_rest();
        let (busiest, ranges) = (model.busiest(), model.ranges.len());
        println!(
            "{nodes} nodes: {ranges} ranges, at rest after {last} s, the busiest has {busiest:.2} of the mean"
        );
        assert!(busiest <= 1.5, "{nodes} nodes: {busiest}");
        assert!(
            ranges as u64 <= 11 * nodes,
            "{nodes} nodes: {ranges} ranges"
        );
    }
}

#[test]
fn one_busy_service_spreads_over_twelve_nodes_within_three_minutes() {
    let services = [
        ("inbox", 12_000),
        ("retain", 0),
        ("dist", 0),
        ("registry", 0),
    ];
    for seed in 0..3 {
        let mut model = Model::new(12, &services, seed);
        while model.round < 180 {
            model.run_round();
        }
        let (busiest, last) = (model.busiest(), model.come_to_rest());
        println!("the busiest has {busiest:.2} of the mean after 180 s; at rest after {last} s");
        assert!(busiest <= 1.44, "{busiest}");
    }
}

#[test]
fn no_range_is_split_for_little_work_or_on_as_many_nodes_as_copies() {
    for (nodes, work) in [(12, 180), (3, 4_000)] {
        let mut model = Model::new(nodes, &[("inbox", work)], 0);
        model.come_to_rest();
        assert_eq!(model.ranges.len(), 1, "{nodes} nodes");
    }
}

#[test]
fn ranges_stay_busy_between_the_bursts_of_a_fleet() {
    let mut model = Model::new(6, &[("inbox", 3_000), ("retain", 0), ("dist", 0)], 0);
    model.come_to_rest();
    let busy = |model: &Model| {
        let loads = model.published[1].values();
        Vec::from_iter(loads.flat_map(|load| &load.work).map(|led| led.busy))
    };
    let before = busy(&model);
    assert!(before.iter().sum::<u32>() >= 12, "{before:?}");
    for is_silent in [true, false] {
        model.is_silent = is_silent;
        let steps: usize = (0..120).map(|_| model.run_round()).sum();
        assert_eq!((steps, busy(&model)), (0, before.clone()));
    }
}
