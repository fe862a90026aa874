//! Observers on a network that loses packets, with the pauses that TCP makes before it sends a segment again.

use super::*;

/// Milliseconds before the first retransmission. Each further pause is twice as long.
const FIRST_PAUSE_MS: u32 = 200;

/// Milliseconds after which a link gives up a silent connection.
const GIVEN_UP_MS: u32 = 4_000;

/// From the first node to the second.
type Direction = (usize, usize);

pub(super) struct Network {
    random: fastrand::Rng,
    /// The percentage of packets that is lost.
    loss: BTreeMap<Direction, u32>,
    /// Where large packets are lost.
    narrow: Vec<Direction>,
    /// The data connection that carries large messages.
    busy: Option<Direction>,
    segments: BTreeMap<Direction, Segments>,
    /// Results that are under way, with the samples that they still need.
    late: Vec<(u32, Direction, Outcome)>,
}

enum Outcome {
    /// With the time of the probe, and whether it has an answer.
    Probe(u64, bool),
    Pong(Result<(), CallError>),
}

impl Network {
    pub(super) fn new() -> Self {
        Self {
            random: fastrand::Rng::with_seed(0),
            loss: BTreeMap::new(),
            narrow: Vec::new(),
            busy: None,
            segments: BTreeMap::new(),
            late: Vec::new(),
        }
    }

    pub(super) fn pass_sample(&mut self) {
        self.late
            .iter_mut()
            .for_each(|it| it.0 = it.0.saturating_sub(1));
    }

    /// The milliseconds until a segment has arrived, and its number of losses.
    fn transmit(&mut self, direction: Direction) -> (u32, u32) {
        let percent = self.loss.get(&direction).copied().unwrap_or_default();
        let losses = (0..8).take_while(|_| self.random.u32(0..100) < percent);
        let losses = losses.count() as u32;
        (FIRST_PAUSE_MS * ((1 << losses) - 1), losses)
    }

    /// The milliseconds until the answer, which waits for other messages in both directions too.
    fn round_trip(&mut self, (from, to): Direction) -> (u32, Segments) {
        let [there, before, back, before_back] =
            [(from, to), (from, to), (to, from), (to, from)].map(|it| self.transmit(it));
        let lost = there.1 + before.1;
        let ms = there.0.max(before.0) + back.0.max(before_back.0);
        let sent = 2 + lost;
        (ms, Segments { sent, lost })
    }

    fn probe(&mut self, direction: Direction, asked_ms: u64, is_cut: bool) {
        let (ms, segments) = self.round_trip(direction);
        let all = self.segments.entry(direction).or_default();
        (all.sent, all.lost) = (all.sent + segments.sent, all.lost + segments.lost);
        let outcome = Outcome::Probe(asked_ms, !is_cut && ms < GIVEN_UP_MS);
        (self.late).push((ms.min(GIVEN_UP_MS) / 250, direction, outcome));
    }

    fn ping(&mut self, (from, to): Direction, bytes: usize) {
        let is_narrow = self.narrow.contains(&(from, to)) || self.narrow.contains(&(to, from));
        let ms = match is_narrow && (bytes > 1_400 || self.busy == Some((from, to))) {
            true => GIVEN_UP_MS,
            false => self.round_trip((from, to)).0.min(GIVEN_UP_MS),
        };
        let result = (ms < GIVEN_UP_MS).then_some(()).ok_or(CallError::Lost);
        self.late
            .push((ms / 250, (from, to), Outcome::Pong(result)));
    }
}

impl Nodes {
    /// Sends the probes and pings of a node, and gives it the results that are due.
    pub(super) fn exchange(&mut self, at: usize) {
        let observer = &mut self.observers[at];
        for peer in observer.take_probes() {
            let to = peer.id.0 as usize;
            let is_cut = self.broken.contains(&(at, to)) || self.suspect == Some(to);
            (self.network).probe((at, to), observer.clock.boot_ms(), is_cut);
        }
        for (peer, probe) in observer.take_data_probes() {
            match probe {
                DataProbe::Ping(bytes) => self.network.ping((at, peer.id.0 as usize), bytes),
                DataProbe::Traffic => observer.handle_traffic(peer, Some(Traffic::default())),
            }
        }
        let due = (self.network.late).extract_if(.., |it| it.0 == 0 && it.1.0 == at);
        for (_, (_, to), outcome) in due {
            match outcome {
                Outcome::Probe(asked_ms, is_answered) => {
                    let segments = self.network.segments.get(&(at, to)).copied();
                    let answer = match is_answered {
                        true => Answer::Given(Some(self.observers[to].report()), segments),
                        false => Answer::Missing,
                    };
                    self.observers[at].handle_answer(node(to), asked_ms, answer);
                }
                Outcome::Pong(result) => self.observers[at].handle_pong(node(to), &result),
            }
        }
    }

    /// The directions from a node to the others, and those back.
    fn directions_of(&self, sick: usize) -> [Vec<Direction>; 2] {
        let others = (0..self.observers.len()).filter(|other| *other != sick);
        let out = others.clone().map(|other| (sick, other)).collect();
        [out, others.map(|other| (other, sick)).collect()]
    }

    fn lose(&mut self, directions: &[Direction], percent: u32) {
        (self.network.loss).extend(directions.iter().map(|it| (*it, percent)));
    }

    /// Runs, and returns the nodes that have closed their clients at any time, and those that have stepped down.
    fn watch(&mut self, seconds: u32) -> [Vec<usize>; 2] {
        let (mut closed, mut stepped_down) = (BTreeSet::new(), BTreeSet::new());
        for _ in 0..seconds {
            self.run(1);
            closed.extend(self.that(|it| it.closes_clients));
            stepped_down.extend(self.that(|it| it.fitness.gives_way));
        }
        [closed, stepped_down].map(Vec::from_iter)
    }
}

#[test]
fn packet_loss_on_one_node_closes_no_client_of_another_one() {
    let rates = &[2, 5, 10, 20, 30, 40][..];
    let of_few = [(3, 0), (3, 2), (5, 0), (5, 4)].map(|(count, sick)| (count, sick, rates, 60));
    for (count, sick, rates, seconds) in of_few.into_iter().chain([(24, 0, &[10][..], 20)]) {
        for (seed, percent) in (0..).zip(rates.iter().copied()) {
            let mut nodes = Nodes::running(count);
            nodes.network.random.seed(seed);
            nodes.lose(&nodes.directions_of(sick).concat(), percent);
            let [closed, stepped_down] = nodes.watch(seconds);
            let case =
                format!("{percent} % on node {sick} of {count}: {closed:?} {stepped_down:?}");
            assert!(
                closed.is_empty() || (percent > 10 && closed == [sick]),
                "{case}"
            );
            assert!(
                stepped_down == [sick] || (percent < 5 && stepped_down.is_empty()),
                "{case}"
            );
            assert!(percent < 40 || closed == [sick], "{case}");
        }
    }
}

#[test]
fn of_the_ends_of_a_broken_link_the_one_with_lossy_links_closes_its_clients() {
    for lossy_side in [0, 1] {
        let mut nodes = Nodes::running(3);
        nodes.lose(&nodes.directions_of(0)[lossy_side], 10);
        assert_eq!(nodes.watch(15), [vec![], vec![0]]);
        let symptom = nodes.observers[0].observed.fitness.symptom;
        assert_eq!(symptom, Some(Symptom::LossyLinks));
        nodes.broken = vec![(0, 2), (2, 0)];
        assert_eq!(nodes.watch(15), [[0], [0]]);
        assert_eq!(nodes.that(|it| it.excluded == [NodeId(0)].into()), [1, 2]);
        nodes.broken.clear();
        nodes.network.loss.clear();
        nodes.run(25);
        assert_eq!(nodes.that(|it| *it != Observed::default()), [0; 0]);
    }
}

#[test]
fn loss_on_all_links_is_reported_and_makes_no_node_unfit() {
    for count in [2, 3] {
        let mut nodes = Nodes::running(count);
        (0..count).for_each(|at| nodes.lose(&nodes.directions_of(at)[0], 10));
        assert_eq!(nodes.watch(30)[0], [0; 0]);
        assert_eq!(nodes.unfit(), [0; 0]);
        assert_eq!(nodes.that(|it| it.lossy.len() != count - 1), [0; 0]);
    }
}

#[test]
fn a_node_that_loses_large_packets_closes_its_clients_though_only_one_link_has_such_messages() {
    for (count, sides) in [(3, 0..2), (3, 0..1), (3, 1..2), (5, 0..2)] {
        let mut nodes = Nodes::running(count);
        nodes.network.narrow = nodes.directions_of(0)[sides].concat();
        nodes.network.busy = Some((count - 1, 0));
        assert_eq!(nodes.watch(10), [[0], [0]]);
        // Nothing is sent to an excluded node, and its small probes pass.
        nodes.network.busy = None;
        for _ in 0..8 {
            nodes.run(1);
            assert_eq!(nodes.that(|it| it.excluded != [NodeId(0)].into()), [0]);
        }
        assert_eq!(nodes.that(|it| it.ignored != [NodeId(0)].into()), [0]);
        assert_eq!(nodes.observers[0].observed.ignored.len(), count - 1);
        let hinted = |it: &Observed| it.losing_large_packets == [NodeId(0)].into();
        assert_eq!(nodes.that(|it| !hinted(it)), [0]);
        if count == 3 {
            nodes.network.narrow.clear();
            nodes.run(20);
            assert_eq!(nodes.that(|it| *it != Observed::default()), [0; 0]);
        }
    }
}

#[test]
fn two_idle_nodes_report_the_loss_of_large_packets_and_keep_their_clients() {
    let mut nodes = Nodes::running(2);
    nodes.network.narrow = vec![(0, 1)];
    assert_eq!(nodes.watch(70), [[0; 0]; 2]);
    assert_eq!(nodes.unfit(), [0, 1]);
    assert_eq!(nodes.that(|it| !it.losing_large_packets.is_empty()), [0, 1]);
}

#[test]
fn a_fault_that_moves_from_node_to_node_closes_one_node_at_a_time() {
    for count in [3, 5] {
        let mut nodes = Nodes::running(count);
        for (fault, sick) in (0..count).cycle().take(9).enumerate() {
            nodes.broken = nodes.directions_of(sick).concat();
            nodes.run(7);
            nodes.broken.clear();
            assert_eq!(nodes.watch(4)[0], [sick], "fault {fault} of {count} nodes");
        }
        assert_eq!(nodes.that(|it| it.closes_clients), [0; 0]);
    }
}

#[test]
fn relapses_prolong_the_wait_to_lead_but_not_the_wait_to_serve() {
    let mut nodes = Nodes::running(3);
    for stepping_down in [vec![], vec![1]] {
        nodes.broken = nodes.directions_of(1).concat();
        nodes.run(8);
        nodes.broken.clear();
        nodes.run(9);
        assert_eq!(nodes.that(|it| it.closes_clients), [1]);
        nodes.run(5);
        assert_eq!(nodes.watch(1), [vec![], stepping_down]);
    }
}

#[test]
fn when_another_node_fails_a_closed_node_serves_at_once_but_only_if_its_links_work() {
    for is_healed in [false, true] {
        let mut nodes = Nodes::running(3);
        nodes.broken = nodes.directions_of(1).concat();
        nodes.run(8);
        nodes.broken.retain(|_| !is_healed);
        nodes.run(4);
        assert_eq!(nodes.that(|it| it.closes_clients), [1]);
        nodes.suspect = Some(0);
        for _ in 0..15 {
            assert_eq!(nodes.watch(1)[0].is_empty(), is_healed);
        }
    }
}
