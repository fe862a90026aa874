//! Connects the services of this node with those of the other nodes of its cluster.
//!
//! ```text
//! shards --live publishes--> channel --> mailboxes of the other node
//! dist ----changed routes--> channel --> dist
//! inbox ---queued messages-> channel --> inbox --> connection
//! session-dict --claims----> the node that leads the session's range --kicks--> channel --> connection
//! ```

mod accepted_loss;
mod catch_up;
mod checks;
mod clock_rounds;
mod data;
mod debts;
mod drain;
mod figures;
mod known_stores;
mod leaders;
mod messages;
mod newcomer;
mod others;
mod reach;
mod recovery;
mod replaced;
mod stamps;
mod wakes;

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bifrust_api::Health;
use bifrust_channel::debts::Debts;
use bifrust_channel::{ChannelTerms, Channels, Lane, Parcel, Setup, Waiter};
use bifrust_cluster::{Cluster, Departure, MemberState};
use bifrust_dist::Dist;
use bifrust_inbox::Inbox;
use bifrust_kv::Clock;
use bifrust_kv::balance::Rules;
use bifrust_kv::fitness::{Absent, Observed};
use bifrust_model::{NodeId, NodeRef};
use bifrust_mqtt::Mailboxes;
use bifrust_plugin_api::{Events, Meters};
use bifrust_registry::Registry;
use bifrust_rpc::Rpc;
use bifrust_session_dict::{Claims, ConnectionRef, Dict};
use bifrust_threads::supervised;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use crate::cluster::{Ended, WhenEnded};

pub(crate) use accepted_loss::{announce_loss, is_loss_announced, withdraw_loss};
pub(crate) use checks::Checks;
pub(crate) use data::{Data, NO_DATA, SERVICES, StartWait, wait_for_cluster, wait_for_ranges};
pub(crate) use drain::{Drainer, Offer};
pub(crate) use leaders::{Led, watch_leaders};
use messages::MEMBERS_WANTED;
pub(crate) use newcomer::{FetchingMark, Newcomer};
use reach::Reach;
pub(crate) use recovery::{Recovering, replace_copies_of, take_lost_nodes};
pub(crate) use stamps::clock;

use crate::test_variables::TEST_VARIABLES;
use crate::timing::Timing;

type Then<T> = Box<dyn FnOnce(T) + Send>;

/// The rules for ranges. Tests want small ranges, and wait less for lost nodes.
pub(crate) fn rules() -> Rules {
    let (default, test) = (Rules::default(), &*TEST_VARIABLES);
    Rules {
        split_bytes: test.split_bytes.unwrap_or(default.split_bytes),
        split_commands: test.split_commands.unwrap_or(default.split_commands),
        replace_after: test.replace_after.unwrap_or(default.replace_after),
        ..default
    }
}

/// Memory for messages to other nodes, in bytes.
const CHANNELS_BYTES: usize = 64 << 20;

/// Time between two looks for nodes whose time of grace has ended.
const LOOK_FOR_GONE_EVERY: Duration = Duration::from_secs(1);

/// Time between two looks at which leases have to be renewed.
const TICK: Duration = Duration::from_millis(100);

/// This node among the others of its cluster.
pub(crate) struct Sharing {
    node: NodeRef,
    cluster: Cluster,
    channels: OnceLock<Channels>,
    services: OnceLock<Services>,
    runtime: OnceLock<Handle>,
    claims: Claims,
    clock_rounds: Mutex<clock_rounds::ClockRounds<Then<()>>>,
    last_wake: Mutex<wakes::LastWake>,
    /// The nodes that are down or excluded.
    absent: Absent<SocketAddr>,
    /// Only those that are down.
    down: Absent<SocketAddr>,
    reach: Arc<Reach>,
    observed: watch::Receiver<Observed>,
    debts: Mutex<Debts<Then<bool>>>,
    /// Nodes that missed messages for persistent sessions and are being told to read their queues.
    behind: Mutex<HashSet<NodeRef>>,
    /// Nodes that have said that they stop. No answer of theirs is worth waiting for.
    left: watch::Sender<Vec<NodeRef>>,
    servers: drain::Own,
    own: Weak<Self>,
}

/// The services that messages of other nodes are for.
pub(crate) struct Services {
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) registry: Registry,
    pub(crate) dist: Dist,
    pub(crate) inbox: Inbox,
    pub(crate) dict: Dict,
    pub(crate) clock: Clock,
    pub(crate) events: Events,
    pub(crate) diagnosis: bifrust_mqtt::Diagnosis,
    pub(crate) when_ended: Arc<WhenEnded>,
}

impl Sharing {
    pub(crate) fn new(
        node: NodeRef,
        cluster: Cluster,
        observed: watch::Receiver<Observed>,
        health: &Health,
        timing: Timing,
    ) -> Arc<Self> {
        Arc::new_cyclic(|own| Self {
            own: own.clone(),
            absent: Absent::new(Instant::now(), timing.grace),
            down: Absent::new(Instant::now(), timing.grace),
            reach: Reach::new(health.clone(), timing),
            observed,
            debts: Mutex::new(Debts::new(node)),
            behind: Mutex::default(),
            left: watch::Sender::default(),
            servers: drain::Own::default(),
            node,
            cluster,
            channels: OnceLock::new(),
            services: OnceLock::new(),
            runtime: OnceLock::new(),
            claims: Claims::default(),
            clock_rounds: Mutex::new(clock_rounds::ClockRounds::new(Instant::now())),
            last_wake: Mutex::default(),
        })
    }

    /// Whether this node may serve clients.
    pub(crate) fn reach(&self) -> Arc<Reach> {
        self.reach.clone()
    }

    /// Connects the services. To be called once, before clients are served.
    pub(crate) fn connect(
        self: &Arc<Self>,
        services: Services,
        rpc: Rpc,
        meters: Arc<dyn Meters>,
        runtime: &Handle,
    ) {
        let _entered = runtime.enter();
        let _ = self.runtime.set(runtime.clone());
        services.dist.share(self.clone());
        runtime.spawn(supervised(
            "leases",
            renew_leases(services.dist.clone(), services.when_ended.clone()),
        ));
        let (cluster, clock) = (self.cluster.clone(), services.clock.clone());
        runtime.spawn(supervised(
            "reach",
            self.reach
                .clone()
                .follow(cluster, clock.clone(), self.observed.clone()),
        ));
        let (events, when_ended) = (services.events.clone(), services.when_ended.clone());
        runtime.spawn(supervised(
            "stamps",
            stamps::watch(self.observed.clone(), clock, events, when_ended),
        ));
        services.inbox.share(self.node, self.clone());
        services
            .inbox
            .answer_claims(services.dict.clone(), &services.registry);
        let own: Weak<Self> = self.own.clone();
        self.claims.connect(own);
        services.dict.share(Arc::new(self.claims.clone()));
        let _ = self.services.set(services);
        let _ = self.channels.set(Channels::new(Setup {
            terms: ChannelTerms::default(),
            memory_max: CHANNELS_BYTES,
            rpc,
            arrivals: self.clone(),
            meters,
            runtime: runtime.clone(),
        }));
        self.handle_topology();
        self.tell_all(MEMBERS_WANTED, &[]);
        if let Some(sessions) = self.led_sessions() {
            self.lead_sessions(&sessions);
        }
        runtime.spawn(supervised("topology", follow(Arc::downgrade(self))));
        runtime.spawn(supervised("debts", debts::follow(Arc::downgrade(self))));
    }

    /// The address of a node, if the cluster can reach this incarnation of it.
    fn live_address(&self, node: NodeRef) -> Option<SocketAddr> {
        let topology = self.cluster.landscape().topology();
        let host = topology
            .host(node.id)
            .filter(|host| host.host.node == node)?;
        (!self.is_excluded(node)).then_some(host.host.rpc)
    }

    /// Whether a member counts as down, because its links do not work.
    fn is_excluded(&self, node: NodeRef) -> bool {
        self.observed.borrow().excluded.contains(&node.id)
    }

    /// The address of a node, if this incarnation of it has connections.
    fn address(&self, node: NodeRef) -> Option<SocketAddr> {
        let live = self.live_address(node);
        live.or_else(|| {
            let mut known = self.absent.known(Instant::now()).into_iter();
            known.find_map(|(other, address)| (other == node).then_some(address))
        })
    }

    /// All other nodes that have connections. Some may not answer at present.
    fn others(&self) -> Vec<(NodeRef, SocketAddr)> {
        let mut others = self.live_others();
        for (node, address) in self.absent.known(Instant::now()) {
            if others.iter().all(|(other, _)| other.id != node.id) {
                others.push((node, address));
            }
        }
        others
    }

    /// The other nodes that the cluster can reach.
    fn live_others(&self) -> Vec<(NodeRef, SocketAddr)> {
        let mut live = self.other_members();
        live.retain(|(node, _)| !self.is_excluded(*node));
        live
    }

    /// The same with those whose links do not work.
    fn other_members(&self) -> Vec<(NodeRef, SocketAddr)> {
        let topology = self.cluster.landscape().topology();
        let hosts = topology.hosts.values().map(|host| host.host);
        let others = hosts.filter(|host| host.node.id != self.node.id);
        others.map(|host| (host.node, host.rpc)).collect()
    }

    fn send(
        &self,
        lane: Lane,
        (node, address): (NodeRef, SocketAddr),
        parcels: impl IntoIterator<Item = (Parcel, Waiter)>,
    ) {
        if let Some(channels) = self.channels.get() {
            channels.to(node, address).send(lane, parcels);
        }
    }

    /// Nodes have joined or left.
    fn handle_topology(self: &Arc<Self>) {
        self.down
            .handle_present(Instant::now(), &self.other_members());
        let live = self.live_others();
        for back in self.absent.handle_present(Instant::now(), &live) {
            if let Some(channels) = self.channels.get() {
                channels.heard(back);
            }
            self.catch_up(back);
            self.ask_for_members(back);
            self.ask_for_owners(back);
        }
        self.close_channels();
        let nodes: Vec<_> = live.into_iter().map(|(node, _)| node).collect();
        if let Some(services) = self.services.get() {
            let is_lost =
                |owner: &ConnectionRef| owner.node != self.node && !nodes.contains(&owner.node);
            services.dict.release_lost(is_lost);
            (services.dist).forget_members(|node| *node != self.node && !nodes.contains(node));
            services.inbox.look_for_lost();
        }
    }

    async fn note_left(&self) {
        if let Ok((status, _)) = self.cluster.status().await {
            let members = status.members.iter();
            let left = members.filter(|one| one.state == MemberState::Departed(Departure::Left));
            self.left
                .send_replace(left.map(|one| one.host.node).collect());
        }
    }

    /// Closes the channels to nodes whose connections are lost.
    fn close_channels(&self) {
        let nodes: Vec<_> = self.others().into_iter().map(|(node, _)| node).collect();
        if let Some(channels) = self.channels.get() {
            channels.retain(&nodes);
        }
    }
}

/// Renews this node's leases, deletes old records of removed routes, and ends the node if the others have given it up.
async fn renew_leases(dist: Dist, when_ended: Arc<WhenEnded>) {
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut when_ended = Some(when_ended);
    loop {
        ticks.tick().await;
        dist.renew_leases();
        dist.forget_old_removals();
        if let Some(when_ended) = when_ended.take_if(|_| dist.is_given_up()) {
            tracing::warn!(
                "this node has to restart: the others could not reach it for too long, and have removed the \
                 subscriptions of its transient sessions"
            );
            when_ended.tell(Ended::Failed);
        }
    }
}

async fn follow(sharing: Weak<Sharing>) {
    let watches = |it: Arc<Sharing>| (it.cluster.landscape().watch_topology(), it.observed.clone());
    let Some((mut topology, mut observed)) = sharing.upgrade().map(watches) else {
        return;
    };
    let mut excluded = Default::default();
    loop {
        let mut has_changed = tokio::select! {
            changed = topology.changed() => match changed {
                Ok(()) => true,
                Err(_) => return,
            },
            Ok(()) = observed.changed() => false,
            () = tokio::time::sleep(LOOK_FOR_GONE_EVERY) => false,
        };
        let Some(sharing) = sharing.upgrade() else {
            return;
        };
        let now = observed.borrow().excluded.clone();
        has_changed |= now != excluded;
        excluded = now;
        if has_changed {
            sharing.handle_topology();
            sharing.note_left().await;
        }
        // Also after a lack of votes that is too short to close the clients: the others may have served theirs meanwhile.
        if sharing.reach.connected_ms() == 0 {
            sharing.absent.handle_cut_off(Instant::now());
        }
        if sharing.absent.has_ended(Instant::now()) {
            sharing.close_channels();
            if let Some(services) = sharing.services.get() {
                services.inbox.look_for_lost();
            }
        }
    }
}

/// Whether this node creates the ranges: the founder with the lowest id does.
pub(crate) fn creates_ranges(node: NodeId, founders: &[NodeId]) -> bool {
    founders.iter().min() == Some(&node)
}
