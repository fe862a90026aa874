//! The simulated world: its events, in order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bifrust_kv::{Core, RangeId};
use bifrust_model::{Hlc, NodeId};
use bifrust_storage::{Engine, Journaled};
use bytes::Bytes;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::check::{Broken, Checks, Violation};
use crate::client::{Answer, Client};
use crate::node::{Node, NodeDisk, range};
use crate::plan::{Fault, Operator, Plan};
use crate::publisher::Publisher;
use crate::report::Report;
use crate::service::{CLIENTS, Kind, Service, Want};

mod clients;
mod comparisons;
mod end;
mod faults;
pub mod guest;
mod nodes;
mod publisher;
mod rollback;
mod sleep;

use guest::Guest;
use publisher::{Answered, Mail};
use rollback::Rollback;

/// Maximum time after the last fault for a request to be answered.
const HEALED_WITHIN: Duration = Duration::from_secs(10);

/// Nodes, clients, and the messages between them.
pub struct World {
    seed: u64,
    plan: Plan,
    rng: fastrand::Rng,
    now: Duration,
    /// Future events by time.
    events: BTreeMap<(Duration, u64), Event>,
    scheduled: u64,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    /// What clients know of each service.
    services: BTreeMap<Kind, Box<dyn Service>>,
    /// The latest stamp that a client has used.
    stamp: Hlc,
    answers: Arc<Mutex<Vec<Answer>>>,
    /// In some plans it takes the place of the clients.
    publisher: Option<Publisher>,
    /// Programs that run on the nodes, in place of the clients.
    guest: Option<Box<dyn Guest>>,
    /// Frames of the publisher that nodes have answered.
    answered_frames: Arc<Mutex<Vec<Answered>>>,
    /// Current faults, by their position in the plan.
    present: BTreeMap<usize, Fault>,
    rollback: Option<Rollback>,
    checks: Checks,
    /// All existing ranges with their services.
    ranges: Vec<(RangeId, Kind)>,
    report: Report,
    told: Vec<(Duration, String)>,
}

enum Event {
    Tick {
        node: usize,
        start: u64,
    },
    Message {
        from: usize,
        to: usize,
        bytes: Bytes,
        /// The sender's time.
        stamp: Hlc,
    },
    Synced {
        node: usize,
        start: u64,
    },
    TurnEnds {
        node: usize,
        start: u64,
    },
    Client {
        client: usize,
    },
    Ask {
        client: usize,
        attempt: u64,
        node: usize,
    },
    Timeout {
        client: usize,
        attempt: u64,
    },
    /// A late copy of a client's earlier command arrives.
    Copy {
        node: usize,
        service: Kind,
        want: Want,
    },
    Mail(Mail),
    /// An event of the guest with this number.
    Guest {
        node: Option<usize>,
        number: u64,
    },
    FaultBegins(usize),
    FaultEnds(usize),
    Start(usize),
    Operate,
    /// The nodes look after their checks.
    Round,
}

impl World {
    /// Creates a cluster before its first event.
    pub fn new(plan: Plan, seed: u64) -> Self {
        let mut world = Self::without_clients(plan, seed);
        let begin = Duration::from_millis(1_500);
        if world.plan.services.contains(&Kind::Inserts) {
            world.publisher = Some(Publisher::new(seed, world.plan.nodes));
            world.after(begin, Event::Mail(Mail::Publish));
        } else {
            for client in 0..CLIENTS.into() {
                world.after(begin, Event::Client { client });
            }
        }
        world
    }

    fn without_clients(plan: Plan, seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(!seed);
        let nodes = (0..plan.nodes).map(|node| Node {
            id: node_id(node),
            disk: NodeDisk(Arc::new(founded(&plan, node))),
            life: None,
            starts: 0,
            tick: plan.tick * rng.u32(90..110) / 100,
            paused_until: Duration::ZERO,
            alone: Duration::ZERO..Duration::ZERO,
            slow_sync: Duration::ZERO,
            next_sync_fails: false,
        });
        let nodes = nodes.collect();
        let mut world = Self {
            seed,
            rng,
            now: Duration::ZERO,
            events: BTreeMap::new(),
            scheduled: 0,
            nodes,
            clients: (0..CLIENTS).map(|_| Client::default()).collect(),
            services: plan
                .services
                .iter()
                .map(|one| (*one, one.clients()))
                .collect(),
            stamp: Hlc::default(),
            answers: Arc::default(),
            publisher: None,
            guest: None,
            answered_frames: Arc::default(),
            present: BTreeMap::new(),
            rollback: None,
            checks: Checks::default(),
            ranges: plan
                .services
                .iter()
                .map(|one| (range(*one), *one))
                .collect(),
            report: Report::default(),
            told: Vec::new(),
            plan,
        };
        for node in 0..world.plan.nodes {
            world.after(Duration::from_millis(node as u64), Event::Start(node));
        }
        world.after(comparisons::ROUND, Event::Round);
        if world.plan.operator != Operator::Away {
            world.after(Duration::from_secs(3), Event::Operate);
        }
        for (number, fault) in world.plan.faults.clone().into_iter().enumerate() {
            world.after(fault.from, Event::FaultBegins(number));
            world.after(fault.until, Event::FaultEnds(number));
        }
        world
    }

    /// Runs to the end of the plan.
    pub fn run(mut self) -> Result<Report, Violation> {
        self.run_to_end()
    }

    /// Runs to the end of the plan and keeps the world for inspection.
    pub fn run_to_end(&mut self) -> Result<Report, Violation> {
        while let Some(((at, _), event)) = self.events.pop_first() {
            // A timer can send a command at any time. The replicas are compared by their stored rows, which follow it after
            // half a second.
            let may_wait = at <= self.plan.end + Duration::from_secs(1);
            if at > self.plan.end && !(may_wait && self.has_unfinished_commands()) {
                break;
            }
            self.now = at;
            if let Some(guest) = &mut self.guest {
                guest.set_time(at);
            }
            let happened = self.happen(event).and_then(|()| self.settle_guest());
            happened.map_err(|broken| self.violation(broken))?;
        }
        let settled = self.settled().and_then(|()| self.end_guest());
        settled.map_err(|broken| self.violation(broken))?;
        self.report.leader_changes = self.checks.leader_changes();
        self.report.replies_lost = self.publisher.as_ref().map_or(0, Publisher::replies_lost);
        self.report.splits = (self.ranges.len() - self.services.len()) as u64;
        Ok(self.report)
    }

    /// Whether a replica has yet to apply a command that another one has applied, or to store its rows.
    fn has_unfinished_commands(&self) -> bool {
        let mut ranges = (self.plan.services.iter()).flat_map(|it| self.checks.owners.ranges(*it));
        ranges.any(|(range, _)| {
            let lives = self.nodes.iter().filter_map(|node| node.life.as_ref());
            let all: Vec<_> = lives.filter_map(|life| life.core.status(range)).collect();
            (all.iter()).any(|it| it.has_deferred_rows || it.applied != all[0].applied)
        })
    }

    /// Events that nodes reported, and faults that they suffered.
    pub fn told(&self) -> &[(Duration, String)] {
        &self.told
    }

    /// The state of all replicas, one per line.
    pub fn replicas(&self) -> Vec<String> {
        let all =
            (0..self.nodes.len()).flat_map(|node| self.ranges.iter().map(move |one| (node, one.0)));
        all.filter_map(|(node, range)| {
            let core = &self.nodes[node].life.as_ref()?.core;
            let status = core.status(range)?;
            let replicas = core.replicas(range);
            let roles = replicas
                .iter()
                .map(|one| format!("{} {:?}", one.id, one.role));
            let roles = roles.collect::<Vec<_>>().join(", ");
            Some(format!(
                "node {node} range {} {:?}: {status:?} of {roles}",
                range.0,
                core.bounds(range),
            ))
        })
        .collect()
    }

    fn violation(&self, (name, what): Broken) -> Violation {
        Violation {
            seed: self.seed,
            at: self.now,
            name,
            what,
        }
    }

    fn after(&mut self, delay: Duration, event: Event) {
        self.scheduled += 1;
        self.events
            .insert((self.now + delay, self.scheduled), event);
    }

    fn happen(&mut self, event: Event) -> Result<(), Broken> {
        if let Some(node) = event.node()
            && self.now < self.nodes[node].paused_until
        {
            // Waiting messages arrive in any order, as from separate sockets.
            let left = self.nodes[node].paused_until - self.now;
            let turn = Duration::from_micros(self.rng.u64(0..3_000));
            self.after(left + turn, event);
            return Ok(());
        }
        self.trace(&event);
        match event {
            Event::Tick { node, start } => self.tick(node, start),
            Event::Message {
                from,
                to,
                bytes,
                stamp,
            } => self.deliver(from, to, bytes, stamp),
            Event::Synced { node, start } => self.synced(node, start),
            Event::TurnEnds { node, start } => self.end_turn(node, start),
            Event::Client { client } => self.go_on(client),
            Event::Ask {
                client,
                attempt,
                node,
            } => self.ask(client, attempt, node),
            Event::Timeout { client, attempt } => {
                let found = &self.clients[client];
                match &found.doing {
                    Some(doing) if found.attempt == attempt => {
                        if doing.is_lost() {
                            return self.go_on(client);
                        } else {
                            self.attempt(client, None)
                        }
                    }
                    _ => {}
                }
                Ok(())
            }
            Event::Copy {
                node,
                service,
                want,
            } => self.copy(node, service, want),
            Event::Mail(mail) => self.handle_mail(mail),
            Event::Guest { number, .. } => {
                self.with_guest(|guest, world| guest.handle(world, number))
            }
            Event::FaultBegins(number) => self.begin_fault(number),
            Event::FaultEnds(number) => {
                self.present.remove(&number);
                match self.plan.faults[number].fault {
                    Fault::SlowDisk(node, _) => self.nodes[node].slow_sync = Duration::ZERO,
                    Fault::Off(node) => return self.start(node),
                    _ => {}
                }
                Ok(())
            }
            Event::Start(node) => self.start(node),
            Event::Operate => self.operate(),
            Event::Round => self.round(),
        }
    }

    fn trace(&mut self, event: &Event) {
        let (kind, a, b, bytes): (u8, usize, u64, &[u8]) = match event {
            Event::Tick { node, start } => (1, *node, *start, &[]),
            Event::Message {
                from, to, bytes, ..
            } => (2, *from, *to as u64, bytes),
            Event::Synced { node, start } => (3, *node, *start, &[]),
            Event::Client { client } => (4, *client, 0, &[]),
            Event::Timeout { client, attempt } => (5, *client, *attempt, &[]),
            Event::FaultBegins(number) => (6, *number, 0, &[]),
            Event::FaultEnds(number) => (7, *number, 0, &[]),
            Event::Start(node) => (8, *node, 0, &[]),
            Event::Ask { client, node, .. } => (9, *client, *node as u64, &[]),
            Event::Operate => (10, 0, 0, &[]),
            Event::Copy { node, want, .. } => (11, *node, 0, &want.key),
            Event::Mail(mail) => (12, mail.node().unwrap_or(0), mail.number(), &[]),
            Event::Guest { node, number } => (13, node.unwrap_or(0), *number, &[]),
            Event::TurnEnds { node, start } => (14, *node, *start, &[]),
            Event::Round => (15, 0, 0, &[]),
        };
        let numbers = [self.now.as_nanos() as u64, u64::from(kind), a as u64, b];
        for number in numbers {
            self.report.trace = xxh3_64_with_seed(&number.to_le_bytes(), self.report.trace);
        }
        self.report.trace = xxh3_64_with_seed(bytes, self.report.trace);
    }

    fn tell(&mut self, what: String) {
        self.told.push((self.now, what));
    }
}

impl Event {
    /// The node that handles this event; a paused node handles it later.
    fn node(&self) -> Option<usize> {
        match self {
            Self::Tick { node, .. } | Self::Synced { node, .. } | Self::TurnEnds { node, .. } => {
                Some(*node)
            }
            Self::Message { to, .. } => Some(*to),
            Self::Ask { node, .. } | Self::Copy { node, .. } => Some(*node),
            Self::Mail(mail) => mail.node(),
            Self::Guest { node, .. } => *node,
            _ => None,
        }
    }
}

fn node_id(node: usize) -> NodeId {
    NodeId(node as u128 + 100)
}

/// The disk of a node. A founder has the first rows of the services that it may store.
fn founded(plan: &Plan, node: usize) -> Journaled {
    let own = plan.services.iter().flat_map(|service| service.keyspaces());
    let keyspaces: Vec<_> = bifrust_kv::keyspaces().iter().chain(own).copied().collect();
    let disk = Journaled::new(&keyspaces);
    for &service in &plan.services {
        let founders = (0..plan.founders).filter(|one| plan.may_store(*one, service));
        let founders: Vec<_> = founders.map(node_id).collect();
        if founders.contains(&node_id(node)) {
            let rows = Core::first_rows(range(service), service.name(), &founders);
            disk.write(rows).expect("the rows are within limits");
        }
    }
    disk.sync().expect("memory can be synced");
    disk
}
