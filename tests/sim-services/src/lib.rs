//! Nodes that share their data, in one thread on virtual time.
//!
//! ```text
//! simulated clients <-- MQTT bytes --> shards --> inbox, dist, retain --> requests.rs --> simulated ranges
//!                     (connections.rs)   ^             ^                                  (tests/sim-kv)
//!                                        '-------------'--- live.rs, links.rs --- other nodes
//! ```
//!
//! The shards, the services, their coprocessors and the replicas are the product's own code. `record.rs` lists what must
//! hold.

mod absences;
mod auth;
mod brokers;
mod client;
mod clocks;
mod connections;
mod debts;
mod fitness;
mod flapping;
mod intruders;
mod lapses;
mod life;
mod links;
mod live;
mod neighbours;
mod operation;
mod packet;
pub mod planted;
mod program;
mod record;
mod requests;
mod roles;
mod rollback;
mod summary;
mod tenants;
mod upgrade;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

pub use bifrust_sim_kv::Plan;
use bifrust_sim_kv::{Fault, Kind, Operator, Planned, World};
pub use client::stored::has_stored_changes;
pub use life::{
    ConsumerHistogram, ConsumerSummary, FIRST_CONSUMER_SEED, FIRST_FULL_QUEUE_SEED,
    FIRST_LIFE_SEED, FullQueueHistogram, FullQueueSummary, LifeHistogram, LifeSummary,
};
pub use rollback::goes_back;
pub use summary::{Histogram, Summary};

use roles::has_roles;

/// A broken property, with the seed that reproduces it.
#[derive(Clone, Debug)]
pub struct Violation(pub bifrust_sim_kv::Violation);

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = &self.0;
        write!(
            f,
            "seed {} after {:.3?}: {}: {}
\
             see it again: cargo run --profile quick -p bifrust-sim-services -- replay {}",
            found.seed, found.at, found.name, found.what, found.seed
        )
    }
}

/// Whether a seed is one of those with rare cases, one in four: nodes are cut off while clients connect to them, clients
/// wait for nodes that stand still, and all leaders change with the last messages.
fn is_narrow(seed: u64) -> bool {
    seed % 4 == 3 && !has_roles(seed)
}

/// Whether the clients of a seed join shared groups: in half of all seeds, but not in those with rare cases.
fn has_groups(seed: u64) -> bool {
    matches!(seed % 4, 1 | 2)
}

/// Whether the ranges of a seed are split often, and its clients publish several messages at once as soon as they are
/// connected: in half of the seeds with shared groups. Nodes then send messages while they learn where ranges are.
fn has_bursts(seed: u64) -> bool {
    seed % 4 == 2
}

/// The plan of a seed: faults as in the simulation of ranges, and some that only services notice.
pub fn plan(seed: u64) -> Plan {
    if !life::has_all_faults(seed) {
        return life::plan(seed);
    }
    let mut plan = plan_without_rollback(seed);
    rollback::add_to(&mut plan, seed);
    if life::has_full_queues(seed) {
        life::shorten(&mut plan);
    }
    plan
}

fn plan_without_rollback(seed: u64) -> Plan {
    let mut plan = Plan::from_seed(seed);
    plan.services = vec![Kind::Registry, Kind::Dist, Kind::Inbox, Kind::Retain];
    plan.scale = 10;
    if has_bursts(seed) {
        plan.operator = Operator::SplittingMore;
    }
    operation::add_to(&mut plan, seed);
    if let Some(roles) = roles::Roles::of(seed) {
        roles.add_to(&mut plan);
    }
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x7365_7276);
    let mut add = |from: Duration, ms, fault| {
        let until = from + Duration::from_millis(ms);
        plan.faults.push(Planned { from, until, fault });
    };
    // A node stands still until its leases have ended, while its clients go on.
    let from = Duration::from_millis(rng.u64(4_000..36_000));
    add(
        from,
        rng.u64(3_200..5_500),
        Fault::Pause(rng.usize(0..plan.nodes)),
    );
    // Leaders change when the last messages are published: no later ones make connections look at their queues. What
    // a node has not sent yet is lost with it.
    let last = plan.quiet - Duration::from_millis(400);
    if is_narrow(seed) {
        add(last, 1_000, Fault::Delay(Duration::from_millis(100)));
        for _ in 0..12 {
            let at = plan.quiet + Duration::from_millis(rng.u64(0..500));
            add(at, 0, Fault::Transfer(rng.usize(0..8)));
        }
        plan.end += Duration::from_secs(8);
        return plan;
    }
    add(last, 500, Fault::Delay(Duration::from_millis(100)));
    for number in 1..5 {
        add(
            last + Duration::from_millis(rng.u64(0..600)),
            0,
            Fault::Transfer(number),
        );
    }
    let crash = last + Duration::from_millis(rng.u64(200..500));
    add(crash, 0, Fault::Crash(rng.usize(0..plan.nodes)));
    plan.end += Duration::from_secs(8);
    absences::add_to(&mut plan, seed);
    fitness::add_to(&mut plan, seed);
    flapping::add_to(&mut plan, seed);
    plan
}

/// Runs one seed to its end. A panic is a violation too, so that its seed is known.
pub fn run(seed: u64) -> Result<Summary, Violation> {
    std::panic::catch_unwind(|| run_plan(plan(seed), seed).0).unwrap_or_else(|_| {
        Err(Violation(bifrust_sim_kv::Violation {
            seed,
            at: Duration::ZERO,
            name: "nothing panics",
            what: "the panic is printed above".to_owned(),
        }))
    })
}

/// Runs a plan to its end. Also returns the world, for inspection.
pub fn run_plan(plan: Plan, seed: u64) -> (Result<Summary, Violation>, World) {
    let summary = Arc::new(Mutex::new(Summary::default()));
    let brokers = brokers::Brokers::new(seed, plan.nodes, summary.clone());
    let (result, world) = World::run_guest(plan, seed, Box::new(brokers));
    let seen = *summary.lock();
    let result = result.map(|report| seen.with(&report));
    (result.map_err(Violation), world)
}
