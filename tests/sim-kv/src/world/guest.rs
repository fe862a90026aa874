//! Programs that run on the simulated nodes: services that use the ranges, and everything that uses these services.

use std::sync::Arc;
use std::time::Duration;

use bifrust_kv::{Clock, Core, Disk, OpenError, RangeId};
use bifrust_model::NodeId;
use bifrust_storage::{Journaled, Read};

use super::faults::Weather;
use super::{Event, World};
use crate::check::{Broken, Violation};
use crate::plan::Plan;
use crate::report::Report;
use crate::service::Kind;

/// Services write more rows than the clients of this crate.
const COMPARES_ONE_IN: u64 = 64;

/// Answers queries that wait for the rows of a node.
pub type Queries = Box<dyn Fn(&dyn Read)>;

/// What a process shows to the world.
pub struct Program {
    /// Called after each turn of the core.
    pub queries: Queries,
    /// The clock of the node. Each message between replicas makes it later than that of the sender.
    pub clock: Clock,
}

/// A process on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Running {
    /// The number of the node.
    pub node: usize,
    /// The number of its start.
    pub start: u64,
}

/// Programs on all nodes.
pub trait Guest {
    /// Sets the time, before each event.
    fn set_time(&mut self, now: Duration);

    /// A process starts: opens the replicas of its services.
    fn start(
        &mut self,
        running: Running,
        core: &mut Core,
        disk: &Arc<Journaled>,
    ) -> Result<Program, OpenError>;

    /// Handles an event that was scheduled with [`World::schedule`].
    fn handle(&mut self, world: &mut World, number: u64) -> Result<(), Broken>;

    /// Carries out the calls that services made while an event was handled. The world calls this after each event, its
    /// own ones included.
    fn settle(&mut self, world: &mut World) -> Result<(), Broken>;

    /// Checks what must hold at the end.
    fn end(&mut self, world: &mut World) -> Result<(), Broken>;
}

impl World {
    /// Runs a plan with a guest in place of clients.
    pub fn run_guest(
        plan: Plan,
        seed: u64,
        guest: Box<dyn Guest>,
    ) -> (Result<Report, Violation>, Self) {
        let mut world = Self::without_clients(plan, seed);
        world.guest = Some(guest);
        world.checks.compares_one_in = COMPARES_ONE_IN;
        let result = world.run_to_end();
        (result, world)
    }

    /// Calls `check` with the stored rows of each replica of a service, unless a snapshot is replacing them.
    pub fn check_replicas(
        &self,
        service: Kind,
        mut check: impl FnMut(&dyn Read) -> Result<(), Broken>,
    ) -> Result<(), Broken> {
        let ranges = self.checks.owners.ranges(service);
        for node in &self.nodes {
            let Some(core) = node.life.as_ref().map(|life| &life.core) else {
                continue;
            };
            for (range, _) in &ranges {
                let is_whole = core.status(*range).is_some_and(|it| !it.is_installing);
                if let Some(bounds) = core.bounds(*range).filter(|_| is_whole) {
                    check(&bifrust_kv::testing::within(node.disk.read(), &bounds))?;
                }
            }
        }
        Ok(())
    }

    /// The plan of the simulation.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Ends the simulation after this time, instead of at the planned end.
    pub fn end_after(&mut self, delay: Duration) {
        self.plan.end = self.now + delay;
    }

    /// The source of all random choices.
    pub fn random(&mut self) -> &mut fastrand::Rng {
        &mut self.rng
    }

    /// The time since the beginning.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Schedules an event of the guest. An event of a node waits while the node is paused.
    pub fn schedule(&mut self, delay: Duration, node: Option<usize>, number: u64) {
        self.after(delay, Event::Guest { node, number });
    }

    /// Whether this process has not ended.
    pub fn is_running(&self, running: Running) -> bool {
        let node = &self.nodes[running.node];
        node.life.is_some() && node.starts == running.start
    }

    /// The ids of all nodes.
    pub fn node_ids(&self) -> Vec<NodeId> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// How long a frame from one node to another takes now; `None`: it is lost.
    pub fn transmit(&mut self, from: usize, to: usize) -> Option<Duration> {
        self.transmit_in(&self.weather(from, to), from, to)
    }

    /// How long a datagram of the membership takes now; `None`: it is lost.
    pub fn transmit_datagram(&mut self, from: usize, to: usize) -> Option<Duration> {
        self.transmit_in(&self.datagram_weather(from, to), from, to)
    }

    fn transmit_in(&mut self, weather: &Weather, from: usize, to: usize) -> Option<Duration> {
        if from == to {
            return Some(Duration::from_micros(self.rng.u64(1..50)));
        }
        let is_alone = |node: usize| self.nodes[node].alone.contains(&self.now);
        if is_alone(from) || is_alone(to) || self.rng.f64() < weather.loss {
            return None;
        }
        let latest = weather.latest.as_micros() as u64;
        Some(Duration::from_micros(self.rng.u64(50..latest)))
    }

    /// Cuts a node off from all others.
    pub fn cut_off(&mut self, node: usize, duration: Duration) {
        self.nodes[node].alone = self.now..self.now + duration;
    }

    /// A node loses power, and starts again.
    pub fn cut_power(&mut self, node: usize) {
        self.crash(node, "power");
    }

    /// The process of a node ends, and the next one starts at once.
    pub fn restart(&mut self, node: usize) {
        self.crash(node, "it restarts");
        self.after(Duration::from_millis(1), Event::Start(node));
    }

    /// For how long the present sync of a node has run.
    pub fn sync_runs_for(&self, node: usize) -> Duration {
        let life = self.nodes[node].life.as_ref();
        let syncing = life.filter(|life| life.syncing.is_some());
        syncing.map_or(Duration::ZERO, |life| self.now - life.syncs_since)
    }

    /// A node asks random other replicas to take over the ranges that it leads.
    pub fn hand_over(&mut self, node: usize) -> Result<(), Broken> {
        if let Some(life) = &mut self.nodes[node].life {
            for range in life.core.ranges().collect::<Vec<_>>() {
                if let Some(to) = self.rng.choice(life.core.replicas(range)) {
                    life.core.transfer(range, to.id);
                }
            }
        }
        self.turns(node)
    }

    /// Whether a node stands still.
    pub fn is_paused(&self, node: usize) -> bool {
        self.now < self.nodes[node].paused_until
    }

    /// Commands or reads have arrived at a replica of a node.
    pub fn handle_arrivals(&mut self, node: usize, range: RangeId) -> Result<(), Broken> {
        if let Some(life) = &mut self.nodes[node].life {
            life.core.handle_arrivals(range);
        }
        self.turns(node)
    }

    /// Adds to what a replay shows.
    pub fn report(&mut self, what: String) {
        self.tell(what);
    }

    pub(super) fn with_guest(
        &mut self,
        act: impl FnOnce(&mut dyn Guest, &mut Self) -> Result<(), Broken>,
    ) -> Result<(), Broken> {
        let Some(mut guest) = self.guest.take() else {
            return Ok(());
        };
        let done = act(&mut *guest, self);
        self.guest = Some(guest);
        done
    }

    pub(super) fn settle_guest(&mut self) -> Result<(), Broken> {
        self.with_guest(|guest, world| guest.settle(world))
    }

    pub(super) fn end_guest(&mut self) -> Result<(), Broken> {
        self.with_guest(|guest, world| guest.end(world))
    }

    pub(super) fn answer_queries(&self, node: usize) {
        let node = &self.nodes[node];
        if let Some(program) = node.life.as_ref().and_then(|life| life.program.as_ref()) {
            (program.queries)(node.disk.read());
        }
    }
}
