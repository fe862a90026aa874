//! A generated hostile tenant (guarantee C11). A search tries random plans, and then changes the most costly one step by
//! step. Each plan runs on a new node, beside a quiet tenant that must still be served at the end.
//!
//! `BIFRUST_HOSTILE_PLANS` sets the length of the search, as in `./verify full seeds`.
//! `BIFRUST_HOSTILE_SEED` gives another search.

mod attack;
mod plan;

use allocation_counter::measure;
use bifrust_model::Settings;
use bifrust_mqtt::Config;
use bifrust_mqtt::memory::Socket;
use bifrust_mqtt_codec::Qos;
use bifrust_usage::Level;
use fastrand::Rng;

use crate::node::{Node, Setup, auth};
use attack::Attack;
use plan::Plan;

/// Bytes that a node may hold beyond twice the memory that the tenant is charged: the idle node, its caches of 1 MiB each,
/// the tenant's traces, the latest changes of routes, and commands on their way to the disk.
const UNCHARGED_MAX: f64 = 16.0 * MIB;
const MIB: f64 = 1_048_576.0;

/// Steps in a tenant's quantum. A step is an allocation, or a visit of a search.
const QUANTUM_STEPS: f64 = 2_048.0;

/// Quanta that one turn of both shards may take.
const QUANTA_MAX: f64 = 64.0;

/// Plans per search. Half of them are random.
const PLANS: u64 = 2;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Resource {
    Memory,
    Time,
}

#[derive(Debug)]
struct Cost {
    held_bytes: f64,
    charged_bytes: f64,
    /// Of the longest turn.
    steps: f64,
}

impl Cost {
    /// The part of its limit that the tenant has used.
    fn part(&self, resource: Resource) -> f64 {
        match resource {
            Resource::Memory => (self.held_bytes - 2.0 * self.charged_bytes) / UNCHARGED_MAX,
            Resource::Time => self.steps / (QUANTA_MAX * QUANTUM_STEPS),
        }
    }
}

/// The highest part of the limit that the search finds, and how. It ends as soon as that is above 1.
fn worst(resource: Resource) -> (f64, String) {
    let number = |name| Some(std::env::var(name).ok()?.parse::<u64>().unwrap());
    let mut rng = Rng::with_seed(number("BIFRUST_HOSTILE_SEED").unwrap_or(0));
    let plans = number("BIFRUST_HOSTILE_PLANS").unwrap_or(PLANS);
    let (mut worst, mut part, mut text) = (Plan::random(&mut rng), f64::MIN, String::new());
    for tried in 0..plans {
        let plan = if tried < plans / 2 {
            Plan::random(&mut rng)
        } else {
            worst.changed(&mut rng)
        };
        let cost = cost_of(&plan);
        if cost.part(resource) > part {
            (worst, part, text) = (plan, cost.part(resource), format!("{cost:?} of {plan:?}"));
            println!("plan {tried}: {part:.2} of the limit of {resource:?}: {text}");
        }
        if part > 1.0 {
            break;
        }
    }
    (part, text)
}

/// Whether one of these random plans exceeds the limit. They are numbered as in the search with the seed 0.
#[cfg(debug_assertions)]
pub(crate) fn exceeds(resource: Resource, numbers: std::ops::Range<usize>) -> bool {
    let mut rng = Rng::with_seed(0);
    let plans = std::iter::repeat_with(|| Plan::random(&mut rng)).skip(1);
    let mut plans = plans.enumerate().take(numbers.end).skip(numbers.start);
    plans.any(|(number, plan)| {
        let part = cost_of(&plan).part(resource);
        println!("plan {number}: {part:.2} of the limit of {resource:?}");
        part > 1.0
    })
}

/// The node holds all that the run has allocated, without the sockets, which stand for the kernel, and without its disk.
fn cost_of(plan: &Plan) -> Cost {
    let mut ended = None;
    let all = measure(|| ended = Some(run(plan))).bytes_current;
    let (node, sockets, charged_bytes) = ended.unwrap();
    let (disk, steps) = (
        -measure(|| node.erase_disk()).bytes_current,
        node.most_steps(),
    );
    drop(node);
    let kernel = -measure(|| drop(sockets)).bytes_current;
    Cost {
        held_bytes: (all - disk - kernel) as f64,
        charged_bytes: charged_bytes as f64,
        steps: steps as f64,
    }
}

/// Returns the node, the tenant's connections, and the bytes that it is charged.
fn run(plan: &Plan) -> (Node, Vec<Socket>, u64) {
    let config = Config {
        max_store_bytes: 1 << 20,
        max_result_bytes: 1 << 20,
        ..Config::default()
    };
    let caches = bifrust_dist::Config {
        hash_seed: Some(0),
        ..bifrust_dist::Config::within(2 << 20, 1 << 20)
    };
    let sessions = bifrust_inbox::Config {
        heads_bytes_max: 1 << 20,
        ..bifrust_inbox::Config::default()
    };
    let node = Node::of(Setup {
        config,
        caches,
        sessions,
        counts_stored: true,
        ..Setup::default()
    });
    node.set(Settings::default().with(|it| {
        it.max_topic_alias = u16::MAX.into();
        it.max_inflight = u16::MAX.into();
        it.receiving_maximum = u16::MAX.into();
    }));
    let mut quiet = node.client("quiet of neighbour");
    quiet.subscribe("t", Qos::AtLeastOnce);
    quiet.publish("t", Qos::AtMostOnce, 0, "before");
    quiet.expect("t", "before");
    node.contend();
    let sockets = Attack::carry_out(&node, plan);
    // Shards measure their connections every two seconds.
    node.pass(2_500);
    let tenant = node.services.registry.known(&auth::tenant()).unwrap();
    let levels = node.services.usage.on_this_node(tenant.number);
    let charged = levels.amount(Level::SessionMemoryBytes) + levels.amount(Level::GroupMemoryBytes);
    quiet.publish("t", Qos::AtMostOnce, 0, "after");
    quiet.expect("t", "after");
    drop(quiet);
    (node, sockets, charged)
}

#[test]
fn a_node_holds_at_most_twice_what_a_hostile_tenant_is_charged() {
    let (part, how) = worst(Resource::Memory);
    assert!(part <= 1.0, "{part:.2} times the limit: {how}");
}

#[test]
fn a_hostile_tenant_makes_no_turn_long() {
    let (part, how) = worst(Resource::Time);
    assert!(part <= 1.0, "{part:.2} times the limit: {how}");
}
