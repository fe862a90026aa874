//! The brokers of all nodes, and the events between them and their clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bifrust_kv::{Core, OpenError};
use bifrust_mqtt_codec::Version;
use bifrust_sim_kv::{Broken, Fault, Guest, Kind, Planned, Running, World};
use bifrust_storage::{Journaled, Store};
use parking_lot::Mutex;

use crate::absences::LastMessage;
use crate::client::{BUSY_END, Client};
use crate::connections::Connections;
use crate::life::{
    Consumers, FullQueues, Life, has_consumers, has_full_queues, is_life, store_over,
};
use crate::links::Links;
use crate::neighbours::DOWN_AFTER;
use crate::program::Program;
use crate::record::Record;
use crate::roles::Roles;
use crate::rollback::{Stage, other_faults_from};
use crate::summary::Summary;
use crate::tenants::Numbers;

/// Number of clients.
pub(crate) const CLIENTS: u8 = 12;

/// Clients with persistent sessions; the other ones have transient sessions. Their names are those at which the simulated
/// ranges are split.
pub(crate) const PERSISTENT: u8 = 8;

/// Whether the sessions of a client end with its connections.
pub(crate) fn is_transient(client: u8) -> bool {
    client >= PERSISTENT
}

/// The version of MQTT that a client speaks. One with a persistent session and one with transient ones use 3.1.1.
pub(crate) fn version(client: u8) -> Version {
    if client == PERSISTENT - 1 || client == CLIENTS - 1 {
        Version::V311
    } else {
        Version::V5
    }
}

/// Time between two looks of a node at its leases, tasks and neighbours.
const TICK: Duration = Duration::from_millis(50);

/// Time between two checks of the shared payloads on all replicas.
const CHECK_PAYLOADS_EVERY: Duration = Duration::from_secs(1);

/// A step of the simulation.
pub(crate) type Act =
    Box<dyn FnOnce(&mut Brokers, &mut World) -> Result<(), Broken> + Send + 'static>;

/// Steps that follow from calls of a node's services. They run after the current event, unless the node's process has
/// ended by then.
#[derive(Clone, Default)]
pub(crate) struct Outbox(Arc<Mutex<Vec<Act>>>);

impl Outbox {
    pub(crate) fn push(
        &self,
        act: impl FnOnce(&mut Brokers, &mut World) -> Result<(), Broken> + Send + 'static,
    ) {
        let mut acts = self.0.lock();
        acts.push(Box::new(act));
    }

    pub(crate) fn take(&self) -> Vec<Act> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// What handles a scheduled step. A paused node does it later.
#[derive(Clone, Copy, Debug)]
pub(crate) enum By {
    /// A process; dropped if it has ended.
    Process(Running),
    /// Whatever runs on the node then.
    Node(usize),
    /// A client.
    Client,
}

/// All brokers and clients.
pub(crate) struct Brokers {
    pub(crate) seed: u64,
    /// The time before which no node is cut off because of a claim.
    pub(crate) next_cut_off: Duration,
    pub(crate) last_message: LastMessage,
    pub(crate) rollback: Stage,
    pub(crate) roles: Option<Roles>,
    /// Replaces the clients and the record in seeds of ordinary life.
    pub(crate) life: Option<Box<Life>>,
    /// Replaces them in seeds of consumers.
    pub(crate) consumers: Option<Box<Consumers>>,
    /// Replaces them in seeds of full queues.
    pub(crate) full_queues: Option<Box<FullQueues>>,
    /// Nanoseconds since the beginning.
    time: Arc<AtomicU64>,
    /// The instant that stands for the beginning.
    zero: Instant,
    store: Store,
    pub(crate) programs: Vec<Option<Program>>,
    /// Processes that have started since the last event.
    started: Vec<Running>,
    scheduled: u64,
    acts: BTreeMap<u64, (By, Act)>,
    pub(crate) links: Links,
    pub(crate) connections: Connections,
    pub(crate) clients: Vec<Client>,
    pub(crate) record: Record,
    pub(crate) numbers: Numbers,
    pub(crate) summary: Arc<Mutex<Summary>>,
}

impl Brokers {
    pub(crate) fn new(seed: u64, nodes: usize, summary: Arc<Mutex<Summary>>) -> Self {
        Self {
            seed,
            next_cut_off: Duration::from_secs(3).max(other_faults_from(seed)),
            last_message: LastMessage::Unsent,
            rollback: Stage::default(),
            roles: Roles::of(seed),
            life: (is_life(seed) && !has_consumers(seed) && !has_full_queues(seed))
                .then(|| Box::new(Life::new(seed))),
            consumers: has_consumers(seed).then(|| Box::new(Consumers::new(seed))),
            full_queues: has_full_queues(seed).then(|| Box::new(FullQueues::new(seed))),
            time: Arc::default(),
            zero: Instant::now(),
            // The services only ask it whether the disk has room.
            store: Store::memory(&[]),
            programs: (0..nodes).map(|_| None).collect(),
            started: Vec::new(),
            scheduled: 0,
            acts: BTreeMap::new(),
            links: Links::default(),
            connections: Connections::default(),
            clients: (0..CLIENTS).map(Client::new).collect(),
            record: Record::default(),
            numbers: Numbers::default(),
            summary,
        }
    }

    /// The process, if it still runs.
    pub(crate) fn program(&mut self, running: Running) -> Option<&mut Program> {
        let program = self.programs[running.node].as_mut();
        program.filter(|program| program.running == running)
    }

    /// What runs on a node.
    pub(crate) fn program_on(&mut self, node: usize) -> Option<&mut Program> {
        self.programs[node].as_mut()
    }

    /// Virtual time as deadlines use it.
    pub(crate) fn instant(&self, now: Duration) -> Instant {
        self.zero + now
    }

    /// The process on a random node, if one runs there and serves clients.
    pub(crate) fn any_process(&mut self, world: &mut World) -> Option<Running> {
        if !matches!(self.rollback, Stage::Serving | Stage::Lost) {
            return None;
        }
        let node = match &self.roles {
            Some(roles) => *world.random().choice(&roles.serving)?,
            None => world.random().usize(0..self.programs.len()),
        };
        self.program_on(node).map(|program| program.running)
    }

    /// Forgets the process on a node, which has ended.
    fn end_process(&mut self, node: usize) {
        if let Some(program) = self.programs[node].take() {
            self.connections.end_process(program.running);
            let now = Duration::from_nanos(self.time.load(Ordering::Relaxed));
            self.record.end_process(now);
        }
    }

    pub(crate) fn after(
        &mut self,
        world: &mut World,
        delay: Duration,
        by: By,
        act: impl FnOnce(&mut Self, &mut World) -> Result<(), Broken> + Send + 'static,
    ) {
        self.scheduled += 1;
        self.acts.insert(self.scheduled, (by, Box::new(act)));
        let node = match by {
            By::Process(running) => Some(running.node),
            By::Node(node) => Some(node),
            By::Client => None,
        };
        world.schedule(delay, node, self.scheduled);
    }

    pub(crate) fn count(&self, count: impl FnOnce(&mut Summary)) {
        count(&mut self.summary.lock());
    }

    /// Looks at everything that a node does from time to time.
    fn tick(&mut self, world: &mut World, running: Running) -> Result<(), Broken> {
        self.raise_version(world, running);
        let Some(program) = self.program(running) else {
            return Ok(());
        };
        program.find_tenant();
        program.dist.renew_leases();
        if program.clock.is_settled() {
            program.service.begin_tasks();
        }
        self.run_channels(world, running)?;
        self.look_at_debts(world, running);
        self.look_for_rollback(running);
        self.greet(world, running);
        self.after(world, TICK, By::Process(running), move |brokers, world| {
            brokers.tick(world, running)
        });
        Ok(())
    }

    /// Checks that no replica lacks a shared payload or has one left over. Then the next check is scheduled.
    fn check_payloads(&mut self, world: &mut World) -> Result<(), Broken> {
        self.after(
            world,
            CHECK_PAYLOADS_EVERY,
            By::Client,
            Self::check_payloads,
        );
        world.check_replicas(Kind::Inbox, |rows| {
            let payloads = bifrust_inbox::sim::check_payloads(rows);
            let payloads = payloads.map_err(|what| ("shared payloads have holders", what))?;
            self.count(|summary| summary.payloads += payloads as u64);
            let has_long_queue = bifrust_inbox::sim::long_queues(rows) > 0;
            self.count(|summary| summary.has_long_queue |= has_long_queue);
            Ok(())
        })
    }
}

impl Guest for Brokers {
    fn set_time(&mut self, now: Duration) {
        let now = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        self.time.store(now, Ordering::Relaxed);
    }

    fn start(
        &mut self,
        running: Running,
        core: &mut Core,
        disk: &Arc<Journaled>,
    ) -> Result<bifrust_sim_kv::Program, OpenError> {
        self.end_process(running.node);
        let shared = self.life.as_ref().map(|life| &life.environment);
        let shared = shared.or_else(|| Some(&self.consumers.as_ref()?.environment));
        let shared = shared.or_else(|| Some(&self.full_queues.as_ref()?.environment));
        let program = Program::open(
            running,
            self.seed,
            (self.time.clone(), self.zero),
            shared.map_or_else(|| self.store.clone(), |_| store_over(disk)),
            self.stored_services(),
            shared,
        )?;
        program.host.serve(core, &**disk)?;
        let (host, clock) = (program.host.clone(), program.clock.clone());
        self.programs[running.node] = Some(program);
        self.started.push(running);
        Ok(bifrust_sim_kv::Program {
            queries: Box::new(move |read| host.answer_queries(read)),
            clock,
        })
    }

    fn handle(&mut self, world: &mut World, number: u64) -> Result<(), Broken> {
        match self.acts.remove(&number) {
            Some((By::Process(running), _)) if !world.is_running(running) => Ok(()),
            Some((_, act)) => act(self, world),
            None => Ok(()),
        }
    }

    fn settle(&mut self, world: &mut World) -> Result<(), Broken> {
        if self.scheduled == 0 && self.life.is_some() {
            self.check_payloads(world)?;
            self.step_life(world)?;
        } else if self.scheduled == 0 && self.consumers.is_some() {
            self.step_consumers(world)?;
        } else if self.scheduled == 0 && self.full_queues.is_some() {
            self.schedule_restarts(world);
            self.schedule_rollback(world);
            self.check_payloads(world)?;
            self.step_full_queues(world)?;
        } else if self.scheduled == 0 {
            self.schedule_restarts(world);
            self.schedule_rollback(world);
            self.meet_tenants(world, 0);
            self.intrude(world);
            self.look_at_stored(world);
            self.check_payloads(world)?;
            for client in 0..CLIENTS {
                let first = Duration::from_millis(1_500 + 20 * u64::from(client));
                self.after(world, first, By::Client, move |brokers, world| {
                    brokers.act(world, client)
                });
            }
        }
        self.restart_if_recovered(world)?;
        for running in std::mem::take(&mut self.started) {
            self.tick(world, running)?;
            self.sample(world, running)?;
        }
        loop {
            let mut is_idle = true;
            for node in 0..self.programs.len() {
                let Some(program) = &mut self.programs[node] else {
                    continue;
                };
                let running = program.running;
                if !world.is_running(running) {
                    self.end_process(node);
                    continue;
                }
                let (arrivals, requests, acts) = (
                    program.host.take_arrivals(),
                    program.host.take_requests(),
                    program.outbox.take(),
                );
                is_idle &= arrivals.is_empty() && requests.is_empty() && acts.is_empty();
                for range in arrivals {
                    world.handle_arrivals(node, range)?;
                }
                for request in requests {
                    self.carry(world, running, request);
                }
                for act in acts {
                    if world.is_running(running) {
                        act(self, world)?;
                    }
                }
            }
            if is_idle {
                break;
            }
        }
        for node in 0..self.programs.len() {
            if let Some(running) = self.program_on(node).map(|program| program.running) {
                self.plan_turn(world, running);
            }
        }
        Ok(())
    }

    fn end(&mut self, world: &mut World) -> Result<(), Broken> {
        if let Some(life) = &mut self.life {
            let seen = life.check_end(&self.programs, world)?;
            self.count(|summary| summary.life = seen);
            return Ok(());
        }
        if let Some(consumers) = &self.consumers {
            let seen = consumers.check_end(&self.programs, world)?;
            self.count(|summary| summary.consumers = seen);
            return Ok(());
        }
        if let Some(full_queues) = &self.full_queues {
            let seen = full_queues.check_end()?;
            self.count(|summary| summary.full_queues = seen);
            return Ok(());
        }
        for client in &self.clients {
            client.check_end(world.now())?;
        }
        let plan = world.plan();
        let is_off = |planned: &Planned| matches!(planned.fault, Fault::Off(_));
        // A node may stay off after `calm`, and messages of groups wait for it in the memory of others.
        let returns = plan
            .faults
            .iter()
            .filter(|it| is_off(it))
            .map(|it| it.until);
        self.record
            .check_end(returns.fold(plan.calm, Ord::max), world.now())?;
        // A node that went off just before `calm` is still thought to serve its members.
        let since = if plan.faults.iter().any(is_off) {
            plan.calm + DOWN_AFTER
        } else {
            plan.calm
        };
        let steady = self.record.check_ordered(since, plan.quiet - BUSY_END)?;
        self.count(|summary| {
            summary.steady = steady;
            summary.ordered_wills = self.record.ordered_wills();
            summary.tenants = self.numbers.count();
            summary.messages = self.record.acknowledged();
        });
        Ok(())
    }
}
