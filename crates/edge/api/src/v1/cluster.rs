//! Shows and changes the cluster.

use std::num::NonZeroU32;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use bifrust_cluster::{Departure, EvictError, Host, MemberState, NodeId, PROTOCOL_0_3, Status};
use bifrust_kv::Hosted;
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;

use crate::cluster::ClusterSlot;
use crate::extract::{Json, Path, Query};
use crate::handler::{Routes, routes};
use crate::node_names::{profile_of, resolve};
use crate::problem::{LEFT_CLUSTER, Problem};
use crate::replicas::SERVICES;
use crate::service_shares::ServiceShares;
use crate::types::{Cluster, Node, RefusedLink};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_cluster))
        .routes(routes!(drain_node))
        .routes(routes!(resume_node))
        .routes(routes!(share_data))
        .routes(routes!(leave_cluster))
        .routes(routes!(evict_node))
}

fn cluster_of(
    status: &Status,
    waiting: Option<String>,
    differing: &[(NodeId, &'static str)],
    refused: Vec<RefusedLink>,
    hosted: &Hosted,
    services: &ServiceShares,
) -> Cluster {
    let differs = |node| {
        let of_node = differing.iter().filter(move |(id, _)| *id == node);
        of_node.map(|(_, what)| (*what).to_owned()).collect()
    };
    let shares = |node| hosted.by.get(&node).copied().unwrap_or_default();
    let fitness = |host: &Host| {
        hosted
            .fitness
            .get(&host.node.id)
            .copied()
            .unwrap_or_default()
    };
    let node = |host: &Host, state: &str| Node {
        id: host.node.id.to_string(),
        name: profile_of(host.node.id).map(|profile| profile.name),
        roles: services.roles(host.node.id),
        services: services.on(host.node.id),
        incarnation: host.node.incarnation.0,
        address: host.udp,
        state: state.to_owned(),
        unfit: fitness(host)
            .symptom
            .map(|symptom| symptom.name().to_owned()),
        link: (hosted.faulty_links.get(&host.node.id)).map(|fault| fault.name().to_owned()),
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
    // The figures of `hosted` lack the ranges of a sub-cluster that is down as a whole.
    let is_whole = status.version() < Some(PROTOCOL_0_3)
        || SERVICES.iter().all(|name| hosted.services.contains(*name));
    Cluster {
        cluster: status.cluster.map(|cluster| cluster.to_string()),
        waiting: (status.waiting.as_ref().map(ToString::to_string)).or(waiting),
        node: status.own.node.id.to_string(),
        health: None,
        may_fail: if is_whole { hosted.may_fail } else { 0 },
        zone_may_fail: hosted.zone_may_fail.map(|may| may && is_whole),
        copies: hosted.voters_wanted.get(&status.own.node.id).copied(),
        fewest_copies: hosted.voters,
        version: status.version(),
        clients: None,
        replicas_differ: false,
        stuck_replicas: Vec::new(),
        services: services.totals(),
        nodes,
        refused,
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
    responses((status = 200, description = "The cluster", body = Cluster)))]
pub(crate) async fn get_cluster(State(slot): State<ClusterSlot>) -> Result<Json<Cluster>, Problem> {
    let mut cluster = membership(&slot).await?;
    cluster.health = Some(slot.findings().assess(Some(&cluster)));
    Ok(Json(cluster))
}

/// The cluster without its health. This asks no other node.
pub(crate) async fn membership(slot: &ClusterSlot) -> Result<Cluster, Problem> {
    let cluster = slot.cluster()?;
    let (status, _) = cluster.status().await.map_err(|_| LEFT_CLUSTER)?;
    let seen = cluster.landscape().load();
    let hosted = Hosted::of(&seen);
    let services = ServiceShares::of(&seen, &hosted);
    let waiting = slot.waiting().clone();
    let refused = slot.recently_refused();
    let refused = refused.iter().map(|link| RefusedLink {
        address: link.address,
        reason: link.reason.clone(),
    });
    let differing = slot.differing();
    let shown = cluster_of(
        &status,
        waiting,
        &differing,
        refused.collect(),
        &hosted,
        &services,
    );
    let clients = slot.clients();
    let replicas_differ = slot.replicas_differ();
    Ok(Cluster {
        clients,
        replicas_differ,
        stuck_replicas: slot.stuck_replicas(),
        ..shown
    })
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, IntoParams)]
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
/// would lose its majority, and 400 to a name that several nodes have, also if some of them are down.
#[utoipa::path(delete, path = "/v1/cluster/nodes/{node}", tag = "cluster", security(("key" = ["admin"])),
    params(("node" = String, Path, pattern = "^[0-9A-Za-z][0-9A-Za-z._-]{0,63}$", description = "The id or name of the node."), Forced),
    responses((status = 204, description = "The node was evicted")))]
pub(crate) async fn evict_node(
    State(slot): State<ClusterSlot>,
    Path(node): Path<String>,
    Query(forced): Query<Forced>,
) -> Result<StatusCode, Problem> {
    let cluster = slot.cluster()?;
    let id = resolve(&node, slot.member_ids()).await?;
    let refusal = |why: EvictError| match why {
        EvictError::Unknown => Problem::not_found(why.to_string()),
        EvictError::Own => Problem::conflict(why.to_string()),
    };
    let (status, _) = cluster.status().await.map_err(|_| LEFT_CLUSTER)?;
    if status.own.node.id == id {
        return Err(refusal(EvictError::Own));
    }
    let evict = async { (cluster.evict(id).await.map_err(|_| LEFT_CLUSTER)?).map_err(refusal) };
    slot.let_stop(Some(id), forced.is_set(), evict).await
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
        let shown = cluster_of(
            &status,
            waiting,
            &differing,
            Vec::new(),
            &hosted,
            &ServiceShares::default(),
        );
        let ranges: Vec<_> = (shown.nodes.iter())
            .map(|node| (node.ranges, node.leads))
            .collect();
        assert_eq!(ranges, [(4, 1), (0, 0), (0, 0)]);
        let draining = shown.nodes.iter().map(|node| node.draining);
        assert!(draining.eq([true, false, false]));
        assert_eq!(shown.nodes[2].differs, ["users"]);
        assert_eq!(shown.waiting.as_deref(), Some("for voters"));
        let states: Vec<_> = shown.nodes.iter().map(|node| &*node.state).collect();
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
        let shown = cluster_of(
            &status,
            None,
            &[],
            Vec::new(),
            &Hosted::default(),
            &ServiceShares::default(),
        );
        assert_eq!(shown.version, Some(3));
    }
}
