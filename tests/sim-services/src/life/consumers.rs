//! Seeds of consumers: workers take messages from two groups while they are deployed anew, stall, and lose
//! their rights. Three of four seeds also have the faults of simulated ranges. `consumers/record.rs` has the checks.

mod mistakes;
mod producer;
mod record;
mod worker;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bifrust_dist::Order;
use bifrust_inbox::Declaration;
use bifrust_sim_kv::{Broken, Kind, Operator, Plan, Running, World};

use super::declaring::Declaring;
use super::tenants::{self, User};
use super::{Environment, FIRST_FULL_QUEUE_SEED};
use crate::brokers::{Brokers, By};
use crate::program::Program;
use mistakes::Mistakes;
use producer::Producer;
use record::Record;
use worker::Worker;

pub use record::{ConsumerHistogram, ConsumerSummary};

/// All seeds from this one on have plans of consumers, up to those of [full queues](FIRST_FULL_QUEUE_SEED).
pub const FIRST_CONSUMER_SEED: u64 = 5_000_000_000;

/// From this seed on, the groups are not declared. Worker 0 then never unsubscribes, so that they keep their queues.
const FIRST_UNDECLARED_SEED: u64 = FIRST_CONSUMER_SEED + 1_000_000;

/// From this seed on, members hang, crash and refuse messages, and an operator rewinds and purges the groups.
pub(crate) const FIRST_MISTAKE_SEED: u64 = FIRST_CONSUMER_SEED + 2_000_000;

/// The groups. Each has the topics whose second level is its index.
const GROUPS: [&str; 2] = ["$share/w/site/0/+", "$oshare/w/site/1/+"];

/// The index of the group that keeps an order.
const ORDERED: u8 = 1;

const WORKERS: u8 = 5;

/// Time between two steps. In each, clients read their sockets.
const STEP: Duration = Duration::from_millis(20);

/// Time for the last messages. The loans of a member that has not returned come back after 10 s.
const DRAINING: Duration = Duration::from_secs(16);

pub(crate) fn has_consumers(seed: u64) -> bool {
    (FIRST_CONSUMER_SEED..FIRST_FULL_QUEUE_SEED).contains(&seed)
}

pub(crate) fn has_mistakes(seed: u64) -> bool {
    (FIRST_MISTAKE_SEED..FIRST_MISTAKE_SEED + 1_000_000).contains(&seed)
}

/// Whether no node or link fails. Only then do clients see all that the broker has sent.
pub(crate) fn is_calm(seed: u64) -> bool {
    seed.is_multiple_of(4)
}

pub(crate) fn plan(seed: u64) -> Plan {
    let mut plan = Plan::from_seed(seed);
    if is_calm(seed) {
        plan.faults.clear();
        plan.operator = Operator::Splitting;
    }
    plan.services = vec![Kind::Registry, Kind::Dist, Kind::Inbox, Kind::Retain];
    plan.scale = 10;
    plan.end += DRAINING;
    if has_mistakes(seed) {
        // Timers send commands at whole seconds, which followers apply a moment after their leader.
        plan.end += DRAINING + Duration::from_millis(500);
    }
    plan
}

fn declaration(seed: u64, group: u8) -> Declaration {
    let mut rng = fastrand::Rng::with_seed(seed ^ u64::from(group));
    Declaration {
        messages: 1_000_000,
        bytes: 1 << 30,
        refuses_publishers: false,
        // Each producer has one topic in each group, so both orders have the same check.
        order: match (group, rng.bool()) {
            (ORDERED, true) => Order::Publisher,
            (ORDERED, false) => Order::Topic,
            _ => Order::None,
        },
        partitions: [1, 1, 2, 7][rng.usize(0..4)],
        max_inflight: None,
        max_returns: None,
        is_automatic: false,
        options: bifrust_inbox::GroupOptions::NONE,
    }
}

/// The clients and the operator of a seed.
pub(crate) struct Consumers {
    seed: u64,
    pub(crate) environment: Arc<Environment>,
    declaring: [Declaring; 2],
    /// The processes that have the tenants and their settings.
    ready: BTreeSet<Running>,
    producers: Vec<Producer>,
    workers: Vec<Worker>,
    /// Replaces the workers and their operator.
    mistakes: Option<Mistakes>,
    record: Record,
}

impl Brokers {
    /// Takes one step, and schedules the next.
    pub(crate) fn step_consumers(&mut self, world: &mut World) -> Result<(), Broken> {
        if let Some(consumers) = &mut self.consumers {
            consumers.step(&self.programs, world)?;
            self.after(world, STEP, By::Client, Self::step_consumers);
        }
        Ok(())
    }
}

impl Consumers {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            seed,
            environment: Arc::default(),
            declaring: Default::default(),
            ready: BTreeSet::new(),
            producers: (0..2).map(Producer::new).collect(),
            workers: (0..WORKERS)
                .map(|number| {
                    Worker::new(
                        number,
                        is_calm(seed),
                        number > 0 || seed < FIRST_UNDECLARED_SEED,
                    )
                })
                .collect(),
            mistakes: has_mistakes(seed)
                .then(|| Mistakes::new(seed, [0, 1].map(|group| declaration(seed, group)))),
            record: Record::new(is_calm(seed), has_mistakes(seed)),
        }
    }

    fn step(&mut self, programs: &[Option<Program>], world: &mut World) -> Result<(), Broken> {
        for program in programs.iter().flatten() {
            if !self.ready.contains(&program.running) && tenants::load(&program.registry) {
                self.ready.insert(program.running);
            }
        }
        let running = programs.iter().flatten();
        let serving = Vec::from_iter(running.filter(|it| self.ready.contains(&it.running)));
        let now = world.now();
        self.record.now = now;
        if let Some(mistakes) = &mut self.mistakes {
            let publishes =
                mistakes.step(&serving, &mut self.record, world)? && now < world.plan().quiet;
            return self
                .producers
                .iter_mut()
                .try_for_each(|it| it.step(publishes, &serving, &mut self.record, world));
        }
        // Workers subscribe first, so that they have to learn of the declarations.
        let has_queues = match self.seed {
            ..FIRST_UNDECLARED_SEED => {
                now > Duration::from_secs(3) && self.declare(&serving, world)
            }
            _ => self.workers[0].has_subscribed,
        };
        if now < world.plan().calm {
            self.act(world);
        } else {
            for right in self.environment.forbidden() {
                self.set_right(right, true, world);
            }
            self.workers.iter_mut().for_each(Worker::come_back);
        }
        let publishes = has_queues && now < world.plan().quiet;
        for producer in &mut self.producers {
            producer.step(publishes, &serving, &mut self.record, world)?;
        }
        for worker in &mut self.workers {
            let right = (worker.user(), 0);
            let may_read = !self.environment.forbidden().contains(&right);
            worker.step(may_read, &serving, &mut self.record, world)?;
        }
        Ok(())
    }

    /// Repeats each declaration until a node has confirmed it. Returns whether all are confirmed.
    fn declare(&self, serving: &[&Program], world: &mut World) -> bool {
        let mut is_done = true;
        for (group, declaring) in (0..).zip(&self.declaring) {
            let filter = GROUPS[usize::from(group)];
            is_done &= declaring.step(filter, declaration(self.seed, group), serving, world);
        }
        is_done
    }

    fn act(&mut self, world: &mut World) {
        let worker = world.random().usize(0..self.workers.len());
        let right = (self.workers[worker].user(), world.random().u8(0..2));
        match world.random().u16(0..400) {
            0 => self.set_right(right, false, world),
            1..3 => {
                if let Some(right) = world.random().choice(self.environment.forbidden()) {
                    self.set_right(right, true, world);
                }
            }
            3..24 => self.workers[worker].act(&mut self.record, world),
            _ => {}
        }
    }

    fn set_right(&mut self, right: (User, u8), is_allowed: bool, world: &mut World) {
        world.report(format!(
            "user {} may read group {}: {is_allowed}",
            right.0, right.1
        ));
        self.environment.set_right(right, is_allowed);
        self.record.summary.changed_rights += 1;
    }

    pub(crate) fn check_end(
        &self,
        programs: &[Option<Program>],
        world: &World,
    ) -> Result<ConsumerSummary, Broken> {
        if is_calm(self.seed) && self.record.messages.is_empty() {
            return Err(("healing", "the groups never got their queues".into()));
        }
        match &self.mistakes {
            Some(mistakes) => mistakes.check_end(programs, &self.record, world),
            None => self.record.check_end(),
        }
    }
}

impl Drop for Consumers {
    fn drop(&mut self) {
        self.environment.close();
    }
}
