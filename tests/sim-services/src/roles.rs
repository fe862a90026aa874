//! Seeds whose nodes have roles: sub-clusters for sessions, routes and retained messages, and nodes that only serve clients.
//!
//! Each has one long outage, a partition or the loss of many nodes. Half of the clients keep their connections
//! throughout, so that a will which is sent too early meets a client that is being served.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bifrust_kv::StoredServices;
use bifrust_model::NodeId;
use bifrust_sim_kv::Kind::{Dist, Inbox, Registry, Retain};
use bifrust_sim_kv::{Fault, Kind, Plan, Planned, Running, World};
use fastrand::Rng;

use crate::brokers::Brokers;
use crate::life::is_life;
use crate::neighbours::DOWN_AFTER;
use crate::program::node_ref;

/// No earlier seed has roles, which keeps the fixed seeds and the seeds of planted faults as they are.
const FIRST_SEED: u64 = 10_000;

/// The services that have a vote.
const VOTING: [Kind; 3] = [Inbox, Retain, Dist];

/// Nodes with the same roles: how many, what they store, and whether they serve clients.
type Group = (usize, &'static [Kind], bool);

/// In each layout, the nodes 0 to 2 store the sessions.
const LAYOUTS: [&[Group]; 4] = [
    &[(3, &[Inbox], true), (3, &[Registry, Dist, Retain], true)],
    &[
        (3, &[Inbox], false),
        (3, &[Registry, Dist, Retain], false),
        (2, &[], true),
    ],
    &[
        (3, &[Inbox], false),
        (3, &[Registry, Dist], false),
        (3, &[Retain], false),
        (2, &[], true),
    ],
    &[(3, &[Registry, Dist, Inbox, Retain], false), (4, &[], true)],
];

/// Steady clients stop acting this long before the outage. A client that still waits for an answer would soon leave.
const STEADY_BEFORE: Duration = Duration::from_secs(5);

/// They act again this long after the outage.
const STEADY_AFTER: Duration = Duration::from_secs(1);

/// Whether the nodes of a seed have roles: in 48 of 128 seeds, from seed 10,000 on.
pub(crate) fn has_roles(seed: u64) -> bool {
    seed >= FIRST_SEED && !is_life(seed) && matches!(seed / 16 % 8, 3..=5)
}

/// The nodes of a seed with roles, and their outage.
pub(crate) struct Roles {
    /// What each node stores.
    stores: Vec<&'static [Kind]>,
    /// The nodes that serve clients.
    pub(crate) serving: Vec<usize>,
    faults: Vec<Planned>,
    /// When the steady clients only keep their connections.
    steady: Range<Duration>,
}

impl Roles {
    pub(crate) fn of(seed: u64) -> Option<Self> {
        if !has_roles(seed) {
            return None;
        }
        let rng = &mut Rng::with_seed(seed ^ 0x726f_6c65);
        let layout = LAYOUTS[[0, 0, 0, 1, 1, 2, 2, 3][rng.usize(0..8)]];
        let nodes = (layout.iter()).flat_map(|group| std::iter::repeat_n(*group, group.0));
        let nodes: Vec<_> = nodes.collect();
        let serving: Vec<_> = (0..nodes.len()).filter(|node| nodes[*node].2).collect();
        let mut faults = match rng.u8(0..8) {
            0 => lose_nodes(rng, layout),
            _ => partition(rng, nodes.len(), &serving),
        };
        let until = faults.iter().map(|it| it.until).max()?;
        let steady = faults[0].from - STEADY_BEFORE..until + STEADY_AFTER;
        faults.extend((0..rng.usize(0..6)).map(|_| small_fault(rng, nodes.len())));
        Some(Self {
            stores: nodes.iter().map(|node| node.1).collect(),
            serving,
            faults,
            steady,
        })
    }

    /// Replaces the nodes and the faults of a plan.
    pub(crate) fn add_to(self, plan: &mut Plan) {
        (plan.nodes, plan.founders) = (self.stores.len(), self.stores.len());
        plan.roles = self.stores.iter().map(|it| it.to_vec()).collect();
        plan.faults = self.faults;
    }
}

fn millis(rng: &mut Rng, range: Range<u64>) -> Duration {
    Duration::from_millis(rng.u64(range))
}

/// Mostly cuts off nodes that can go on leading the sessions. The partition either outlasts the time of grace, or ends about
/// when these nodes close their clients. Then another node may be cut off, which they have not reached in between.
fn partition(rng: &mut Rng, nodes: usize, serving: &[usize]) -> Vec<Planned> {
    let mut part: Vec<_> = match rng.u8(0..8) {
        0 => (0..nodes).filter(|_| rng.bool()).collect(),
        1 | 2 => vec![0, 1],
        _ => vec![0, 1, 2],
    };
    if rng.u8(0..4) == 0 {
        part.extend(rng.choice(serving));
    }
    let is_short = rng.u8(0..4) == 0;
    let from = millis(rng, 8_000..10_000);
    let until = from
        + millis(
            rng,
            if is_short {
                8_000..10_500
            } else {
                19_000..23_000
            },
        );
    let others: Vec<_> = serving.iter().filter(|it| !part.contains(it)).collect();
    let next = rng.choice(others).filter(|_| is_short || rng.bool());
    let next = next.map(|node| Planned {
        // Otherwise the other nodes would pass on that they have just heard it.
        from: until - DOWN_AFTER,
        until: until + millis(rng, 7_000..11_000),
        fault: Fault::Alone(*node),
    });
    let fault = Fault::Split(part);
    [Planned { from, until, fault }]
        .into_iter()
        .chain(next)
        .collect()
}

/// Switches off all nodes that the others can do without.
fn lose_nodes(rng: &mut Rng, layout: &[Group]) -> Vec<Planned> {
    let from = millis(rng, 8_000..10_000);
    let until = from + millis(rng, 19_000..23_000);
    let (mut first, mut faults) = (0, Vec::new());
    for &(count, stores, _) in layout {
        let lost = match stores {
            [Retain] => count,
            [] => count - 1,
            _ => 1,
        };
        let off = (first..first + lost).map(Fault::Off);
        faults.extend(off.map(|fault| Planned { from, until, fault }));
        first += count;
    }
    faults
}

/// A fault that leaves most clients connected.
fn small_fault(rng: &mut Rng, nodes: usize) -> Planned {
    let (node, from) = (rng.usize(0..nodes), millis(rng, 3_000..38_000));
    let fault = match rng.u8(0..8) {
        0 => Fault::Loss(rng.f64() * 0.2),
        1 => Fault::Delay(millis(rng, 10..300)),
        2 => Fault::SlowDisk(node, millis(rng, 10..300)),
        3 => Fault::Pause(node),
        4 | 5 => Fault::Crash(node),
        _ => Fault::Transfer(node),
    };
    let until = from + millis(rng, 100..4_000);
    Planned { from, until, fault }
}

impl Brokers {
    /// What each node stores. Without roles, every node counts as one that stores everything.
    pub(crate) fn stored_services(&self) -> BTreeMap<NodeId, StoredServices> {
        let stored = |node: usize| {
            let has = |kind| (self.roles.as_ref()).is_none_or(|it| it.stores[node].contains(&kind));
            let bits = VOTING.into_iter().enumerate();
            let bits = bits.map(|(bit, kind)| u64::from(has(kind)) << bit);
            let id = node_ref(Running { node, start: 0 }).id;
            (id, StoredServices::of_number(bits.sum()))
        };
        (0..self.programs.len()).map(stored).collect()
    }

    /// Whether a node has a role that stores data.
    pub(crate) fn has_store(&self, node: usize) -> bool {
        (self.roles.as_ref()).is_none_or(|roles| !roles.stores[node].is_empty())
    }

    /// Whether a client only keeps its connection at this time.
    pub(crate) fn is_steady(&self, client: u8, now: Duration) -> bool {
        client.is_multiple_of(2) && (self.roles.as_ref()).is_some_and(|it| it.steady.contains(&now))
    }

    /// Whether the connection with this number is open, on a node that runs and means to keep it.
    pub(crate) fn is_served(&self, world: &World, number: u32) -> bool {
        self.connections.server_of(number).is_some_and(|running| {
            let program = self.programs[running.node].as_ref();
            world.is_running(running)
                && !world.is_paused(running.node)
                && program.is_some_and(|program| program.neighbours().may_serve())
        })
    }

    /// Counts the states that these seeds are meant to reach.
    pub(crate) fn count_outage(&self, world: &World, running: Running) {
        let Some(own) = (self.programs[running.node].as_ref()).filter(|_| self.roles.is_some())
        else {
            return;
        };
        let (known, is_cut_off) = {
            let neighbours = own.neighbours();
            (neighbours.known(), neighbours.is_cut_off())
        };
        let served = self.record.open_wills();
        let served = served.filter(|(number, _)| self.is_served(world, *number));
        let servers: Vec<_> = served.map(|(_, server)| server).collect();
        let is_silent = |it: &Running| *it != running && !known.contains(&node_ref(*it));
        let leads = !own.inbox().led_sessions().is_empty();
        let is_in_minority = 2 * (1 + known.len()) < self.programs.len();
        self.count(|summary| {
            summary.has_roles = true;
            summary.has_cut_off_node |= is_cut_off;
            summary.has_held_back_will |= is_cut_off && leads && servers.iter().any(is_silent);
            summary.has_serving_minority |= is_in_minority && servers.contains(&running);
        });
    }
}
