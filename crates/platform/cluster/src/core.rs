//! The deterministic core: packets, link messages, timers and calls in, effects out.
//!
//! `now` is the time since a fixed moment on a monotonic clock; all randomness comes from the seed
//! and the secret. Equal inputs produce equal effects.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use bifrust_model::{NodeId, NodeRef};
use bytes::{BufMut, Bytes};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use crate::{
    ClusterId, CoreConfig, Counters, Departure, Effect, Event, Host, RowError, RowKey, RowKind,
    Snapshot,
    departures::Departures,
    forming::{Forming, Step},
    message::{MEMBERS_MAX, Message, Part},
    packet::Seal,
    peers::Peers,
    row_table::{Bounds, RowTable},
    swim::{Change, Swim, Via},
};

mod departure;
mod exchange;
mod packets;
mod send;
mod status;
mod version;
mod view;

pub use departure::EvictError;
pub use status::{MemberState, MemberStatus, Status};

/// Time between two searches for a cluster or for members.
const ASK: Duration = Duration::from_millis(500);

/// The same while a node without a cluster has just started, and for how long. Forming takes several rounds.
const ASK_AT_START: Duration = Duration::from_millis(100);
const START: Duration = Duration::from_secs(5);

/// Limits for the topology rows of one host.
const TOPOLOGY: Bounds = Bounds {
    rows_max: 4_096,
    bytes_max: 1024 * 1024,
    tombstones_max: 128,
    owners_max: MEMBERS_MAX,
};

/// Limits for the load rows of one host.
const LOAD: Bounds = Bounds {
    rows_max: 1_024,
    bytes_max: 256 * 1024,
    tombstones_max: 64,
    owners_max: MEMBERS_MAX,
};

/// Maximum number of failed hosts that are contacted until they return.
const FAILED_MAX: usize = 32;

/// Minimum time between two events about refusals for the same address.
const REFUSED_AGAIN: Duration = Duration::from_secs(10);

/// Maximum number of addresses for which refusals are remembered.
const REFUSED_MAX: usize = 64;

/// One node's membership of the cluster.
pub struct Core {
    config: CoreConfig,
    seal: Seal,
    cluster: Option<ClusterId>,
    /// The cluster id that is being written to disk.
    persisting: Option<ClusterId>,
    peers: Peers,
    swim: Swim,
    forming: Forming,
    departures: Departures,
    topology: RowTable,
    load: RowTable,
    rng: SmallRng,
    started: Duration,
    next_ask: Duration,
    next_seeds: Duration,
    next_announce: Duration,
    next_exchange: Duration,
    exchanges: u64,
    /// Hosts whose changed rows must be forwarded, each with the sequence before the
    /// change.
    rumours: BTreeMap<(Part, NodeId), u64>,
    rumours_due: Option<Duration>,
    /// Seed addresses that turned out to be this node's own.
    own_seeds: BTreeSet<SocketAddr>,
    /// Failed hosts, the most recent first. They are contacted even after the membership has
    /// forgotten them, so that the cluster reunites after a long partition in which all seeds have
    /// moved.
    failed: VecDeque<Host>,
    refused: BTreeMap<SocketAddr, Duration>,
    /// The last host that has answered with a program too old to share data with, and when.
    unsupported: Option<(Host, Duration)>,
    stale_topology: BTreeSet<NodeId>,
    stale_load: BTreeSet<NodeId>,
    topology_shown: Arc<Snapshot>,
    load_shown: Arc<Snapshot>,
    stopped: Option<Departure>,
    counters: Counters,
}

impl Core {
    /// Creates a core; its first timeout is due at `now`.
    pub fn new(config: CoreConfig, now: Duration, seed: u64) -> Self {
        let own = config.own;
        let mut rng = SmallRng::seed_from_u64(seed);
        Self {
            seal: Seal::new(&config.key),
            cluster: config.cluster,
            persisting: None,
            peers: Peers::new(config.secret),
            swim: Swim::new(own, &config, rng.random()),
            forming: Forming::new(own.node, config.expect, now),
            departures: Departures::default(),
            topology: RowTable::new(own.node, TOPOLOGY),
            load: RowTable::new(own.node, LOAD),
            rng,
            started: now,
            next_ask: now,
            next_seeds: now,
            next_announce: now + config.announce_period,
            next_exchange: now + config.exchange_period,
            exchanges: 0,
            rumours: BTreeMap::new(),
            rumours_due: None,
            own_seeds: BTreeSet::new(),
            failed: VecDeque::new(),
            refused: BTreeMap::new(),
            unsupported: None,
            stale_topology: BTreeSet::from([own.node.id]),
            stale_load: BTreeSet::from([own.node.id]),
            topology_shown: Arc::default(),
            load_shown: Arc::default(),
            stopped: None,
            counters: Counters::default(),
            config,
        }
    }

    /// When [`Core::handle_timeout`] is due; `None` once stopped.
    pub fn next_timeout(&self) -> Option<Duration> {
        if self.stopped.is_some() {
            return None;
        }
        let own = [self.next_ask, self.next_announce, self.next_exchange];
        let others = [self.rumours_due, self.swim.next_timer()];
        own.into_iter().chain(others.into_iter().flatten()).min()
    }

    /// Performs everything that is due.
    pub fn handle_timeout(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        if self.stopped.is_some() {
            return;
        }
        self.swim.handle_timers(now);
        self.settle(now, effects);
        if now >= self.next_ask {
            self.next_ask = now + self.ask_period(now);
            self.ask(now, effects);
        }
        if now >= self.next_announce {
            self.next_announce = now + self.jittered(self.config.announce_period);
            let departures = &self.departures;
            self.swim
                .announce_to_down(now, |node| departures.ended(node).is_some());
            self.swim.prune(now);
            self.forget_owners();
        }
        if now >= self.next_exchange {
            self.next_exchange = now + self.jittered(self.config.exchange_period);
            self.exchange(effects);
        }
        if self.rumours_due.is_some_and(|due| now >= due) {
            self.spread_rumours(effects);
        }
        self.settle(now, effects);
    }

    /// Joins the cluster whose id is now on disk.
    pub fn handle_persisted(
        &mut self,
        now: Duration,
        cluster: ClusterId,
        effects: &mut Vec<Effect>,
    ) {
        self.persisting = None;
        if self.cluster.is_some() {
            return;
        }
        self.cluster = Some(cluster);
        effects.push(Effect::Event(Event::InCluster { cluster }));
        self.greet_peers(now, effects);
        self.settle(now, effects);
    }

    /// Repeats the handshake with all peers, so that they learn what has changed about this node.
    fn greet_peers(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        let known: Vec<SocketAddr> = self.peers.iter().map(|peer| peer.host.udp).collect();
        for address in known {
            self.say_hello(now, address, effects);
        }
    }

    /// Replaces the seeds' addresses after their names were resolved again.
    pub fn handle_seeds(&mut self, now: Duration, seeds: Vec<SocketAddr>) {
        self.config.seeds = seeds;
        self.next_seeds = now;
    }

    /// Changes the addresses at which other nodes reach this one. Its id and incarnation stay.
    pub fn handle_addresses(
        &mut self,
        now: Duration,
        udp: SocketAddr,
        rpc: SocketAddr,
        effects: &mut Vec<Effect>,
    ) {
        let own = self.swim.own();
        if self.stopped.is_some() || (own.udp, own.rpc) == (udp, rpc) {
            return;
        }
        let revision = own.revision.saturating_add(1);
        self.swim.rebind(
            now,
            Host {
                revision,
                udp,
                rpc,
                ..own
            },
        );
        self.stale_topology.insert(own.node.id);
        self.stale_load.insert(own.node.id);
        self.greet_peers(now, effects);
        self.settle(now, effects);
    }

    /// Handles a link to a host that broke instead of being closed in order.
    pub fn handle_link_reset(&mut self, now: Duration, node: NodeRef, effects: &mut Vec<Effect>) {
        if self.cluster.is_some() && self.stopped.is_none() {
            self.swim.suspect(now, node);
            self.settle(now, effects);
        }
    }

    /// Writes a row of this host.
    pub fn put_row(
        &mut self,
        now: Duration,
        key: RowKey,
        value: Bytes,
        effects: &mut Vec<Effect>,
    ) -> Result<(), RowError> {
        let part = part_of(key.kind);
        if let Some(before) = self.table(part).put(key, value)? {
            self.wrote(now, part, before, effects);
        }
        Ok(())
    }

    /// Removes a row of this host.
    pub fn remove_row(&mut self, now: Duration, key: RowKey, effects: &mut Vec<Effect>) {
        let part = part_of(key.kind);
        if let Some(before) = self.table(part).remove(key) {
            self.wrote(now, part, before, effects);
        }
    }

    /// This node's current identity and addresses.
    pub fn own(&self) -> Host {
        self.swim.own()
    }

    /// The cluster's id, once it is on disk.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Counters of received, sent and refused packets.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    fn table(&mut self, part: Part) -> &mut RowTable {
        match part {
            Part::Topology => &mut self.topology,
            Part::Load => &mut self.load,
        }
    }

    fn wrote(&mut self, now: Duration, part: Part, before: u64, effects: &mut Vec<Effect>) {
        let own = self.swim.own().node.id;
        self.has_news(now, part, own, before);
        self.settle(now, effects);
    }

    fn ask_period(&self, now: Duration) -> Duration {
        if self.cluster.is_none() && now < self.started + START {
            ASK_AT_START
        } else {
            ASK
        }
    }

    /// Looks for a cluster while this node has none, and contacts hosts that are not visible.
    fn ask(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        if self.cluster.is_none() && self.persisting.is_none() {
            self.form(now, effects);
        }
        if now >= self.next_seeds {
            let is_lonely = self.cluster.is_none() || self.swim.active_count() == 0;
            self.next_seeds = now
                + if is_lonely {
                    self.ask_period(now) * 2
                } else {
                    self.jittered(self.config.announce_period)
                };
            for address in self.absent() {
                self.say_hello(now, address, effects);
            }
        }
        // foca does not report when a suspicion begins or ends, so all members are compared again.
        let own = self.swim.own().node.id;
        let suspects = self.swim.active().map(|member| member.host.node.id);
        let suspects: Vec<NodeId> = suspects.filter(|node| *node != own).collect();
        self.stale_topology.extend(suspects);
    }

    /// Addresses of seeds and failed hosts that are not visible members.
    fn absent(&mut self) -> Vec<SocketAddr> {
        let active: Vec<Host> = self.swim.active().map(|member| member.host).collect();
        self.failed.retain(|failed| {
            let is_back = active.iter().any(|host| host.node.id == failed.node.id);
            !is_back && self.departures.ended(failed.node).is_none()
        });
        let seeds = self.config.seeds.iter().copied();
        let others = seeds.filter(|seed| !self.own_seeds.contains(seed));
        let others = others.chain(self.failed.iter().map(|failed| failed.udp));
        others
            .filter(|address| active.iter().all(|host| host.udp != *address))
            .collect()
    }

    fn form(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        match self.forming.step(now) {
            Step::Wait => {}
            Step::SayWhy(waiting) => effects.push(Effect::Event(Event::Waiting(waiting))),
            Step::Form(founders) => {
                if let Some(cluster) = self.peers.draw_cluster(self.swim.own().node) {
                    self.persist(cluster, founders, effects);
                    return;
                }
            }
        }
        let sight = self.sight();
        let empty: Vec<Host> = self
            .peers
            .iter()
            .filter(|peer| peer.cluster.is_none())
            .filter(|peer| now.saturating_sub(peer.heard) < self.config.announce_period)
            .map(|peer| peer.host)
            .collect();
        for host in empty {
            self.send_bound(now, &host, sight.clone(), effects);
        }
    }

    fn sight(&mut self) -> Bytes {
        let mut payload = vec![packets::SIGHT];
        self.forming.sight().put(&mut payload);
        payload.into()
    }

    fn persist(&mut self, cluster: ClusterId, founders: Vec<NodeId>, effects: &mut Vec<Effect>) {
        self.persisting = Some(cluster);
        effects.push(Effect::Persist { cluster, founders });
    }

    /// Turns the results of the membership protocol into effects, and publishes changed snapshots.
    fn settle(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        self.evict_too_old(now, effects);
        let outcome = std::mem::take(&mut self.swim.outcome);
        if self.cluster.is_none() || self.stopped.is_some() {
            return;
        }
        for change in outcome.changes {
            self.changed(now, change, effects);
        }
        for send in outcome.sends {
            match send.via {
                Via::Udp => {
                    let mut payload = Vec::with_capacity(1 + send.packet.len());
                    payload.put_u8(packets::SWIM);
                    payload.put_slice(&send.packet);
                    self.send_bound(now, &send.to, payload.into(), effects);
                }
                Via::Link => self.send_link(send.to, &Message::Swim(send.packet), effects),
            }
        }
        self.show(effects);
    }

    fn changed(&mut self, now: Duration, change: Change, effects: &mut Vec<Effect>) {
        let own = self.swim.own().node.id;
        let node = match change {
            Change::Up(host) | Change::Down(host) | Change::Renewed { to: host, .. } => {
                host.node.id
            }
            Change::Rejoined => own,
        };
        self.stale_topology.insert(node);
        self.stale_load.insert(node);
        let event = match change {
            Change::Up(host) => {
                if self.swim.active_count() == 1 {
                    // The first visible member knows nothing of this node's rows yet.
                    self.has_news(now, Part::Topology, own, 0);
                }
                Event::HostUp(host)
            }
            Change::Down(host) => {
                let how = self.departures.ended(host.node);
                if how.is_none() {
                    self.remember_failed(host);
                }
                Event::HostDown { host, how }
            }
            Change::Renewed { from, to } => Event::HostRenewed { from, to },
            Change::Rejoined => Event::Rejoined,
        };
        effects.push(Effect::Event(event));
    }

    fn remember_failed(&mut self, host: Host) {
        self.failed.retain(|failed| failed.node.id != host.node.id);
        self.failed.push_front(host);
        self.failed.truncate(FAILED_MAX);
    }

    /// The period, randomly up to a fifth shorter or longer, so that nodes do not synchronize.
    fn jittered(&mut self, period: Duration) -> Duration {
        period.mul_f64(self.rng.random_range(0.8..1.2))
    }
}

fn part_of(kind: RowKind) -> Part {
    match kind {
        RowKind::Topology => Part::Topology,
        RowKind::Load => Part::Load,
    }
}

#[cfg(test)]
mod tests;
