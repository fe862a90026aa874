//! Shows and changes the cluster.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::http::StatusCode;
use bifrust_cluster::{Cluster, Departure, EvictError, Host, MemberStanding, NodeId, Status};
use bifrust_kv::Hosted;
use bifrust_registry::{MAINTENANCE_PROTOCOL, Registry};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use crate::extract::{Json, Path, Query};
use crate::maintenance::{Gatekeeper, OR_FORCE};
use crate::nodes::Nodes;
use crate::problem::Problem;
use crate::v1::Routes;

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
    replicas_differ: AtomicBool,
    share: OnceLock<Box<ShareData>>,
    drains: OnceLock<Box<dyn Drains>>,
    /// Weak, because it holds the links, which hold this slot.
    gatekeeper: OnceLock<Weak<Gatekeeper>>,
}

pub(crate) struct RefusedLink {
    pub(crate) address: SocketAddr,
    pub(crate) reason: String,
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

    /// Sets whether a check has found a range whose replicas have different rows.
    pub fn set_replicas_differ(&self, differ: bool) {
        self.0.replicas_differ.store(differ, Ordering::Relaxed);
    }

    /// Sets what makes a node with data of its own share it. Further calls have no effect.
    pub fn set_share(&self, share: impl Fn() -> Result<(), String> + Send + Sync + 'static) {
        let _ = self.0.share.set(Box::new(share)); // as said above
    }

    /// Sets what moves clients to other nodes. Further calls have no effect.
    pub fn set_drains(&self, drains: impl Drains + 'static) {
        let _ = self.0.drains.set(Box::new(drains)); // as said above
    }

    pub(crate) fn drains(&self) -> Result<&dyn Drains, Problem> {
        self.cluster()?;
        let drains = self.0.drains.get().map(|drains| &**drains);
        drains.ok_or(Problem::fixed(
            StatusCode::CONFLICT,
            "this node has not started yet, or shares its data with no other",
        ))
    }

    /// Checks drains, leaves and evictions, until the returned task is dropped.
    pub fn start_gatekeeper(
        &self,
        cluster: Cluster,
        nodes: Nodes,
        registry: Registry,
    ) -> impl Future<Output = ()> + use<> {
        let gatekeeper = Arc::new(Gatekeeper::new(cluster, nodes, registry));
        let _ = self.0.gatekeeper.set(Arc::downgrade(&gatekeeper)); // There is one call.
        gatekeeper.run()
    }

    /// Number of connected clients; `None` while the node starts.
    pub(crate) fn clients(&self) -> Option<usize> {
        self.0.drains.get().map(|drains| drains.clients())
    }

    pub(crate) fn replicas_differ(&self) -> bool {
        self.0.replicas_differ.load(Ordering::Relaxed)
    }

    /// Makes the node share its data from its next start on.
    pub(crate) fn share(&self) -> Result<(), Problem> {
        self.cluster()?;
        let share = self.0.share.get().ok_or(Problem::fixed(
            StatusCode::CONFLICT,
            "this node shares its data already",
        ))?;
        share().map_err(|why| Problem::new(StatusCode::CONFLICT, why))
    }

    /// `None` until the node has opened shared ranges.
    pub(crate) fn gatekeeper(&self) -> Result<Option<Arc<Gatekeeper>>, Problem> {
        let gatekeeper = self.0.gatekeeper.get();
        gatekeeper.map(|it| it.upgrade().ok_or(GONE)).transpose()
    }

    /// Runs `stop` unless a range needs `node`, which is this one if it is `None`.
    pub(crate) async fn let_stop(
        &self,
        node: Option<NodeId>,
        is_forced: bool,
        stop: impl Future<Output = Result<(), Problem>>,
    ) -> Result<StatusCode, Problem> {
        let (status, _) = self.cluster()?.status().await.map_err(|_| GONE)?;
        let node = node.unwrap_or(status.own.node.id);
        let may_vote = status.members.iter().any(|member| {
            let is_alive = member.standing == MemberStanding::Alive;
            member.host.node.id == node && member.host.shares_data() && is_alive
        });
        match self.gatekeeper()? {
            Some(gatekeeper) => gatekeeper.let_stop(node, is_forced, stop).await?,
            None if may_vote && !is_forced && status.version() >= Some(MAINTENANCE_PROTOCOL) => {
                return Err(Problem::conflict(format!(
                    "this node is starting or has data of its own, so it cannot tell whether the cluster needs node \
                     {node}; ask another node, {OR_FORCE}"
                )));
            }
            None => stop.await?,
        }
        Ok(StatusCode::NO_CONTENT)
    }

    pub(crate) fn waiting(&self) -> MutexGuard<'_, Option<String>> {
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

    pub(crate) fn recently_refused(&self) -> MutexGuard<'_, Vec<RefusedLink>> {
        let mut refused = self
            .0
            .refused
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        refused.retain(|link| link.at.elapsed() < REFUSED_FOR);
        refused
    }

    pub(crate) fn cluster(&self) -> Result<Cluster, Problem> {
        match self.0.membership.get() {
            None => Err(Problem::fixed(
                StatusCode::SERVICE_UNAVAILABLE,
                "the node is starting",
            )),
            Some(None) => Err(Problem::fixed(
                StatusCode::NOT_FOUND,
                "this node is in no cluster: its config has no cluster.bind",
            )),
            Some(Some(cluster)) => Ok(cluster.clone()),
        }
    }
}

pub(crate) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_cluster))
        .routes(routes!(drain_node))
        .routes(routes!(resume_node))
        .routes(routes!(share_data))
        .routes(routes!(leave_cluster))
        .routes(routes!(evict_node))
}

pub(crate) const GONE: Problem = Problem::fixed(
    StatusCode::GONE,
    "this node takes no part in its cluster any more, and stops",
);

/// A cluster, as one of its nodes sees it.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Cluster)]
pub(crate) struct Shown {
    /// The cluster's id, 32 hex digits; null before the cluster exists.
    cluster: Option<String>,
    /// Why the cluster does not exist yet, or why the node serves no clients yet.
    waiting: Option<String>,
    /// The id of the responding node.
    node: String,
    /// Number of nodes that can fail at present, whichever they are, without making data unavailable.
    may_fail: usize,
    /// Whether any one zone can fail at present without making data unavailable; null if no node has a zone.
    zone_may_fail: Option<bool>,
    /// Number of copies that the data should have, if there are as many nodes; null until the node shares data.
    copies: Option<u32>,
    /// Number of copies of the range with the fewest, including those on nodes that are down.
    fewest_copies: usize,
    /// The cluster version: the protocol version that all members which share data read; null if none does. It never decreases.
    version: Option<u16>,
    /// Number of clients of the responding node; null while it starts.
    clients: Option<usize>,
    /// Whether the replicas of a range have different rows; `GET /v1/cluster/check` shows them.
    replicas_differ: bool,
    /// All known nodes by id.
    nodes: Vec<ShownNode>,
    /// Links that this node or another one has refused in the last 30 s.
    refused: Vec<ShownRefusal>,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = RefusedLink)]
struct ShownRefusal {
    #[schema(value_type = String)]
    address: SocketAddr,
    reason: String,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Node)]
struct ShownNode {
    id: String,
    /// The number of the node's start.
    incarnation: u64,
    #[schema(value_type = String)]
    address: SocketAddr,
    /// `alive`, `suspect`, `down`, `left` or `evicted`.
    state: &'static str,
    /// Its `cluster.zone`; null without one, and while the node is down.
    zone: Option<String>,
    /// Why the node is unfit: `slow_disk`, `full_disk`, `broken_links` or `wrong_time`; null if it is fit.
    unfit: Option<&'static str>,
    /// What its system clock is ahead of those of the other nodes, in seconds; negative if it is behind, 0 up to 2 s.
    clock_ahead_seconds: i64,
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
        let fitness = |host: &Host| {
            hosted
                .fitness
                .get(&host.node.id)
                .copied()
                .unwrap_or_default()
        };
        let node = |host: &Host, state| ShownNode {
            id: host.node.id.to_string(),
            incarnation: host.node.incarnation.0,
            address: host.udp,
            state,
            unfit: fitness(host).symptom.map(|symptom| symptom.name()),
            clock_ahead_seconds: fitness(host).clock_ahead_seconds,
            zone: hosted.zones.get(&host.node.id).cloned(),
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
            zone_may_fail: hosted.zone_may_fail,
            copies: hosted.voters_wanted.get(&status.own.node.id).copied(),
            fewest_copies: hosted.voters,
            version: status.version(),
            clients: None,
            replicas_differ: false,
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

/// Show the cluster as this node sees it
///
/// Answers 404 if the node has no cluster.
#[utoipa::path(get, path = "/v1/cluster", tag = "cluster", security(("key" = ["viewer"])),
    responses((status = 200, description = "The cluster", body = Shown)))]
pub(crate) async fn get_cluster(State(slot): State<ClusterSlot>) -> Result<Json<Shown>, Problem> {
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
    let clients = slot.clients();
    let replicas_differ = slot.replicas_differ();
    Ok(Json(Shown {
        clients,
        replicas_differ,
        ..shown
    }))
}

#[derive(Clone, Copy, Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Forced {
    /// Act even if a range would lose its majority.
    force: Option<bool>,
}

impl Forced {
    fn is_set(self) -> bool {
        self.force.unwrap_or_default()
    }
}

/// Move the clients and leaderships of this node to other nodes
///
/// The node accepts no clients until it is resumed or restarted. Answers 409 if a range would lose its majority when
/// the node stops. Repeat the request to check that again.
#[utoipa::path(post, path = "/v1/cluster/drain/{rate}", tag = "cluster", security(("key" = ["operator"])),
    params(("rate" = u32, Path, minimum = 1, description = "Clients to move per second."), Forced),
    responses((status = 204, description = "The drain has begun")))]
pub(crate) async fn drain_node(
    State(slot): State<ClusterSlot>,
    Path(clients_per_second): Path<NonZeroU32>,
    Query(forced): Query<Forced>,
) -> Result<StatusCode, Problem> {
    let drains = slot.drains()?;
    let begin = async { drains.begin(clients_per_second).map_err(Problem::conflict) };
    slot.let_stop(None, forced.is_set(), begin).await
}

/// Let this node accept clients again
#[utoipa::path(post, path = "/v1/cluster/resume", tag = "cluster", security(("key" = ["operator"])),
    responses((status = 204, description = "The node accepts clients")))]
pub(crate) async fn resume_node(State(slot): State<ClusterSlot>) -> Result<StatusCode, Problem> {
    let drains = slot.drains()?;
    match slot.gatekeeper()? {
        Some(gatekeeper) => gatekeeper.resume(|| drains.end()).await,
        None => drains.end(),
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Make this node share its own data with the cluster from its next start on
#[utoipa::path(post, path = "/v1/cluster/share", tag = "cluster", security(("key" = ["admin"])),
    responses((status = 204, description = "The node must be restarted")))]
pub(crate) async fn share_data(State(slot): State<ClusterSlot>) -> Result<StatusCode, Problem> {
    slot.share()?;
    // Gossip takes 100 ms a hop. The other nodes must know of the choice before the caller can ask one of them.
    tokio::time::sleep(Duration::from_secs(1)).await;
    Ok(StatusCode::NO_CONTENT)
}

/// Make this node leave its cluster and stop
///
/// Answers 409 if a range would lose its majority.
#[utoipa::path(post, path = "/v1/cluster/leave", tag = "cluster", security(("key" = ["admin"])), params(Forced),
    responses((status = 204, description = "The node is stopping")))]
pub(crate) async fn leave_cluster(
    State(slot): State<ClusterSlot>,
    Query(forced): Query<Forced>,
) -> Result<StatusCode, Problem> {
    let cluster = slot.cluster()?;
    let leave = async { cluster.leave().await.map_err(|_| GONE) };
    slot.let_stop(None, forced.is_set(), leave).await
}

/// Evict another node
///
/// It stops if it still runs, and the others replace its copies of the data at once. Answers 409 if it runs and a range
/// would lose its majority.
#[utoipa::path(delete, path = "/v1/cluster/nodes/{node}", tag = "cluster", security(("key" = ["admin"])),
    params(("node" = String, Path, pattern = "^[0-9a-f]{32}$", description = "The id of the node."), Forced),
    responses((status = 204, description = "The node was evicted")))]
pub(crate) async fn evict_node(
    State(slot): State<ClusterSlot>,
    Path(node): Path<String>,
    Query(forced): Query<Forced>,
) -> Result<StatusCode, Problem> {
    let cluster = slot.cluster()?;
    let is_id = node.len() == 32 && node.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id = u128::from_str_radix(&node, 16).ok().filter(|_| is_id);
    let id = id.ok_or(Problem::fixed(
        StatusCode::BAD_REQUEST,
        "a node's id has 32 hex digits; GET /cluster lists them",
    ))?;
    let refusal = |why: EvictError| match why {
        EvictError::Unknown => Problem::not_found(why.to_string()),
        EvictError::Own => Problem::conflict(why.to_string()),
    };
    let (status, _) = cluster.status().await.map_err(|_| GONE)?;
    if status.own.node.id == NodeId(id) {
        return Err(refusal(EvictError::Own));
    }
    let evict = async { (cluster.evict(NodeId(id)).await.map_err(|_| GONE)?).map_err(refusal) };
    slot.let_stop(Some(NodeId(id)), forced.is_set(), evict)
        .await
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
            stored_version: None,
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
            stored_version: None,
            waiting: None,
            members: (members.map(|(host, standing)| MemberStatus { host, standing })).into(),
        };
        let shown = Shown::new(&status, None, &[], Vec::new(), &Hosted::default());
        assert_eq!(shown.version, Some(3));
    }
}
