//! Tenants' routes in the memory of a node, and the publishes that use them.

use bifrust_model::NodeRef;
use bifrust_planted::{lease::Fault, planted};

use super::replica::{ROUTES, Versions, decode};
use super::schedule::{True, ms};
use super::world::{Act, Event, World, place};
use crate::{BootTime, Changes, Hold};

/// Number of tenants. Each has as many consecutive routes, possibly in several ranges.
pub(super) const TENANTS: usize = 3;

/// Time after which a node repeats a read.
const READ_AGAIN_AFTER: True = ms(500);

/// The routes of a tenant.
pub(super) struct Index {
    versions: Versions,
    holds: Vec<Hold<usize>>,
}

/// A read of a tenant's routes.
pub(super) struct Loading {
    number: u64,
    since: True,
    holds: Vec<Hold<usize>>,
    /// Changes that arrive during the read.
    versions: Versions,
}

/// A publish that was read from a socket.
#[derive(Debug)]
pub(super) struct Published {
    tenant: usize,
    clock_before: BootTime,
    /// What was answered before it was read from the socket.
    answered: Versions,
    /// The ranges from whose roster the node was removed by then.
    removed_from: Vec<usize>,
}

fn routes(tenant: usize) -> std::ops::Range<usize> {
    let count = ROUTES / TENANTS;
    tenant * count..(tenant + 1) * count
}

fn merge(versions: &mut Versions, others: &Versions) {
    for (version, other) in versions.iter_mut().zip(others) {
        *version = (*version).max(*other);
    }
}

impl World {
    pub(super) fn turn(&mut self, at: usize) {
        let me = self.node_ref(at);
        let next = ms(self.rng.u64(20..80));
        self.after(next, Event::At(me, Act::Turn));
        let tenant = self.rng.usize(0..TENANTS);
        let socket = Act::Socket(tenant, self.clock(at));
        let delay = ms(self.rng.u64(0..4));
        self.after(delay, Event::At(me, socket));
        self.may_stop(at);
    }

    pub(super) fn socket(&mut self, at: usize, tenant: usize, clock_before: BootTime) {
        let me = self.node_ref(at);
        let ranges = self.ranges.iter();
        let removed = ranges.filter(|(_, range)| !range.truth.roster.has(&me));
        let published = Published {
            tenant,
            clock_before,
            answered: self.answered,
            removed_from: removed.map(|(range, _)| *range).collect(),
        };
        let delay = ms(self.rng.u64(0..4));
        self.after(delay, Event::At(me, Act::Match(published)));
        self.may_stop(at);
    }

    /// Uses the index if leases cover it, and checks that it is complete.
    pub(super) fn match_routes(&mut self, at: usize, published: &Published) {
        let tenant = published.tenant;
        let now = if planted(Fault::ClockReadBeforeSocket) {
            published.clock_before
        } else {
            self.clock(at)
        };
        let node = &self.nodes[at];
        let is_held = |hold: &Hold<usize>| node.holder.hold(hold.range) == Some(*hold);
        let index = node.indexes[tenant].as_ref();
        let Some(index) = index.filter(|index| index.holds.iter().all(is_held)) else {
            return self.load(at, tenant);
        };
        if !node.holder.covers(now, &index.holds) {
            return self.count("publishes without a lease");
        }
        let lacks = |route: &usize| index.versions[*route] < published.answered[*route];
        if let Some(route) = routes(tenant).find(lacks) {
            self.failure = Some(format!(
                "node {at} uses version {} of route {route}, but the leader has already acknowledged version {}",
                index.versions[route], published.answered[route]
            ));
        }
        let mut ranges = index.holds.iter().map(|hold| hold.range);
        if let Some(range) = ranges.find(|range| published.removed_from.contains(range)) {
            self.failure = Some(format!(
                "node {at} uses range {range}, but the leader has removed the node from the roster of the range"
            ));
        }
        self.count("publishes");
    }

    /// Begins to read the tenant's routes, once there is a hold on each of their ranges.
    fn load(&mut self, at: usize, tenant: usize) {
        let now = self.clock(at);
        let node = &mut self.nodes[at];
        node.indexes[tenant] = None;
        let loading = node.loading[tenant].as_ref();
        if loading.is_some_and(|loading| self.now < loading.since + READ_AGAIN_AFTER) {
            return;
        }
        let mut holds = Vec::new();
        for (&range, state) in &self.ranges {
            if routes(tenant).any(|route| state.truth.keys.contains(route)) {
                node.holder.handle_wanted(now, range);
                let Some(hold) = node.holder.hold(range) else {
                    return;
                };
                holds.push(hold);
            }
        }
        self.loads += 1;
        let number = self.loads;
        node.loading[tenant] = Some(Loading {
            number,
            since: self.now,
            holds,
            versions: Versions::default(),
        });
        let delay = self.network().delay(&mut self.rng);
        let read = Event::Read(self.node_ref(at), tenant, number);
        self.after(delay, read);
    }

    /// Reads what is committed. Each route comes from the range that has it now.
    pub(super) fn read(&mut self, node: NodeRef, tenant: usize, load: u64) {
        let loading = self.nodes[place(&node)].loading[tenant].as_ref();
        let Some(loading) = loading.filter(|loading| loading.number == load) else {
            return;
        };
        let mut versions = Versions::default();
        for route in routes(tenant) {
            let mut ranges = loading.holds.iter().map(|hold| &self.ranges[&hold.range]);
            let Some(range) = ranges.find(|range| range.truth.keys.contains(route)) else {
                return; // The range was split since.
            };
            versions[route] = range.truth.versions[route];
        }
        let delay = self.network().delay(&mut self.rng);
        self.after(delay, Event::At(node, Act::Loaded(tenant, load, versions)));
    }

    pub(super) fn loaded(&mut self, at: usize, tenant: usize, load: u64, versions: Versions) {
        let node = &mut self.nodes[at];
        let loading = node.loading[tenant].take_if(|loading| loading.number == load);
        let is_held = |hold: &Hold<usize>| node.holder.hold(hold.range) == Some(*hold);
        if let Some(mut loading) = loading
            && loading.holds.iter().all(is_held)
        {
            merge(&mut loading.versions, &versions);
            node.indexes[tenant] = Some(Index {
                versions: loading.versions,
                holds: loading.holds,
            });
            self.count("loads");
        }
    }

    pub(super) fn apply_changes(
        &mut self,
        at: usize,
        tenant: usize,
        range: usize,
        changes: &[Changes],
    ) {
        let mut later = Versions::default();
        for changed in changes.iter().flat_map(|changes| &changes.changed) {
            let (route, version) = decode(changed);
            later[route] = version.max(later[route]);
        }
        let is_from = |holds: &[Hold<usize>]| holds.iter().any(|hold| hold.range == range);
        let node = &mut self.nodes[at];
        if let Some(index) = &mut node.indexes[tenant]
            && is_from(&index.holds)
        {
            merge(&mut index.versions, &later);
        }
        if let Some(loading) = &mut node.loading[tenant]
            && is_from(&loading.holds)
        {
            merge(&mut loading.versions, &later);
        }
    }

    /// Long after the last fault every change is answered, and every node can publish.
    pub(super) fn check_end(&self) -> Result<(), String> {
        let is_open = |write: &&super::world::Write| write.answered_after.is_none();
        if let Some(write) = self.writes.iter().find(is_open) {
            return Err(format!(
                "the leader never acknowledged version {} of route {}",
                write.version, write.route
            ));
        }
        for (at, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.is_up) {
            for (tenant, index) in node.indexes.iter().enumerate() {
                let covers = |index: &Index| node.holder.covers(self.clock(at), &index.holds);
                if !index.as_ref().is_some_and(covers) {
                    return Err(format!("node {at} cannot publish for tenant {tenant}"));
                }
            }
        }
        Ok(())
    }
}
