//! The simulated cluster and its events.

use std::collections::BTreeMap;

use bifrust_model::{Incarnation, NodeId, NodeRef};

use super::index::{Index, Loading, Published, TENANTS};
use super::log::{Log, Term};
use super::network::{Clock, Network};
use super::replica::{Command, Keys, Replica, Versions};
use super::schedule::{Schedule, True, ms};
use super::seeds::Counts;
use crate::{BootTime, Grant, Holder, Leader, Notice, Question, Renewal, Terms};

/// Nodes. The last one has no replicas and only publishes.
pub(super) const NODES: usize = 4;
pub(super) const REPLICAS: usize = NODES - 1;

/// Time between two ticks of a node.
pub(super) const TICK: True = ms(50);

/// When what happens.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) faults_end: True,
    /// No change is made after that.
    pub(super) writes_end: True,
    pub(super) end: True,
    /// A node that is killed for good.
    pub(super) kill: Option<(True, usize)>,
}

#[derive(Debug)]
pub(super) enum Event {
    /// Something that a node does or receives. It is lost if the incarnation has ended, and waits
    /// while the process is stopped.
    At(NodeRef, Act),
    Elect(usize),
    Commit(usize, u64),
    Split,
    Write,
    Send(usize),
    /// A leader's question reaches the quorum.
    Ask(NodeRef, usize, Term, Question),
    /// A node's read of a tenant reaches the ranges.
    Read(NodeRef, usize, u64),
    Pause,
    Crash,
    Start(usize),
    Kill(usize),
    Cut,
    Suspect,
    Bend,
}

#[derive(Debug)]
pub(super) enum Act {
    Tick,
    Lead(usize, Term),
    Depose(usize, Term),
    Propose(usize, usize),
    Renewal(usize, NodeRef, Renewal),
    Acknowledged(usize, NodeRef, u64),
    /// The answer to a question, with the last position that was committed when it was asked.
    Confirmed(usize, Term, Question, u64),
    Grant(usize, NodeRef, Grant<Keys>),
    Notice(usize, NodeRef, Notice<Keys>),
    Removed,
    /// The event loop turns.
    Turn,
    /// It reads a publish from a socket. It has read the clock before, too.
    Socket(usize, BootTime),
    /// It looks for the receivers.
    Match(Published),
    Loaded(usize, u64, Versions),
}

/// A leadership as the node sees it. It may have ended.
pub(super) struct Led {
    pub(super) term: Term,
    pub(super) leader: Leader<Keys>,
    /// Calls that wait for their answer, by log position.
    pub(super) waiting: Vec<(u64, usize)>,
}

pub(super) struct Node {
    pub(super) clock: Clock,
    pub(super) incarnation: u64,
    pub(super) is_up: bool,
    pub(super) is_cut: bool,
    /// The cluster's members take it for down.
    pub(super) is_suspected: bool,
    pub(super) stopped_until: True,
    pub(super) replicas: BTreeMap<usize, Replica>,
    /// Replicas that apply nothing until then.
    pub(super) lags_until: BTreeMap<usize, True>,
    pub(super) leads: BTreeMap<usize, Led>,
    pub(super) holder: Holder<usize, Keys>,
    pub(super) indexes: [Option<Index>; TENANTS],
    pub(super) loading: [Option<Loading>; TENANTS],
}

pub(super) struct Range {
    pub(super) log: Log<Command>,
    /// A replica that has applied everything that is committed.
    pub(super) truth: Replica,
}

/// A client's call that changes a route. The client repeats it until it is answered.
pub(super) struct Write {
    pub(super) route: usize,
    pub(super) version: u64,
    pub(super) since: True,
    pub(super) answered_after: Option<True>,
}

pub(super) struct World {
    pub(super) rng: fastrand::Rng,
    pub(super) terms: Terms,
    pub(super) plan: Plan,
    pub(super) now: True,
    pub(super) schedule: Schedule<Event>,
    network: Network,
    pub(super) nodes: Vec<Node>,
    pub(super) ranges: BTreeMap<usize, Range>,
    pub(super) writes: Vec<Write>,
    /// The last answered version of each route.
    pub(super) answered: Versions,
    pub(super) splits: usize,
    pub(super) loads: u64,
    pub(super) counts: Counts,
    pub(super) failure: Option<String>,
}

impl World {
    pub(super) fn new(seed: u64, terms: Terms, plan: Plan) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let nodes = (0..NODES).map(|_| Node {
            clock: Clock::new(&mut rng, terms.drift_percent),
            incarnation: 0,
            is_up: false,
            is_cut: false,
            is_suspected: false,
            stopped_until: True::ZERO,
            replicas: BTreeMap::new(),
            lags_until: BTreeMap::new(),
            leads: BTreeMap::new(),
            holder: Holder::new(terms),
            indexes: Default::default(),
            loading: Default::default(),
        });
        let nodes = nodes.collect();
        let range = Range {
            log: Log::new(),
            truth: Replica::whole(),
        };
        let network = Network {
            lost_percent: rng.u8(0..40),
            slow_percent: rng.u8(0..20),
        };
        let mut world = Self {
            rng,
            terms,
            plan,
            now: True::ZERO,
            schedule: Schedule::new(),
            network,
            nodes,
            ranges: BTreeMap::from([(0, range)]),
            writes: Vec::new(),
            answered: Versions::default(),
            splits: 0,
            loads: 0,
            counts: Counts::new(),
            failure: None,
        };
        for node in &mut world.nodes[..REPLICAS] {
            node.replicas.insert(0, Replica::whole());
        }
        for node in 0..NODES {
            world.start(node);
        }
        world.schedule.at(ms(20), Event::Elect(0));
        world.schedule.at(ms(100), Event::Write);
        for fault in [
            Event::Pause,
            Event::Crash,
            Event::Cut,
            Event::Suspect,
            Event::Split,
            Event::Bend,
        ] {
            let first = ms(world.rng.u64(500..6_000));
            world.schedule.at(first, fault);
        }
        if let Some((at, node)) = plan.kill {
            world.schedule.at(at, Event::Kill(node));
        }
        world
    }

    pub(super) fn run(mut self) -> Result<Self, String> {
        while let Some((at, event)) = self.schedule.next()
            && at <= self.plan.end
        {
            self.now = at;
            self.handle(event);
            if let Some(failure) = self.failure.take() {
                return Err(format!("after {:?}: {failure}", self.now));
            }
        }
        self.check_end()?;
        Ok(self)
    }

    pub(super) fn is_calm(&self) -> bool {
        self.now >= self.plan.faults_end
    }

    pub(super) fn network(&self) -> Network {
        if self.is_calm() {
            Network::CALM
        } else {
            self.network
        }
    }

    pub(super) fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    /// The present incarnation of a node.
    pub(super) fn node_ref(&self, node: usize) -> NodeRef {
        NodeRef {
            id: NodeId(node as u128),
            incarnation: Incarnation(self.nodes[node].incarnation),
        }
    }

    pub(super) fn is_running(&self, node: &NodeRef) -> bool {
        let at = place(node);
        self.nodes[at].is_up && self.node_ref(at) == *node
    }

    /// The node's own clock.
    pub(super) fn clock(&self, node: usize) -> BootTime {
        self.nodes[node].clock.now(self.now)
    }

    pub(super) fn after(&mut self, delay: True, event: Event) {
        self.schedule.at(self.now + delay, event);
    }

    /// Sends a message to a node, which may be the sender.
    pub(super) fn send(&mut self, from: usize, to: NodeRef, act: impl Fn() -> Act) {
        if self.nodes[from].is_cut != self.nodes[place(&to)].is_cut {
            return;
        }
        for arrival in self.network().arrivals(self.now, &mut self.rng) {
            self.schedule.at(arrival, Event::At(to, act()));
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::At(node, _) if !self.is_running(&node) => {}
            Event::At(node, act) => {
                let stopped_until = self.nodes[place(&node)].stopped_until;
                if self.now < stopped_until {
                    self.schedule.at(stopped_until, Event::At(node, act));
                } else {
                    self.act(place(&node), act);
                }
            }
            Event::Elect(range) => self.elect(range),
            Event::Commit(range, number) => self.commit(range, number),
            Event::Split => self.split(),
            Event::Write => self.write(),
            Event::Send(write) => self.send_write(write),
            Event::Ask(node, range, term, question) => self.ask(node, range, term, question),
            Event::Read(node, tenant, load) => self.read(node, tenant, load),
            Event::Pause => self.pause(),
            Event::Crash => self.crash(),
            Event::Start(node) => self.start(node),
            Event::Kill(node) => self.nodes[node].is_up = false,
            Event::Cut => self.cut(),
            Event::Suspect => self.suspect(),
            Event::Bend => self.bend(),
        }
    }
}

/// The index of a node in [`World::nodes`].
pub(super) fn place(node: &NodeRef) -> usize {
    usize::try_from(node.id.0).expect("few nodes")
}
