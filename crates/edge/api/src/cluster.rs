//! Shows and changes the cluster, for programs on this machine only.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use axum::Json;
use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::middleware;
use axum::routing::{delete, get, post};
use bifrust_cluster::{Cluster, Departure, EvictError, Host, MemberStanding, NodeId, Status};
use bifrust_kv::Hosted;
use serde::Serialize;

use crate::local::{Refused, only_from_here, only_our_user};

/// How long `GET /cluster` shows a refused link. Nodes without a cluster try again every 5 s.
const REFUSED_FOR: Duration = Duration::from_secs(30);

/// Maximum number of refused links that are shown.
const REFUSED_MAX: usize = 16;

/// Moves the clients of this node, and the data that it leads, to other nodes before it is stopped.
pub trait Drains: Send + Sync {
    /// Begins, and disconnects this many clients per second; or returns why that is impossible.
    fn begin(&self, clients_per_second: NonZeroU32) -> Result<(), String>;

    /// Accepts clients again.
    fn end(&self);

    /// Number of connected clients.
    fn clients(&self) -> usize;
}

/// Makes a node share its data from its next start on, or returns why it must not.
type ShareData = dyn Fn() -> Result<(), String> + Send + Sync;

/// The node's cluster membership. It is set once the node has started. Clones share it.
#[derive(Clone, Default)]
pub struct ClusterSlot(Arc<Inner>);

#[derive(Default)]
struct Inner {
    membership: OnceLock<Option<Cluster>>,
    refused: Mutex<Vec<RefusedLink>>,
    waiting: Mutex<Option<String>>,
    differing: Mutex<Vec<(NodeId, &'static str)>>,
    share: OnceLock<Box<ShareData>>,
    drains: OnceLock<Box<dyn Drains>>,
}

struct RefusedLink {
    address: SocketAddr,
    reason: String,
    at: Instant,
}

impl ClusterSlot {
    /// Sets the node's membership; `None` for a node without a cluster. Further calls have no
    /// effect.
    pub fn set(&self, cluster: Option<Cluster>) {
        let _ = self.0.membership.set(cluster); // as said above
    }

    /// Sets why the node serves no clients yet, although it belongs to a cluster.
    pub fn set_waiting(&self, reason: Option<String>) {
        *self.waiting() = reason;
    }

    /// Sets which nodes have other files than this one, and what differs.
    pub fn set_differing(&self, differing: Vec<(NodeId, &'static str)>) {
        *(self.0.differing.lock()).unwrap_or_else(PoisonError::into_inner) = differing;
    }

    /// What [`Self::set_differing`] has set.
    pub fn differing(&self) -> Vec<(NodeId, &'static str)> {
        (self.0.differing.lock())
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Sets what makes a node with data of its own share it. Further calls have no effect.
    pub fn set_share(&self, share: impl Fn() -> Result<(), String> + Send + Sync + 'static) {
        let _ = self.0.share.set(Box::new(share)); // as said above
    }

    /// Sets what moves clients to other nodes. Further calls have no effect.
    pub fn set_drains(&self, drains: impl Drains + 'static) {
        let _ = self.0.drains.set(Box::new(drains)); // as said above
    }

    fn drains(&self) -> Result<&dyn Drains, Refused> {
        self.cluster()?;
        let drains = self.0.drains.get().map(|drains| &**drains);
        drains.ok_or(Refused::new(
            StatusCode::CONFLICT,
            "this node has not started yet, or shares its data with no other",
        ))
    }

    fn waiting(&self) -> MutexGuard<'_, Option<String>> {
        (self.0.waiting.lock()).unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a link with another node was refused.
    pub fn handle_refused_link(&self, address: SocketAddr, reason: String) {
        let mut refused = self.recently_refused();
        // The port of a node that has connected to this one changes with each attempt.
        refused.retain(|link| link.address.ip() != address.ip() || link.reason != reason);
        if refused.len() == REFUSED_MAX {
            refused.remove(0);
        }
        refused.push(RefusedLink {
            address,
            reason,
            at: Instant::now(),
        });
    }

    fn recently_refused(&self) -> MutexGuard<'_, Vec<RefusedLink>> {
        let mut refused = self
            .0
            .refused
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        refused.retain(|link| link.at.elapsed() < REFUSED_FOR);
        refused
    }

    fn cluster(&self) -> Result<Cluster, Refused> {
        match self.0.membership.get() {
            None => Err(Refused::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "the node is starting",
            )),
            Some(None) => Err(Refused::new(
                StatusCode::NOT_FOUND,
                "this node is in no cluster: its config has no cluster.bind",
            )),
            Some(Some(cluster)) => Ok(cluster.clone()),
        }
    }
}

pub(crate) fn routes(slot: ClusterSlot) -> Router {
    Router::new()
        .route("/cluster/drain/{clients_per_second}", post(drain))
        .route("/cluster/resume", post(resume))
        .route("/cluster/leave", post(leave))
        .route("/cluster/share", post(share))
        .route("/cluster/nodes/{node}", delete(evict))
        .route_layer(middleware::from_fn(only_our_user))
        .route("/cluster", get(status))
        .layer(middleware::from_fn(only_from_here))
        .with_state(slot)
}

const GONE: Refused = Refused::new(
    StatusCode::GONE,
    "this node takes no part in its cluster any more, and stops",
);

/// The response to `GET /cluster`.
#[derive(Debug, Serialize)]
struct Shown {
    /// The cluster's id, 32 hex digits; null before the cluster exists.
    cluster: Option<String>,
    /// Why the cluster does not exist yet, or why the node serves no clients yet.
    waiting: Option<String>,
    /// The id of the responding node.
    node: String,
    /// Number of nodes that can fail at present, whichever they are, without making data unavailable.
    may_fail: usize,
    /// The cluster version: the lowest protocol version of the members that share data; null if none does.
    version: Option<u16>,
    /// Number of clients of the responding node; null while it starts.
    clients: Option<usize>,
    /// All known nodes by id.
    nodes: Vec<ShownNode>,
    /// Links that this node or another one has refused in the last 30 s.
    refused: Vec<ShownRefusal>,
}

#[derive(Debug, Serialize)]
struct ShownRefusal {
    address: SocketAddr,
    reason: String,
}

#[derive(Debug, Serialize)]
struct ShownNode {
    id: String,
    /// The number of the node's start.
    incarnation: u64,
    address: SocketAddr,
    /// `alive`, `suspect`, `down`, `left` or `evicted`.
    state: &'static str,
    /// Whether the node shares its data with others; false if it has data of its own.
    shares_data: bool,
    /// Whether it may store parts of the shared data; false if it only serves clients.
    stores_data: bool,
    /// Parts of the shared data (ranges) that the node stores.
    ranges: u32,
    /// Ranges whose changes the node orders.
    leads: u32,
    /// Whether the node moves its clients and the ranges that it leads to others.
    draining: bool,
    /// What differs from the responding node: `users`, `settings`.
    differs: Vec<&'static str>,
}

impl Shown {
    fn new(
        status: &Status,
        waiting: Option<String>,
        differing: &[(NodeId, &'static str)],
        refused: Vec<ShownRefusal>,
        hosted: &Hosted,
    ) -> Self {
        let differs = |node| {
            let of_node = differing.iter().filter(move |(id, _)| *id == node);
            of_node.map(|(_, what)| *what).collect()
        };
        let shares = |node| hosted.by.get(&node).copied().unwrap_or_default();
        let node = |host: &Host, state| ShownNode {
            id: host.node.id.to_string(),
            incarnation: host.node.incarnation.0,
            address: host.udp,
            state,
            shares_data: host.shares_data(),
            stores_data: !shares(host.node.id).has_no_store,
            ranges: shares(host.node.id).replicas,
            leads: shares(host.node.id).leads,
            draining: shares(host.node.id).is_draining,
            differs: differs(host.node.id),
        };
        let members = status.members.iter();
        let members = members.map(|member| node(&member.host, name(member.standing)));
        let mut nodes: Vec<_> = members.chain([node(&status.own, "alive")]).collect();
        nodes.sort_by(|a, b| a.id.cmp(&b.id));
        Self {
            cluster: status.cluster.map(|cluster| cluster.to_string()),
            waiting: (status.waiting.as_ref().map(ToString::to_string)).or(waiting),
            node: status.own.node.id.to_string(),
            may_fail: hosted.may_fail,
            version: status.version(),
            clients: None,
            nodes,
            refused,
        }
    }
}

fn name(standing: MemberStanding) -> &'static str {
    match standing {
        MemberStanding::Alive => "alive",
        MemberStanding::Suspect => "suspect",
        MemberStanding::Down => "down",
        MemberStanding::Departed(Departure::Left) => "left",
        MemberStanding::Departed(Departure::Evicted) => "evicted",
    }
}

async fn status(State(slot): State<ClusterSlot>) -> Result<Json<Shown>, Refused> {
    let cluster = slot.cluster()?;
    let (status, _) = cluster.status().await.map_err(|_| GONE)?;
    let hosted = Hosted::of(&cluster.landscape().load());
    let waiting = slot.waiting().clone();
    let refused = slot.recently_refused();
    let refused = refused.iter().map(|link| ShownRefusal {
        address: link.address,
        reason: link.reason.clone(),
    });
    let differing = slot.differing();
    let shown = Shown::new(&status, waiting, &differing, refused.collect(), &hosted);
    let clients = slot.0.drains.get().map(|drains| drains.clients());
    Ok(Json(Shown { clients, ..shown }))
}

async fn drain(
    State(slot): State<ClusterSlot>,
    Path(clients_per_second): Path<NonZeroU32>,
) -> Result<StatusCode, Refused> {
    let begun = slot.drains()?.begin(clients_per_second);
    begun.map_err(|why| Refused(StatusCode::CONFLICT, why.into()))?;
    Ok(StatusCode::NO_CONTENT)
}

async fn resume(State(slot): State<ClusterSlot>) -> Result<StatusCode, Refused> {
    slot.drains()?.end();
    Ok(StatusCode::NO_CONTENT)
}

async fn share(State(slot): State<ClusterSlot>) -> Result<StatusCode, Refused> {
    slot.cluster()?;
    let share = slot.0.share.get().ok_or(Refused::new(
        StatusCode::CONFLICT,
        "this node shares its data already",
    ))?;
    share().map_err(|why| Refused(StatusCode::CONFLICT, why.into()))?;
    Ok(StatusCode::NO_CONTENT)
}

async fn leave(State(slot): State<ClusterSlot>) -> Result<StatusCode, Refused> {
    slot.cluster()?.leave().await.map_err(|_| GONE)?;
    Ok(StatusCode::NO_CONTENT)
}

async fn evict(
    State(slot): State<ClusterSlot>,
    Path(node): Path<String>,
) -> Result<StatusCode, Refused> {
    let cluster = slot.cluster()?;
    let is_id = node.len() == 32 && node.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id = u128::from_str_radix(&node, 16).ok().filter(|_| is_id);
    let id = id.ok_or(Refused::new(
        StatusCode::BAD_REQUEST,
        "a node's id has 32 hex digits; GET /cluster lists them",
    ))?;
    match cluster.evict(NodeId(id)).await.map_err(|_| GONE)? {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(EvictError::Unknown) => {
            Err(Refused::new(StatusCode::NOT_FOUND, "no such node is known"))
        }
        Err(EvictError::Own) => Err(Refused::new(
            StatusCode::CONFLICT,
            "a node cannot evict itself; use `bifrust cluster leave`",
        )),
    }
}

#[cfg(test)]
mod tests {
    use bifrust_cluster::{ClusterId, Incarnation, MemberStatus, NodeRef, PROTOCOL_VERSION};
    use bifrust_kv::Shares;

    use super::*;

    fn host(id: u128) -> Host {
        Host {
            node: NodeRef {
                id: NodeId(id),
                incarnation: Incarnation(4),
            },
            revision: 0,
            udp: ([127, 0, 0, 1], 5).into(),
            rpc: ([127, 0, 0, 1], 5).into(),
            protocol: PROTOCOL_VERSION,
        }
    }

    #[test]
    fn a_refused_link_is_kept_once_and_only_a_few_are_kept() {
        let slot = ClusterSlot::default();
        let refuse = |host: u8, port: u16| {
            let address = ([10, 0, 0, host], port).into();
            slot.handle_refused_link(address, "the cluster keys differ".to_owned());
        };
        refuse(1, 1);
        refuse(1, 2);
        let ports = |slot: &ClusterSlot| -> Vec<u16> {
            let refused = slot.recently_refused();
            refused.iter().map(|link| link.address.port()).collect()
        };
        assert_eq!(ports(&slot), [2]);
        (2..40).for_each(|host| refuse(host, host.into()));
        assert_eq!(ports(&slot), Vec::from_iter(24..40));
    }

    #[test]
    fn every_node_is_shown_with_its_state() {
        let standings = [
            MemberStanding::Suspect,
            MemberStanding::Departed(Departure::Evicted),
        ];
        let members = [1, 3].into_iter().zip(standings);
        let status = Status {
            own: host(2),
            cluster: ClusterId::new(7),
            waiting: None,
            members: members
                .map(|(id, standing)| MemberStatus {
                    host: host(id),
                    standing,
                })
                .collect(),
        };
        let differing = [(NodeId(3), "users")];
        let waiting = Some("for voters".to_owned());
        let mut hosted = Hosted::default();
        let shares = Shares {
            replicas: 4,
            leads: 1,
            is_draining: true,
            has_no_store: false,
        };
        hosted.by.insert(NodeId(1), shares);
        let shown = Shown::new(&status, waiting, &differing, Vec::new(), &hosted);
        let ranges: Vec<_> = (shown.nodes.iter())
            .map(|node| (node.ranges, node.leads))
            .collect();
        assert_eq!(ranges, [(4, 1), (0, 0), (0, 0)]);
        let draining = shown.nodes.iter().map(|node| node.draining);
        assert!(draining.eq([true, false, false]));
        assert_eq!(shown.nodes[2].differs, ["users"]);
        assert_eq!(shown.waiting.as_deref(), Some("for voters"));
        let states: Vec<_> = shown.nodes.iter().map(|node| node.state).collect();
        assert_eq!(states, ["suspect", "alive", "evicted"]);
        assert_eq!(shown.node, shown.nodes[1].id);
        assert_eq!(shown.cluster.unwrap(), format!("{:032x}", 7));
        assert_eq!(shown.version, None);
    }

    #[test]
    fn the_cluster_version_is_that_of_the_oldest_node_that_may_come_back() {
        let with = |id, protocol| Host {
            protocol,
            ..host(id)
        };
        let members = [
            (with(1, PROTOCOL_VERSION), MemberStanding::Alive),
            (with(2, 2), MemberStanding::Departed(Departure::Evicted)),
            (with(3, 3), MemberStanding::Down),
        ];
        let status = Status {
            own: with(4, 4),
            cluster: ClusterId::new(7),
            waiting: None,
            members: (members.map(|(host, standing)| MemberStatus { host, standing })).into(),
        };
        let shown = Shown::new(&status, None, &[], Vec::new(), &Hosted::default());
        assert_eq!(shown.version, Some(3));
    }
}
