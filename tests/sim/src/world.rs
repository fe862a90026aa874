//! Nodes with disks and clocks, and the events between them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bifrust_cluster::{
    ClusterId, ClusterKey, Core, CoreConfig, Effect, Event, Host, Incarnation, NodeId, NodeRef,
    RowKey, RowKind, RowName,
};
use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::{
    check::{Broken, Checks, Violation},
    network::Network,
    plan::{Fault, Plan, Planned},
};

mod faults;
mod writes;

/// Maximum number of old packets that are kept for a replay.
const RECORDED_MAX: usize = 256;

/// Extra time for load rows to arrive: they travel only with exchanges, and in large clusters with one of five.
const LOAD_LATER: Duration = Duration::from_secs(20);

/// Time until a node that left or was evicted restarts.
const AWAY: Duration = Duration::from_secs(3);

enum Happening {
    Start(usize),
    Wake(usize),
    Packet {
        to: usize,
        from: SocketAddr,
        packet: Bytes,
    },
    Message {
        to: usize,
        /// The incarnation that the link leads to.
        start: NodeRef,
        from: NodeRef,
        message: Bytes,
    },
    LinkReset {
        node: usize,
        peer: NodeRef,
    },
    Persisted {
        node: usize,
        start: NodeRef,
        cluster: ClusterId,
    },
    FaultBegins(usize),
    FaultEnds(usize),
    Write,
}

/// A node, with the data that survives a crash.
pub struct Node {
    core: Option<Core>,
    id: NodeId,
    incarnation: u64,
    cluster: Option<ClusterId>,
    /// Addresses of nodes that it has seen: additional seeds for its next start.
    known: BTreeSet<SocketAddr>,
    udp: SocketAddr,
    rate: f64,
    /// The value of its clock at the beginning of the simulation.
    offset: Duration,
    wakes_at: Option<Duration>,
}

impl Node {
    /// The node's id and current incarnation.
    pub fn start(&self) -> NodeRef {
        NodeRef {
            id: self.id,
            incarnation: Incarnation(self.incarnation),
        }
    }

    /// The node's core while it runs.
    pub fn core(&self) -> Option<&Core> {
        self.core.as_ref()
    }

    fn clock(&self, now: Duration) -> Duration {
        self.offset + now.mul_f64(self.rate)
    }

    /// The time at which the node's clock shows `clock`, rounded up.
    fn at_clock(&self, clock: Duration) -> Duration {
        let at = clock.saturating_sub(self.offset).div_f64(self.rate);
        at + Duration::from_micros(1)
    }
}

/// The result of a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Report {
    /// Hash of all events in their order.
    pub trace: u64,
    /// Number of packets and messages that arrived.
    pub arrivals: u64,
}

/// All nodes, and the packets and messages between them.
pub struct World {
    plan: Plan,
    seed: u64,
    rng: SmallRng,
    now: Duration,
    happenings: BinaryHeap<Reverse<(Duration, u64)>>,
    bodies: BTreeMap<u64, Happening>,
    count: u64,
    nodes: Vec<Node>,
    addresses: BTreeMap<SocketAddr, usize>,
    network: Network,
    recorded: Vec<(usize, SocketAddr, Bytes)>,
    checks: Checks,
    trace: blake3::Hasher,
    arrivals: u64,
    effects: Vec<Effect>,
    /// Number of bytes that each node has sent.
    bytes_out: Vec<u64>,
}

impl World {
    /// Creates a world before its first event.
    pub fn new(plan: Plan, seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x51_4d);
        let nodes: Vec<Node> = (0..plan.nodes)
            .map(|index| Node {
                core: None,
                id: NodeId(rng.random()),
                incarnation: 0,
                cluster: None,
                known: BTreeSet::new(),
                udp: address(index, 0),
                rate: plan.rates[index],
                offset: Duration::from_millis(rng.random_range(0..100_000)),
                wakes_at: None,
            })
            .collect();
        let addresses = nodes
            .iter()
            .enumerate()
            .map(|(index, node)| (node.udp, index))
            .collect();
        let mut world = Self {
            seed,
            rng,
            now: Duration::ZERO,
            happenings: BinaryHeap::new(),
            bodies: BTreeMap::new(),
            count: 0,
            checks: Checks::new(nodes.len()),
            bytes_out: vec![0; nodes.len()],
            nodes,
            addresses,
            network: Network::new(Duration::from_millis(1)),
            recorded: Vec::new(),
            trace: blake3::Hasher::new(),
            arrivals: 0,
            effects: Vec::new(),
            plan,
        };
        for index in 0..world.nodes.len() {
            world.plan_at(world.plan.starts[index], Happening::Start(index));
        }
        for index in 0..world.plan.faults.len() {
            let Planned { at, lasts, .. } = world.plan.faults[index];
            world.plan_at(at, Happening::FaultBegins(index));
            world.plan_at(at + lasts, Happening::FaultEnds(index));
        }
        world.plan_at(world.plan.writes_every, Happening::Write);
        world
    }

    /// Runs to the end of the plan, with checks on the way and at the end.
    pub fn run(mut self) -> Result<Report, Violation> {
        self.run_to_end()
    }

    /// Runs to the end of the plan and keeps the world for inspection.
    pub fn run_to_end(&mut self) -> Result<Report, Violation> {
        self.run_until(self.plan.end)?;
        self.check_rows(|kind| kind != RowKind::Load)?;
        if self.check_agreement().is_err() {
            self.run_until(self.plan.end + LOAD_LATER)?;
            self.check_agreement()?;
        }
        Ok(self.report())
    }

    /// The hash and the number of all events so far.
    pub fn report(&self) -> Report {
        let mut trace = [0; 8];
        trace.copy_from_slice(&self.trace.finalize().as_bytes()[..8]);
        Report {
            trace: u64::from_be_bytes(trace),
            arrivals: self.arrivals,
        }
    }

    /// Runs all events until `end`.
    pub fn run_until(&mut self, end: Duration) -> Result<(), Violation> {
        while let Some(Reverse((at, number))) = self.happenings.peek().copied() {
            if at > end {
                break;
            }
            self.happenings.pop();
            self.now = at;
            if let Some(happening) = self.bodies.remove(&number) {
                self.happen(happening)?;
            }
        }
        self.now = end;
        Ok(())
    }

    /// The current virtual time.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// All nodes, in the order of the plan.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Number of bytes that each node has sent so far, over UDP and links.
    pub fn bytes_out(&self) -> &[u64] {
        &self.bytes_out
    }

    /// Events that nodes reported to their operators, with the time and the node.
    pub fn told(&self) -> &[(Duration, usize, Event)] {
        &self.checks.told
    }

    /// Whether all running nodes see exactly each other, with all current rows.
    pub fn check_agreement(&self) -> Result<(), Violation> {
        self.check_rows(|_| true)
    }

    /// Like `check_agreement`, for rows of some kinds.
    fn check_rows(&self, counts: fn(RowKind) -> bool) -> Result<(), Violation> {
        let checked = self.checks.agreement(&self.nodes, counts);
        checked.map_err(|broken| self.violation(broken))
    }

    fn plan_at(&mut self, at: Duration, happening: Happening) {
        self.count += 1;
        self.bodies.insert(self.count, happening);
        self.happenings.push(Reverse((at, self.count)));
    }

    fn happen(&mut self, happening: Happening) -> Result<(), Violation> {
        match happening {
            Happening::Start(index) => self.start(index),
            // An earlier wake-up was planned meanwhile, and has planned the next one.
            Happening::Wake(index) if self.nodes[index].wakes_at != Some(self.now) => Ok(()),
            Happening::Wake(index) => self.wake(index),
            Happening::Packet { to, from, packet } => {
                self.note(b"packet", to, &packet);
                self.with(to, |core, now, effects| {
                    core.handle_packet(now, from, &packet, effects);
                })
            }
            Happening::Message {
                to,
                start,
                from,
                message,
            } => {
                if self.nodes[to].start() != start {
                    return Ok(());
                }
                self.note(b"message", to, &message);
                self.with(to, |core, now, effects| {
                    core.handle_link(now, from, &message, effects);
                })
            }
            Happening::LinkReset { node, peer } => self.with(node, |core, now, effects| {
                core.handle_link_reset(now, peer, effects);
            }),
            Happening::Persisted {
                node,
                start,
                cluster,
            } => {
                if self.nodes[node].start() != start || self.nodes[node].core.is_none() {
                    return Ok(());
                }
                self.nodes[node].cluster = Some(cluster);
                self.with(node, |core, now, effects| {
                    core.handle_persisted(now, cluster, effects);
                })
            }
            Happening::FaultBegins(index) => self.begin(index),
            Happening::FaultEnds(index) => self.end(index),
            Happening::Write => self.write_something(),
        }
    }

    fn note(&mut self, kind: &[u8], node: usize, bytes: &[u8]) {
        self.arrivals += 1;
        self.trace.update(kind);
        self.trace.update(&self.now.as_nanos().to_be_bytes());
        self.trace.update(&node.to_be_bytes());
        self.trace.update(bytes);
    }

    fn start(&mut self, index: usize) -> Result<(), Violation> {
        if self.nodes[index].core.is_some() {
            return Ok(());
        }
        let seeds = (0..self.nodes.len().min(3)).map(|node| address(node, 0));
        let seeds = seeds.chain(self.nodes[index].known.clone()).collect();
        let mut secret = [0; 32];
        self.rng.fill(&mut secret);
        let seed = self.rng.random();
        let expect = u16::try_from(self.nodes.len().min(32)).expect("bounded");
        let node = &mut self.nodes[index];
        node.incarnation += 1;
        let own = Host {
            node: node.start(),
            revision: 0,
            udp: node.udp,
            rpc: node.udp,
            protocol: bifrust_versions::CURRENT,
        };
        let key = ClusterKey::new("the key of the simulation").expect("long enough");
        let config = CoreConfig {
            cluster: node.cluster,
            expect: (self.plan.nodes <= 32 || index == 0).then_some(expect),
            seeds,
            ..CoreConfig::new(own, key, secret)
        };
        let config = match self.plan.nodes > 32 {
            // More nodes than `expect` allows: one founds the cluster, the others join.
            true => CoreConfig {
                expect: (index == 0).then_some(1),
                ..config
            },
            false => config,
        };
        node.core = Some(Core::new(config, node.clock(self.now), seed));
        self.checks
            .started(self.now, index, self.nodes[index].start());
        self.wake(index)
    }

    fn wake(&mut self, index: usize) -> Result<(), Violation> {
        self.nodes[index].wakes_at = None;
        self.with(index, |core, now, effects| {
            if core.next_timeout().is_some_and(|due| due <= now) {
                core.handle_timeout(now, effects);
            }
        })
    }

    /// Calls the core of a running node and applies its effects.
    fn with(
        &mut self,
        index: usize,
        act: impl FnOnce(&mut Core, Duration, &mut Vec<Effect>),
    ) -> Result<(), Violation> {
        let node = &mut self.nodes[index];
        let clock = node.clock(self.now);
        let Some(core) = &mut node.core else {
            return Ok(());
        };
        let mut effects = std::mem::take(&mut self.effects);
        act(core, clock, &mut effects);
        let mut result = Ok(());
        for effect in effects.drain(..) {
            if result.is_ok() {
                result = self.perform(index, effect);
            }
        }
        self.effects = effects;
        self.schedule(index);
        result
    }

    fn schedule(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let Some(due) = node.core.as_ref().and_then(Core::next_timeout) else {
            return;
        };
        let at = node.at_clock(due).max(self.now + Duration::from_micros(1));
        if node.wakes_at.is_none_or(|planned| at < planned) {
            node.wakes_at = Some(at);
            self.plan_at(at, Happening::Wake(index));
        }
    }

    fn perform(&mut self, index: usize, effect: Effect) -> Result<(), Violation> {
        match effect {
            Effect::SendUdp { to, packet } => {
                self.bytes_out[index] += packet.len() as u64 + 28;
                if let Some(&to) = self.addresses.get(&to) {
                    self.send(index, to, packet);
                }
            }
            Effect::SendLink { to, message } => {
                self.bytes_out[index] += message.len() as u64 + 60;
                self.send_message(index, to, message);
            }
            Effect::Persist { cluster, .. } => {
                let wait = Duration::from_millis(self.rng.random_range(1..40));
                let start = self.nodes[index].start();
                self.plan_at(
                    self.now + wait,
                    Happening::Persisted {
                        node: index,
                        start,
                        cluster,
                    },
                );
            }
            Effect::Topology(snapshot) => {
                let node = &mut self.nodes[index];
                let others = snapshot.hosts.values().map(|host| host.host);
                let others = others.filter(|host| host.node.id != node.id);
                node.known.extend(others.map(|host| host.udp));
                let checked = self.checks.shown(self.now, index, &snapshot);
                return checked.map_err(|broken| self.violation(broken));
            }
            Effect::Load(_) => {}
            Effect::Event(event) => {
                self.trace.update(format!("{event:?}").as_bytes());
                let checked = self.checks.told(self.now, index, &self.nodes, event);
                return checked.map_err(|broken| self.violation(broken));
            }
            Effect::Stopped(_) => {
                self.nodes[index].core = None;
                self.checks.ended(self.now, index);
                self.plan_at(self.now + AWAY, Happening::Start(index));
            }
        }
        Ok(())
    }

    fn violation(&self, (name, what): Broken) -> Violation {
        Violation {
            name,
            seed: self.seed,
            at: self.now,
            what,
        }
    }

    fn send(&mut self, from: usize, to: usize, packet: Bytes) {
        let source = self.nodes[from].udp;
        if self.recorded.len() < RECORDED_MAX {
            self.recorded.push((to, source, packet.clone()));
        } else {
            let at = self.rng.random_range(0..RECORDED_MAX * 8);
            if let Some(recorded) = self.recorded.get_mut(at) {
                *recorded = (to, source, packet.clone());
            }
        }
        for delay in self.network.packet(&mut self.rng, from, to) {
            let packet = packet.clone();
            let from = source;
            self.plan_at(self.now + delay, Happening::Packet { to, from, packet });
        }
    }

    fn send_message(&mut self, from: usize, to: Host, message: Bytes) {
        let target = self.nodes.iter().position(|node| node.start() == to.node);
        let Some(target) = target.filter(|&target| self.nodes[target].udp == to.rpc) else {
            return;
        };
        let arrival = self.network.message(&mut self.rng, self.now, from, target);
        if let Some(arrival) = arrival {
            let from = self.nodes[from].start();
            self.plan_at(
                arrival,
                Happening::Message {
                    to: target,
                    start: to.node,
                    from,
                    message,
                },
            );
        }
    }
}

fn address(node: usize, round: u8) -> SocketAddr {
    let ip = Ipv4Addr::new(10, round, (node / 250) as u8, (node % 250) as u8 + 1);
    (ip, 7_400).into()
}

/// The topology that a node shows, for tests that need details.
pub fn topology(node: &Node) -> Option<&Arc<bifrust_cluster::Snapshot>> {
    node.core().map(Core::topology)
}
