//! Seeds of full queues: devices stay away or stall, and the disks hold a few hundred messages. The faults are those of
//! the first seeds, with their rollbacks and upgrades. `full_queues/ledger.rs` has the rule.

mod device;
mod disk;
mod ledger;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bifrust_dist::Order;
use bifrust_inbox::{Declaration, GroupOptions};
use bifrust_sim_kv::{Broken, Plan, World};
use bifrust_versions::CURRENT;

use super::Environment;
use super::declaring::Declaring;
use crate::brokers::{Brokers, By};
use crate::program::Program;
use crate::rollback::Stage;
use crate::upgrade::first_version;
use device::Device;
use disk::Disks;
use ledger::{DECLARED, DEVICES, Ledger};

pub(crate) use disk::TINY_QUEUE;
pub(crate) use ledger::RULE;
pub use ledger::{FullQueueHistogram, FullQueueSummary};

/// All seeds from this one on have full queues.
pub const FIRST_FULL_QUEUE_SEED: u64 = 6_000_000_000;

/// Time between two steps. In each, devices read their sockets.
const STEP: Duration = Duration::from_millis(20);

/// A seed ends up to this much before the end of its plan, if no message is missing any more. The messages of a member
/// whose node has failed return to their group after about 17 s.
const WAIT_FOR_MISSING: Duration = Duration::from_millis(20_500);

/// The part of an ordinary plan that these seeds leave out. The faults before it have all kinds, and those after it come
/// with the last messages.
const LEFT_OUT: Range<Duration> = Duration::from_secs(21)..Duration::from_secs(52);

/// Time after the last message in which the replicas become equal.
const HEALING: Duration = Duration::from_secs(12);

const DECLARATION: Declaration = Declaration {
    messages: Declaration::NO_LIMIT,
    bytes: Declaration::NO_LIMIT,
    refuses_publishers: true,
    order: Order::None,
    partitions: 1,
    max_inflight: None,
    max_returns: None,
    is_automatic: false,
    options: GroupOptions::NONE,
};

pub(crate) fn has_full_queues(seed: u64) -> bool {
    seed >= FIRST_FULL_QUEUE_SEED
}

/// Halves an ordinary plan, because a seed costs processor time for each second, also without messages.
pub(crate) fn shorten(plan: &mut Plan) {
    let earlier = |at: Duration| at.min(LEFT_OUT.start) + at.saturating_sub(LEFT_OUT.end);
    plan.faults.retain(|it| !LEFT_OUT.contains(&it.from));
    for planned in &mut plan.faults {
        (planned.from, planned.until) = (earlier(planned.from), earlier(planned.until));
    }
    (plan.calm, plan.quiet) = (earlier(plan.calm), earlier(plan.quiet));
    plan.end = plan.quiet + HEALING + WAIT_FOR_MISSING;
}

/// The devices, the disks and the operator of a seed.
pub(crate) struct FullQueues {
    pub(crate) environment: Arc<Environment>,
    devices: Vec<Device>,
    disks: Disks,
    declaring: Declaring,
    ledger: Ledger,
    /// Whether all nodes have had the current cluster version. The previous one marks no session.
    is_upgraded: bool,
}

impl Brokers {
    /// Takes one step, and schedules the next.
    pub(crate) fn step_full_queues(&mut self, world: &mut World) -> Result<(), Broken> {
        let Some(full_queues) = &mut self.full_queues else {
            return Ok(());
        };
        full_queues.step(&self.programs, self.rollback, world)?;
        // Timers send commands at whole seconds, which followers apply a moment after their leader.
        let now = world.now();
        let may_end = now.subsec_nanos() == 0 && now + WAIT_FOR_MISSING >= world.plan().end;
        if may_end && full_queues.ledger.check_end().is_ok() {
            world.end_after(Duration::from_millis(500));
        } else {
            self.after(world, STEP, By::Client, Self::step_full_queues);
        }
        Ok(())
    }
}

impl FullQueues {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            environment: Arc::default(),
            devices: (0..DEVICES).map(Device::new).collect(),
            disks: Disks::new(seed),
            declaring: Declaring::default(),
            ledger: Ledger::default(),
            is_upgraded: first_version(seed) == CURRENT,
        }
    }

    fn step(
        &mut self,
        programs: &[Option<Program>],
        rollback: Stage,
        world: &mut World,
    ) -> Result<(), Broken> {
        self.ledger.now = world.now();
        self.disks.step(programs, world);
        let has_version = |it: &Program| it.registry.cluster_version() == CURRENT;
        self.is_upgraded |= (programs.iter()).all(|it| it.as_ref().is_some_and(has_version));
        self.set_binding(self.is_upgraded && rollback == Stage::Serving, world);
        let is_open = matches!(rollback, Stage::Serving | Stage::Lost);
        let serving = Vec::from_iter(programs.iter().flatten().filter(|_| is_open));
        if self.declaring.step(DECLARED, DECLARATION, &serving, world) {
            self.ledger.declare();
        }
        for device in &mut self.devices {
            device.step(&serving, &mut self.ledger, world)?;
        }
        Ok(())
    }

    /// When the rule begins to bind, the operator declares the group again, and all devices subscribe again.
    fn set_binding(&mut self, is_binding: bool, world: &mut World) {
        if is_binding == self.ledger.is_binding() {
            return;
        }
        world.report(format!("the rule binds: {is_binding}"));
        self.ledger.set_binding(is_binding);
        if is_binding {
            self.declaring = Declaring::default();
            self.devices.iter_mut().for_each(Device::restart);
        }
    }

    pub(crate) fn check_end(&self) -> Result<FullQueueSummary, Broken> {
        self.ledger.check_end()?;
        Ok(self.ledger.summary())
    }
}

impl Drop for FullQueues {
    fn drop(&mut self) {
        self.environment.close();
    }
}
