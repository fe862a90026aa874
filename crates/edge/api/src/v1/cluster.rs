//! Shows and changes the cluster.

use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use bifrust_cluster::{Departure, EvictError, Host, MemberState, NodeId, Status};
use bifrust_kv::Hosted;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use crate::cluster::ClusterSlot;
use crate::extract::{Json, Path, Query};
use crate::handler::Routes;
use crate::problem::{LEFT_CLUSTER, Problem};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_cluster))
        .routes(routes!(drain_node))
        .routes(routes!(resume_node))
        .routes(routes!(share_data))
        .routes(routes!(leave_cluster))
        .routes(routes!(evict_node))
}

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
        let members = members.map(|member| node(&member.host, name(member.state)));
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

fn name(state: MemberState) -> &'static str {
    match state {
        MemberState::Alive => "alive",
        MemberState::Suspect => "suspect",
        MemberState::Down => "down",
        MemberState::Departed(Departure::Left) => "left",
        MemberState::Departed(Departure::Evicted) => "evicted",
    }
}

/// Show the cluster as this node sees it
///
/// Answers 404 if the node has no cluster.
#[utoipa::path(get, path = "/v1/cluster", tag = "cluster", security(("key" = ["viewer"])),
    responses((status = 200, description = "The cluster", body = Shown)))]
pub(crate) async fn get_cluster(State(slot): State<ClusterSlot>) -> Result<Json<Shown>, Problem> {
    let cluster = slot.cluster()?;
    let (status, _) = cluster.status().await.map_err(|_| LEFT_CLUSTER)?;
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
    let leave = async { cluster.leave().await.map_err(|_| LEFT_CLUSTER) };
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
    let (status, _) = cluster.status().await.map_err(|_| LEFT_CLUSTER)?;
    if status.own.node.id == NodeId(id) {
        return Err(refusal(EvictError::Own));
    }
    let evict =
        async { (cluster.evict(NodeId(id)).await.map_err(|_| LEFT_CLUSTER)?).map_err(refusal) };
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
    fn every_node_is_shown_with_its_state() {
        let states = [
            MemberState::Suspect,
            MemberState::Departed(Departure::Evicted),
        ];
        let members = [1, 3].into_iter().zip(states);
        let status = Status {
            own: host(2),
            cluster: ClusterId::new(7),
            stored_version: None,
            waiting: None,
            members: members
                .map(|(id, state)| MemberStatus {
                    host: host(id),
                    state,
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
            (with(1, PROTOCOL_VERSION), MemberState::Alive),
            (with(2, 2), MemberState::Departed(Departure::Evicted)),
            (with(3, 3), MemberState::Down),
        ];
        let status = Status {
            own: with(4, 4),
            cluster: ClusterId::new(7),
            stored_version: None,
            waiting: None,
            members: (members.map(|(host, state)| MemberStatus { host, state })).into(),
        };
        let shown = Shown::new(&status, None, &[], Vec::new(), &Hosted::default());
        assert_eq!(shown.version, Some(3));
    }
}
