//! Seeds of ordinary life: days pass, devices come and go, rights change, and messages and sessions expire.
//!
//! ```text
//! rounds: devices act, the cluster comes to rest, time jumps --> all rights and devices return --> all leave --> a week passes
//! ```
//!
//! A jump advances the nodes' time, their wall clocks and the timers of their shards. Membership, leases and Raft do not
//! notice it, as if their heartbeats had gone on. `ledger.rs` checks deliveries and drops, and `remains.rs` what is left.

mod consumers;
mod declaring;
mod device;
mod environment;
mod full_queues;
mod ledger;
mod link;
mod remains;
mod summary;
mod tenants;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bifrust_model::Hlc;
use bifrust_sim_kv::{Broken, Kind, Operator, Plan, Running, World};

use crate::brokers::{Brokers, By};
use crate::program::Program;
use device::Device;
use ledger::Ledger;
use tenants::{TOPICS, User};

pub use consumers::{ConsumerHistogram, ConsumerSummary, FIRST_CONSUMER_SEED};
pub(crate) use consumers::{Consumers, FIRST_MISTAKE_SEED, has_consumers, has_mistakes, is_calm};
pub(crate) use environment::Environment;
pub use full_queues::{FIRST_FULL_QUEUE_SEED, FullQueueHistogram, FullQueueSummary};
pub(crate) use full_queues::{FullQueues, RULE, TINY_QUEUE, has_full_queues, shorten};
pub(crate) use remains::store_over;
pub use summary::{LifeHistogram, LifeSummary};

/// All seeds from this one on have plans of ordinary life, up to those of [consumers](FIRST_CONSUMER_SEED).
pub const FIRST_LIFE_SEED: u64 = 4_000_000_000;

/// Time between two steps. In each, devices read their sockets, and one of them may act.
const STEP: Duration = Duration::from_millis(20);

/// Rounds in which devices act at random, and the steps in which they do so.
const ROUNDS: u32 = 8;
const ACTIONS: u32 = 56;

/// The last round. After the week in which sessions expire, three short jumps let the records of their removal expire.
const LAST_ROUND: u32 = ROUNDS + 5;

/// Minimum time between the last action and a jump. Changed rights may take a second.
const REST: Duration = Duration::from_millis(1_100);

/// Minimum time between the end of a fault and a jump.
const REST_AFTER_FAULT: Duration = Duration::from_secs(4);

/// Steps in a row without an open request before a jump. No real request is under way for hours.
const IDLE_STEPS: u32 = 4;

/// Time jumps by whole hours, and expiry intervals end at half hours, so the differences between clocks decide nothing.
const JUMP_HOURS: [u64; 8] = [1, 1, 2, 5, 11, 23, 26, 72];

pub(crate) fn is_life(seed: u64) -> bool {
    seed >= FIRST_LIFE_SEED
}

/// Whether a seed can have each kind of fault, a rollback and an upgrade.
pub(crate) fn has_all_faults(seed: u64) -> bool {
    !is_life(seed) || has_full_queues(seed)
}

/// Whether requests between nodes get lost at random. Each loss delays a jump, so few seeds of ordinary life have them.
pub(crate) fn has_lost_requests(seed: u64) -> bool {
    has_all_faults(seed) || seed % 8 == 6 || has_consumers(seed) && seed % 2 == 1
}

/// The end of the plan is only a limit: a seed ends after its last round.
pub(crate) fn plan(seed: u64) -> Plan {
    if has_consumers(seed) {
        return consumers::plan(seed);
    }
    let random = Plan::from_seed(seed);
    Plan {
        services: vec![Kind::Registry, Kind::Dist, Kind::Inbox, Kind::Retain],
        turn: random.turn,
        operator: Operator::Splitting,
        calm: Duration::from_secs(16),
        quiet: Duration::from_secs(16),
        ..Plan::calm(3, Duration::from_secs(150))
    }
}

/// The devices and the operator of a seed.
pub(crate) struct Life {
    seed: u64,
    pub(crate) environment: Arc<Environment>,
    devices: Vec<Device>,
    ledger: Ledger,
    /// The processes that have the tenants and their settings.
    ready: BTreeSet<Running>,
    /// The rights that have returned in this round. They stay until the next, so that the brokers can notice them.
    returned: BTreeSet<(User, u8)>,
    round: u32,
    /// Steps since the beginning of the round.
    steps: u32,
    idle_steps: u32,
    rests_until: Duration,
    /// Whether the round has had its one extension for a message that is still due.
    awaits_retry: bool,
}

impl Brokers {
    /// Takes one step, and schedules the next.
    pub(crate) fn step_life(&mut self, world: &mut World) -> Result<(), Broken> {
        let Some(life) = &mut self.life else {
            return Ok(());
        };
        life.step(&mut self.programs, world)?;
        if life.round > LAST_ROUND {
            world.end_after(Duration::from_millis(500));
        } else {
            self.after(world, STEP, By::Client, Self::step_life);
        }
        Ok(())
    }
}

impl Life {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            seed,
            environment: Arc::default(),
            devices: User::all().map(Device::new).collect(),
            ledger: Ledger::default(),
            ready: BTreeSet::new(),
            returned: BTreeSet::new(),
            round: 0,
            steps: 0,
            idle_steps: 0,
            rests_until: Duration::ZERO,
            awaits_retry: false,
        }
    }

    fn step(&mut self, programs: &mut [Option<Program>], world: &mut World) -> Result<(), Broken> {
        self.ledger
            .set_time(world.now() + self.environment.skipped());
        let running = programs.iter().flatten();
        let serving: Vec<_> = running.filter(|it| self.maintain(it, world)).collect();
        if serving.len() < programs.len() {
            if (self.round, self.steps) == (0, 0) {
                return Ok(());
            }
            self.rest(world, REST_AFTER_FAULT);
        }
        self.steps += 1;
        if self.round < ROUNDS && self.steps <= ACTIONS {
            self.act(world);
            self.cause_fault(world);
            self.rest(world, REST);
        }
        let mut is_idle = serving.iter().all(|it| it.requests.is_idle());
        for device in &mut self.devices {
            is_idle &= device.step(&serving, &mut self.ledger, world)?;
        }
        self.idle_steps = if is_idle { self.idle_steps + 1 } else { 0 };
        if self.idle_steps >= IDLE_STEPS && world.now() >= self.rests_until {
            // A node pauses before it repeats a lost request, and looks idle meanwhile.
            self.awaits_retry =
                !self.awaits_retry && has_lost_requests(self.seed) && self.ledger.awaits_message();
            if self.awaits_retry {
                self.rest(world, REST);
            } else {
                self.end_round(programs, world)?;
            }
        }
        Ok(())
    }

    fn rest(&mut self, world: &World, time: Duration) {
        self.rests_until = self.rests_until.max(world.now() + time);
    }

    /// Makes the periodic calls for which a real node has threads. Returns whether the process serves clients.
    fn maintain(&mut self, program: &Program, world: &World) -> bool {
        let every_ms = if self.round > ROUNDS { 200 } else { 500 };
        if world.now().as_millis().is_multiple_of(every_ms) && program.clock.is_settled() {
            bifrust_retain::sim::sweep(&program.retain, program.clock.now_ms());
            program.dist.forget_old_removals();
        }
        if !self.ready.contains(&program.running) && tenants::load(&program.registry) {
            self.ready.insert(program.running);
        }
        self.ready.contains(&program.running) && program.neighbours().may_serve()
    }

    fn act(&mut self, world: &mut World) {
        let device = world.random().usize(0..self.devices.len());
        let device = &mut self.devices[device];
        let (user, topic) = (device.user(), world.random().u8(0..TOPICS));
        match world.random().u8(0..16) {
            0..3 if !self.returned.contains(&(user, topic)) => {
                self.set_right(world, (user, topic), false);
            }
            // In a third of the seeds, rights stay away for longer.
            3 if self.seed.is_multiple_of(3) => {}
            3 | 4 => {
                if let Some(right) = world.random().choice(self.environment.forbidden()) {
                    self.set_right(world, right, true);
                }
            }
            _ => device.act(&mut self.ledger, world),
        }
    }

    fn set_right(&mut self, world: &mut World, right: (User, u8), is_allowed: bool) {
        let (user, topic) = right;
        world.report(format!("user {user} may read topic {topic}: {is_allowed}"));
        self.environment.set_right(right, is_allowed);
        self.ledger.set_right(right, is_allowed);
        self.returned.extend(is_allowed.then_some(right));
    }

    /// In half of the seeds, one node fails once: it loses power, or is cut off.
    fn cause_fault(&mut self, world: &mut World) {
        let mut rng = fastrand::Rng::with_seed(self.seed ^ 0x6c69_6665);
        let at = (rng.u32(1..ROUNDS), rng.u32(1..ACTIONS));
        if self.seed.is_multiple_of(2) || (self.round, self.steps) != at {
            return;
        }
        let node = rng.usize(0..world.plan().nodes);
        self.ledger.fail_node();
        if self.seed % 8 == 7 {
            let time = Duration::from_millis(rng.u64(1_000..3_000));
            world.report(format!("node {node} is cut off for {time:?}"));
            world.cut_off(node, time);
            self.rest(world, time + REST_AFTER_FAULT);
        } else {
            world.cut_power(node);
        }
    }

    fn end_round(
        &mut self,
        programs: &mut [Option<Program>],
        world: &mut World,
    ) -> Result<(), Broken> {
        self.ledger.come_to_rest()?;
        (self.round, self.steps) = (self.round + 1, 0);
        self.returned.clear();
        self.rest(world, REST);
        let hours = match self.round.checked_sub(ROUNDS) {
            None => JUMP_HOURS[world.random().usize(0..JUMP_HOURS.len())],
            Some(0) => {
                for right in self.environment.forbidden() {
                    self.set_right(world, right, true);
                }
                self.devices.iter_mut().for_each(Device::come_back);
                return Ok(());
            }
            Some(1) => {
                for device in &mut self.devices {
                    device.leave(&mut self.ledger, world);
                }
                return Ok(());
            }
            Some(2) => 8 * 24,
            Some(_) if self.round > LAST_ROUND => return Ok(()),
            Some(_) => 1,
        };
        world.report(format!("{hours} hours pass"));
        let time = Duration::from_secs(hours * 3_600);
        self.environment.skip(time);
        self.ledger.jump(time);
        for program in programs.iter_mut().flatten() {
            let now_ms = program.clock.now_ms() + time.as_millis() as u64;
            program.clock.resume_after(Hlc::from_millis(now_ms));
            program.skipped += time;
        }
        Ok(())
    }

    pub(crate) fn check_end(
        &mut self,
        programs: &[Option<Program>],
        world: &World,
    ) -> Result<LifeSummary, Broken> {
        if self.round <= LAST_ROUND {
            let what = format!("round {} does not come to rest", self.round);
            return Err(("healing", what));
        }
        let environment = &self.environment;
        (self.ledger).check_counts(|client| environment.drops_of(client), environment.drops())?;
        remains::check(programs, world)?;
        Ok(self.ledger.summary)
    }
}

impl Drop for Life {
    fn drop(&mut self) {
        self.environment.close();
    }
}
