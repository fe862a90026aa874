//! A process on a node: the services' own code, and what connects it with the simulation.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bifrust_dist::Dist;
use bifrust_inbox::Inbox;
use bifrust_inbox::sim::Service;
use bifrust_kv::testing::host::Host;
use bifrust_kv::{Clock, Clocks, OpenError};
use bifrust_model::{Hlc, Incarnation, NodeId, NodeRef, Tenant};
use bifrust_mqtt::sim::{Keeper, LiveFilters};
use bifrust_plugin_api::NoMeters;
use bifrust_registry::Registry;
use bifrust_session_dict::{Claims, Dict};
use bifrust_sim_kv::Running;
use bifrust_storage::Store;

use crate::brokers::Outbox;
use crate::connection::Connection;
use crate::links::Message;
use crate::live::Channels;
use crate::neighbours::Neighbours;
use crate::requests::Requests;

mod ends;

use ends::{Ends, Stored};

/// Wall time at the beginning, in milliseconds since 1970.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// Maximum difference of a clock from true time at the beginning, in milliseconds.
const SKEW_MS: u64 = 400;

/// Everything that a process has in memory.
pub(crate) struct Program {
    pub(crate) running: Running,
    pub(crate) node: NodeRef,
    pub(crate) host: Host,
    pub(crate) clock: Clock,
    pub(crate) registry: Registry,
    pub(crate) dist: Dist,
    pub(crate) service: Service,
    pub(crate) keeper: Keeper,
    pub(crate) outbox: Outbox,
    pub(crate) requests: Requests,
    pub(crate) neighbours: Arc<Mutex<Neighbours>>,
    pub(crate) connections: BTreeMap<u32, Connection>,
    /// The subscriptions of transient sessions.
    pub(crate) filters: LiveFilters,
    pub(crate) channels: Channels,
    pub(crate) dict: Dict,
    ends: Arc<Ends>,
    stored: Arc<Stored>,
}

impl Program {
    pub(crate) fn open(
        running: Running,
        seed: u64,
        (time, zero): (Arc<AtomicU64>, Instant),
        store: Store,
        tenant: Arc<Tenant>,
    ) -> Result<Self, OpenError> {
        let node = node_ref(running);
        let mut rng = fastrand::Rng::with_seed(seed ^ running.node as u64);
        let clocks = NodeClocks {
            time: time.clone(),
            skew_ms: rng.u64(0..2 * SKEW_MS),
            per_mille: rng.u64(995..=1_005),
        };
        let clock = Clock::over(clocks);
        let now = time.clone();
        let host = Host::new(node.id, clock.clone(), store, move || {
            zero + Duration::from_nanos(now.load(Ordering::Relaxed))
        });
        let ranges = host.node();
        let damaged = |error: &dyn std::fmt::Display| OpenError::Damaged(error.to_string());
        let registry = bifrust_registry::sim::open(&ranges).map_err(|error| damaged(&error))?;
        let dist = Dist::open(&ranges, node, &NoMeters).map_err(|error| damaged(&error))?;
        let service = Service::open(&ranges, dist.clone(), tenant);
        let service = service.map_err(|error| damaged(&error))?;
        let retain = bifrust_retain::sim::open(&ranges).map_err(|error| damaged(&error))?;
        let keeper = Keeper {
            dist: dist.clone(),
            retain,
            clock: clock.clone(),
        };
        let neighbours = Arc::new(Mutex::new(Neighbours::new(node, time)));
        let outbox = Outbox::default();
        let (dict, claims) = (Dict::new(), Claims::default());
        let ends = Arc::new(Ends {
            running,
            zero,
            outbox: outbox.clone(),
            neighbours: neighbours.clone(),
            claims: claims.clone(),
        });
        let stored = Arc::new(Stored(Mutex::new(Some(service.inbox.clone()))));
        dist.share(ends.clone());
        dist.bind(ends.clone(), stored.clone());
        service.inbox.share(node, ends.clone());
        service.inbox.bind(ends.clone(), ends.clone());
        let answering = dict.clone();
        let answers = move |_, from, question, done| answering.answer(from, question, done);
        service.inbox.answer_questions(Arc::new(answers));
        let surroundings = Arc::downgrade(&ends);
        claims.connect(surroundings);
        dict.share(Arc::new(claims));
        dict.bind(ends.clone());
        service.inbox.start();
        Ok(Self {
            running,
            node,
            host,
            clock,
            registry,
            dist,
            service,
            keeper,
            outbox,
            requests: Requests::new(seed, running),
            neighbours,
            connections: BTreeMap::new(),
            filters: LiveFilters::default(),
            channels: Channels::default(),
            dict,
            ends,
            stored,
        })
    }

    pub(crate) fn inbox(&self) -> &Inbox {
        &self.service.inbox
    }

    /// The connection that is ended next while the node is drained.
    pub(crate) fn next_to_move(&self) -> Option<u32> {
        let mut connections = self.connections.iter();
        connections.find_map(|(number, connection)| connection.is_open().then_some(*number))
    }

    /// The other nodes that this one can reach.
    pub(crate) fn others(&self) -> Vec<NodeRef> {
        let neighbours = self.neighbours.lock();
        neighbours.unwrap_or_else(PoisonError::into_inner).up()
    }

    /// Whether the sessions of a node have not ended, as far as this one knows.
    pub(crate) fn is_live(&self, node: NodeRef) -> bool {
        let neighbours = self.neighbours.lock();
        neighbours
            .unwrap_or_else(PoisonError::into_inner)
            .is_live(node)
    }

    /// Makes all further stamps later than one of another node.
    pub(crate) fn observe(&self, stamp: Hlc) {
        // Clocks differ by less than what is allowed.
        let _ = self.clock.observe(stamp);
    }

    /// Handles a message from another node, or from this one.
    pub(crate) fn handle(&self, from: NodeRef, message: Message) {
        match message {
            Message::Routes(bytes) => self.dist.handle_message(from, bytes),
            Message::Members(bytes) => self.dist.handle_attendances(from, bytes),
            Message::MembersWanted => {
                let ends = &self.ends;
                (self.dist).tell_attendances(|members| ends.tell(from, Message::Members(members)));
            }
            Message::Pushes(bytes) => self.inbox().handle_pushes(bytes),
            Message::Missed => self.inbox().change_leader(),
            Message::Leads => {
                self.dict.forget_waiting();
                let claims = &self.ends.claims;
                claims.send_owned(|owned| self.ends.tell(from, Message::Owned(owned)));
                self.inbox().change_leader();
            }
            Message::Owned(bytes) => self.dict.restore_owned(bytes),
            Message::Check(bytes) => {
                let decoded = self.ends.claims.handle_check(bytes);
                decoded.expect("another node has encoded it");
            }
            Message::Kick(bytes) => {
                let decoded = self.ends.claims.handle_kick(bytes);
                decoded.expect("another node has encoded it");
            }
        }
    }

    /// This node decides about sessions from now on.
    fn lead_sessions(&self) {
        self.dict.forget_owners();
        (self.ends.claims).send_owned(|owned| self.dict.restore_owned(owned));
        self.inbox().change_leader();
        self.ends.tell_all(&Message::Leads);
    }

    /// Nodes have come or gone.
    pub(crate) fn handle_topology(&self) {
        let neighbours = self.neighbours.lock();
        let up = neighbours.unwrap_or_else(PoisonError::into_inner).up();
        let is_lost = |node: &NodeRef| *node != self.node && !up.contains(node);
        self.dict.release_lost(|owner| is_lost(&owner.node));
        self.dist.forget_members(is_lost);
        self.inbox().look_for_lost();
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Services refer to each other.
        let stored = self.stored.0.lock();
        let inbox = stored.unwrap_or_else(PoisonError::into_inner).take();
        drop(inbox);
        self.host.close();
    }
}

/// The node and the incarnation of a process.
pub(crate) fn node_ref(running: Running) -> NodeRef {
    NodeRef {
        id: NodeId(running.node as u128 + 100),
        incarnation: Incarnation(running.start),
    }
}

/// The number of a node.
pub(crate) fn place(node: NodeRef) -> usize {
    (node.id.0 - node_ref(Running { node: 0, start: 0 }).id.0) as usize
}

/// The clocks of a node. They are ahead or behind, and run at another rate.
struct NodeClocks {
    time: Arc<AtomicU64>,
    skew_ms: u64,
    per_mille: u64,
}

impl Clocks for NodeClocks {
    fn wall_ms(&self) -> u64 {
        EPOCH_MS + self.boot_ms()
    }

    fn boot_ms(&self) -> u64 {
        let true_ms = self.time.load(Ordering::Relaxed) / 1_000_000;
        self.skew_ms + true_ms * self.per_mille / 1_000
    }

    fn is_synchronised(&self) -> bool {
        true
    }
}
