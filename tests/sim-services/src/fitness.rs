//! The product's observer on each node, and the faults that only it notices: broken links between some nodes, disks that
//! hang for long, and wrong wall clocks.

use std::time::Duration;

use bifrust_kv::fitness::{Answer, Observed, Observer, Peer, SAMPLE_EVERY, Sample};
use bifrust_model::{MAX_DRIFT_MS, NodeRef};
use bifrust_sim_kv::{Broken, Fault, Plan, Planned, Running, World};

use crate::brokers::{Brokers, By};
use crate::program::{node_ref, place};
use crate::roles::has_roles;

const DAY_MS: i64 = 86_400_000;

/// Time after which a lost probe is sent again, as TCP would do.
const LOST_AFTER: Duration = Duration::from_millis(200);

/// The observer of a process, and what it has concluded.
pub(crate) struct Watch {
    pub(crate) observer: Observer,
    pub(crate) observed: Observed,
}

/// Whether the faults of a seed are those of nodes that stay members although they are sick: in two of 16 seeds.
pub(crate) fn has_sick_nodes(seed: u64) -> bool {
    matches!(seed % 16, 0 | 6) && !has_roles(seed)
}

/// Whether one node has a wrong wall clock: in one of three seeds.
pub(crate) fn has_wrong_clock(seed: u64) -> bool {
    seed.is_multiple_of(3)
}

/// What the wall clock of a process is ahead of true time, in milliseconds. It is behind only at the first start: later,
/// the time that a real node has stored keeps it from going back.
pub(crate) fn wall_ahead_ms(seed: u64, running: Running, is_first_start: bool) -> i64 {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x7761_6c6c);
    if !has_wrong_clock(seed) || rng.usize(0..3) != running.node {
        return 0;
    }
    let ms = [5_000, 40_000, DAY_MS / 8, DAY_MS][rng.usize(0..4)];
    if is_first_start && rng.bool() {
        -ms
    } else {
        ms
    }
}

/// Replaces the faults of a plan, apart from those that come with the last messages.
pub(crate) fn add_to(plan: &mut Plan, seed: u64) {
    if !has_sick_nodes(seed) {
        return;
    }
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x7369_636b);
    let (nodes, quiet) = (plan.nodes, plan.quiet);
    plan.faults.retain(|it| it.from > plan.calm);
    let crashing = plan.faults.iter().find_map(|it| match it.fault {
        Fault::Crash(node) => Some(node),
        _ => None,
    });
    let mut add = |from, until, fault| plan.faults.push(Planned { from, until, fault });
    let (seconds, millis) = (Duration::from_secs, Duration::from_millis);
    // Longer than the others wait before they count the connections of a node as lost.
    let one = rng.usize(0..nodes);
    let other = (one + rng.usize(1..nodes)) % nodes;
    add(seconds(4), seconds(26), Fault::OneWay(one, other));
    if rng.bool() {
        add(seconds(4), seconds(26), Fault::OneWay(other, one));
    }
    let sync = [millis(1_500), seconds(10)][rng.usize(0..2)];
    add(
        seconds(30),
        seconds(34),
        Fault::SlowDisk(rng.usize(0..nodes), sync),
    );
    // A node loses power with the last messages, which it has acknowledged although they wait for one that stands still.
    if let Some(crashing) = crashing {
        let paused = (crashing + rng.usize(1..nodes)) % nodes;
        add(
            quiet - millis(3_000),
            quiet + millis(700),
            Fault::Pause(paused),
        );
    }
}

impl Brokers {
    /// Gives the observer of a process a sample, acts on the result, and sends its probes.
    pub(crate) fn sample(&mut self, world: &mut World, running: Running) -> Result<(), Broken> {
        let Some(members) = self
            .program(running)
            .map(|program| program.neighbours().members())
        else {
            return Ok(());
        };
        let peers = members.into_iter().map(|(node, is_alive)| Peer {
            node,
            is_alive,
            has_store: self.has_store(place(node)),
            fitness: (self.programs[place(node)].as_ref()).map(|it| it.watch.observed.fitness),
        });
        let peers: Vec<_> = peers.collect();
        let sample = Sample {
            has_store: self.has_store(running.node),
            busy_for: world.sync_runs_for(running.node),
            is_full: false,
            peers: &peers,
            has_majority: 2 * (1 + peers.len()) > world.plan().founders,
        };
        let Some(program) = self.program(running) else {
            return Ok(());
        };
        let observed = program.watch.observer.handle_sample(&sample).clone();
        let serves = program.clock.is_settled() && !observed.closes_clients;
        program.neighbours().observe(&observed.excluded, serves);
        let (gives_way, probes) = (
            observed.fitness.gives_way,
            program.watch.observer.take_probes(),
        );
        program.watch.observed = observed;
        self.check_fitness(world, running)?;
        self.check_flapping(world)?;
        self.count_outage(world, running);
        probes
            .into_iter()
            .for_each(|to| self.send_probe(world, running, to));
        self.after(
            world,
            SAMPLE_EVERY,
            By::Process(running),
            move |brokers, world| brokers.sample(world, running),
        );
        // A stand-in for the balancer.
        if gives_way {
            world.hand_over(running.node)
        } else {
            Ok(())
        }
    }

    fn check_fitness(&self, world: &World, running: Running) -> Result<(), Broken> {
        let Some(own) = &self.programs[running.node] else {
            return Ok(());
        };
        let others = self
            .programs
            .iter()
            .flatten()
            .filter(|it| it.running != running);
        for other in others.filter(|it| !world.is_paused(it.running.node)) {
            let (node, number) = (running.node, other.running.node);
            if own.neighbours().has_given_up_excluded(other.node) && other.neighbours().may_serve()
            {
                let what = format!(
                    "node {node} counts the clients of node {number} as lost, which still serves them"
                );
                return Err(("excluded nodes close their clients", what));
            }
            let apart_ms = own.clock.now_ms().abs_diff(other.clock.now_ms());
            if own.clock.is_settled() && other.clock.is_settled() && apart_ms > MAX_DRIFT_MS {
                let what =
                    format!("the times of the nodes {node} and {number} differ by {apart_ms} ms");
                return Err(("nodes have one time", what));
            }
        }
        Ok(())
    }

    fn send_probe(&mut self, world: &mut World, running: Running, to: NodeRef) {
        let Some(asked_ms) = self.program(running).map(|program| program.clock.boot_ms()) else {
            return;
        };
        let answer = move |brokers: &mut Self, world: &mut World, delay, answer: Answer| {
            brokers.after(world, delay, By::Process(running), move |brokers, _| {
                if let Some(program) = brokers.program(running) {
                    program.watch.observer.handle_answer(to, asked_ms, answer);
                }
                Ok(())
            });
        };
        let ways = [(running.node, place(to)), (place(to), running.node)];
        let [Some(there), Some(back)] = ways.map(|(from, to)| world.transmit(from, to)) else {
            return answer(self, world, LOST_AFTER, Answer::Missing);
        };
        self.after(world, there, By::Node(place(to)), move |brokers, world| {
            let program = brokers
                .program_on(place(to))
                .filter(|it| node_ref(it.running) == to);
            let report = program.map(|program| program.watch.observer.report());
            answer(
                brokers,
                world,
                back,
                report.map_or(Answer::Missing, |it| Answer::Given(Some(it), None)),
            );
            Ok(())
        });
    }
}
