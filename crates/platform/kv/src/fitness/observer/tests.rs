use bifrust_model::Incarnation;

use super::*;
use crate::testing::SetClocks;

mod networks;

const HOUR_MS: u64 = 3_600_000;
const BEGIN_MS: u64 = 500_000 * HOUR_MS;

fn node(number: usize) -> NodeRef {
    NodeRef {
        id: NodeId(number as u128),
        incarnation: Incarnation(1),
    }
}

struct Nodes {
    observers: Vec<Observer>,
    clocks: Vec<SetClocks>,
    /// Probes from the first node to the second get no answer.
    broken: Vec<(usize, usize)>,
    network: networks::Network,
    /// A node that has failed or stands still, and that the membership does not list as down yet.
    suspect: Option<usize>,
    /// The nodes with lower numbers have replicas.
    stores: usize,
}

impl Nodes {
    fn start(wall_ms: &[u64]) -> Self {
        let clocks: Vec<_> = wall_ms.iter().map(|ms| SetClocks::at(*ms)).collect();
        let start = |at: usize| Observer::new(node(at).id, Clock::over(clocks[at].clone()), true);
        Self {
            observers: (0..clocks.len()).map(start).collect(),
            clocks,
            broken: Vec::new(),
            network: networks::Network::new(),
            suspect: None,
            stores: usize::MAX,
        }
    }

    fn running(count: usize) -> Self {
        let mut nodes = Self::start(&vec![BEGIN_MS; count]);
        nodes.run(2);
        nodes
    }

    fn run(&mut self, seconds: u32) {
        let count = self.observers.len();
        for _ in 0..seconds * SAMPLES_PER_SECOND {
            self.clocks.iter().for_each(|clocks| clocks.pass(250));
            (0..count).for_each(|at| self.sample(at));
            self.network.pass_sample();
        }
    }

    fn sample(&mut self, at: usize) {
        if self.suspect == Some(at) {
            return;
        }
        let others = (0..self.observers.len()).filter(|other| *other != at);
        let peers = others.map(|other| Peer {
            node: node(other),
            is_alive: self.suspect != Some(other),
            has_store: other < self.stores,
            fitness: Some(self.observers[other].observed.fitness),
        });
        let peers: Vec<_> = peers.collect();
        self.observers[at].handle_sample(&Sample {
            busy_for: Duration::ZERO,
            is_full: false,
            has_store: at < self.stores,
            peers: &peers,
            has_majority: true,
        });
        self.exchange(at);
    }

    /// The numbers of the nodes that have concluded this.
    fn that(&self, is_so: impl Fn(&Observed) -> bool) -> Vec<usize> {
        (0..self.observers.len())
            .filter(|at| is_so(&self.observers[*at].observed))
            .collect()
    }

    fn unfit(&self) -> Vec<usize> {
        self.that(|it| it.fitness.symptom.is_some())
    }

    /// The greatest difference of their times, in milliseconds.
    fn spread_ms(&self) -> u64 {
        let times = || {
            self.observers
                .iter()
                .map(|observer| observer.clock.now_ms())
        };
        times().max().unwrap() - times().min().unwrap()
    }
}

#[test]
fn one_node_steps_down_closes_its_clients_and_returns_whichever_of_its_links_are_broken() {
    let all = vec![(0, 1), (1, 0), (2, 1), (1, 2)];
    for broken in [
        all,
        vec![(0, 1), (2, 1)],
        vec![(0, 1), (1, 0)],
        vec![(0, 1)],
        vec![(1, 0)],
    ] {
        let mut nodes = Nodes::running(3);
        nodes.broken = broken;
        nodes.run(4);
        assert_eq!(nodes.that(|it| it.fitness.gives_way), [1]);
        assert_eq!(nodes.that(|it| it.excluded == [NodeId(1)].into()), [0, 2]);
        assert_eq!(nodes.that(|it| it.closes_clients), [0; 0]);
        nodes.run(4);
        assert_eq!(nodes.that(|it| it.closes_clients), [1]);
        assert_eq!(nodes.unfit(), [1]);
        nodes.broken.clear();
        nodes.run(4);
        assert_eq!(nodes.that(|it| !it.excluded.is_empty()), [0; 0]);
        assert_eq!(nodes.that(|it| it.closes_clients), [1]);
        nodes.run(10);
        assert_eq!(nodes.that(|it| *it != Observed::default()), [0; 0]);
    }
}

#[test]
fn links_that_are_broken_for_a_few_seconds_close_no_client() {
    let mut nodes = Nodes::running(3);
    nodes.broken = vec![(0, 1), (1, 0)];
    nodes.run(4);
    nodes.broken.clear();
    for _ in 0..20 {
        nodes.run(1);
        assert_eq!(nodes.that(|it| it.closes_clients), [0; 0]);
    }
}

#[test]
fn a_dead_node_makes_no_survivor_unfit() {
    for (count, dead) in [(2, 0), (3, 0), (3, 2), (5, 1)] {
        let mut nodes = Nodes::running(count);
        nodes.suspect = Some(dead);
        nodes.run(20);
        assert_eq!(nodes.unfit(), [0; 0]);
    }
}

#[test]
fn no_node_steps_down_if_no_majority_with_working_links_would_be_left() {
    let mut nodes = Nodes::running(3);
    nodes.broken = vec![(0, 1), (1, 2), (2, 0)];
    nodes.run(20);
    assert_eq!(
        nodes.that(|it| it.fitness.gives_way || it.closes_clients),
        [0; 0]
    );
    assert_eq!(nodes.unfit(), [0, 1, 2]);
}

#[test]
fn a_silent_majority_without_data_excludes_no_node_with_data() {
    let survivors_close = |stores| {
        let mut nodes = Nodes::running(9);
        let links = (0..4).flat_map(|one| (4..9).flat_map(move |to| [(one, to), (to, one)]));
        (nodes.stores, nodes.broken) = (stores, links.collect());
        nodes.run(20);
        !nodes.that(|it| it.closes_clients).is_empty()
    };
    assert!(!survivors_close(3) && survivors_close(9));
}

#[test]
fn a_node_that_starts_does_not_take_the_wrong_time_that_it_hears_first() {
    let mut nodes = Nodes::start(&[BEGIN_MS + HOUR_MS, BEGIN_MS, BEGIN_MS]);
    nodes
        .observers
        .iter_mut()
        .for_each(|it| it.take_step(Some(0)));
    nodes.observers[2] = Observer::new(node(2).id, Clock::over(nodes.clocks[2].clone()), true);
    nodes.broken = vec![(2, 1)];
    nodes.run(1);
    nodes.broken.clear();
    nodes.run(4);
    assert_eq!(nodes.that(|it| it.must_restart), [0]);
    assert!(nodes.observers[1].clock.now_ms() < BEGIN_MS + HOUR_MS);
}

#[test]
fn a_wrong_wall_clock_is_reported_and_changes_no_time() {
    for wrong in 0..3 {
        for (wall_ms, seconds) in [(BEGIN_MS + 3 * HOUR_MS, 10_800), (BEGIN_MS - 5_000, -5)] {
            let mut walls = [BEGIN_MS; 3];
            walls[wrong] = wall_ms;
            let mut nodes = Nodes::start(&walls);
            nodes.run(2);
            assert_eq!(nodes.spread_ms(), 0);
            assert_eq!(nodes.observers[wrong].clock.now_ms(), BEGIN_MS + 2_000);
            assert_eq!(
                nodes.that(|it| it.fitness.clock_ahead_seconds != 0),
                [wrong]
            );
            assert_eq!(
                nodes.observers[wrong].observed.fitness.clock_ahead_seconds,
                seconds
            );
            assert_eq!(nodes.unfit(), [0; 0]);
        }
    }
}

#[test]
fn a_wall_clock_that_is_ahead_stays_corrected_while_no_peer_answers() {
    let mut nodes = Nodes::running(3);
    nodes.clocks[2].set_wall(BEGIN_MS + 1_000 * HOUR_MS);
    nodes.run(1);
    nodes.broken = vec![(2, 0), (2, 1)];
    nodes.run(5);
    let (wrong, right) = (&nodes.observers[2].clock, &nodes.observers[0].clock);
    assert!(wrong.agreed_wall_ms().abs_diff(right.wall_ms()) < 1_000);
}

#[test]
fn a_wrong_wall_clock_is_known_at_the_moment_of_the_step() {
    let mut nodes = Nodes::running(3);
    nodes.clocks[2].set_wall(BEGIN_MS + 1_000 * HOUR_MS);
    nodes.observers[2] = Observer::new(node(2).id, Clock::over(nodes.clocks[2].clone()), true);
    nodes.sample(2);
    let [right, wrong] = [0, 2].map(|at| &nodes.observers[at].clock);
    assert!(wrong.is_settled());
    assert_eq!(wrong.agreed_wall_ms(), right.wall_ms());
}

#[test]
fn a_node_whose_time_drifts_or_stood_still_catches_up() {
    let mut nodes = Nodes::running(3);
    for _ in 0..100 {
        nodes.clocks[0].pass(10);
        nodes.run(1);
    }
    assert!(nodes.spread_ms() <= 40, "{}", nodes.spread_ms());
    nodes.clocks[..2]
        .iter()
        .for_each(|clocks| clocks.pass(HOUR_MS));
    nodes.run(2);
    assert!(nodes.spread_ms() <= 40, "{}", nodes.spread_ms());
    assert_eq!(nodes.that(|it| it.must_restart), [0; 0]);
}
