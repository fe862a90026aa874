//! BifroMQ's operations that read the state of the cluster, its services and its stores.
//!
//! Every node runs all services in one process, so the id of a server or store is that of its node.

use std::net::SocketAddr;

use axum::extract::State;
use axum::http::HeaderMap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bifrust_cluster::MemberState;
use bifrust_kv::Hosted;
use bifrust_management::broker::Broker;
use bifrust_management::cluster::survey::{AskRanges, AskState};
use bifrust_management::nodes::NoAnswer;
use bifrust_model::NodeId;
use serde_json::{Value, json};

use super::headers::required;
use crate::extract::{Json, Running};
use crate::handler::{ApiState, Routes, routes};
use crate::problem::Problem;
use crate::types::Range;

const SERVICES: [&str; 5] = [
    "BrokerService",
    "DistService",
    "InboxService",
    "RetainService",
    "SessionDictService",
];

/// BifroMQ's names of stores, and our services with the same data.
const STORES: [(&str, &str); 3] = [
    ("dist.worker", "dist"),
    ("inbox.store", "inbox"),
    ("retain.store", "retain"),
];

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(bifromq_get_cluster))
        .routes(routes!(bifromq_list_services))
        .routes(routes!(bifromq_get_service_landscape))
        .routes(routes!(bifromq_get_traffic_rules))
        .routes(routes!(bifromq_list_stores))
        .routes(routes!(bifromq_get_store_landscape))
        .routes(routes!(bifromq_get_store_ranges))
}

/// A live node.
struct Member {
    id: NodeId,
    /// Its address for other nodes; without a cluster, that of the HTTP port.
    address: SocketAddr,
    stores_data: bool,
}

impl Member {
    fn host_id(&self) -> String {
        STANDARD.encode(self.id.0.to_be_bytes())
    }

    fn as_server(&self) -> Value {
        json!({
            "hostId": self.host_id(), "id": self.id.to_string(),
            "address": self.address.ip(), "port": self.address.port(), "attributes": {},
        })
    }
}

/// The id of the cluster, and its live nodes with this one first.
async fn members(api: &ApiState, broker: &Broker) -> Result<(String, Vec<Member>), Problem> {
    let Ok(cluster) = api.cluster.cluster() else {
        let own = Member {
            id: broker.nodes.own(),
            address: api.address,
            stores_data: true,
        };
        return Ok((String::new(), vec![own]));
    };
    let status = cluster.status().await;
    let (status, _) = status.map_err(|_| Problem::unavailable("this node has left its cluster"))?;
    let hosted = Hosted::of(&cluster.landscape().load());
    let is_live = |state| matches!(state, MemberState::Alive | MemberState::Suspect);
    let others = status.members.iter().filter(|one| is_live(one.state));
    let hosts = [&status.own].into_iter().chain(others.map(|one| &one.host));
    let members = hosts.map(|host| Member {
        id: host.node.id,
        address: host.rpc,
        stores_data: (hosted.by.get(&host.node.id)).is_none_or(|shares| !shares.has_no_store),
    });
    let id = status.cluster.map(|id| id.to_string()).unwrap_or_default();
    Ok((id, members.collect()))
}

fn check_service(headers: &HeaderMap) -> Result<(), Problem> {
    let name = required(headers, "service_name")?;
    if SERVICES.contains(&name) {
        return Ok(());
    }
    let known = SERVICES.join(", ");
    Err(Problem::not_found(format!(
        "there is no service {name:?}; there are: {known}"
    )))
}

/// Our service for the store that the request names.
fn service_of_store(headers: &HeaderMap) -> Result<&'static str, Problem> {
    let name = required(headers, "store_name")?;
    let found = STORES.iter().find(|(store, _)| *store == name);
    found.map(|(_, service)| *service).ok_or_else(|| {
        let known = STORES.map(|(store, _)| store).join(", ");
        Problem::not_found(format!("there is no store {name:?}; there are: {known}"))
    })
}

/// List the live nodes
///
/// `env` is the id of the cluster. `pid` is 0 for a node that does not answer.
#[utoipa::path(get, path = "/bifromq/cluster", tag = "bifromq", security(("key" = ["viewer"])),
    responses((status = 200, description = "`env`, `local` and `nodes`", body = Object)))]
async fn bifromq_get_cluster(
    State(api): State<ApiState>,
    Running(broker): Running,
) -> Result<Json<Value>, Problem> {
    let (cluster, members) = members(&api, &broker).await?;
    let states = broker.nodes.ask_all(&AskState).await.answered;
    let node = |member: &Member| {
        let state = states.iter().find(|(id, _)| *id == member.id);
        json!({
            "id": member.host_id(), "address": member.address.ip(), "port": member.address.port(),
            "pid": state.map_or(0, |(_, state)| state.pid),
        })
    };
    let nodes: Vec<_> = members.iter().map(node).collect();
    let local = members.first().map(Member::host_id);
    Ok(Json(
        json!({"env": cluster, "local": local, "nodes": nodes}),
    ))
}

/// List the names of the services
#[utoipa::path(get, path = "/bifromq/services", tag = "bifromq", security(("key" = ["viewer"])),
    responses((status = 200, description = "The names", body = Vec<String>)))]
async fn bifromq_list_services() -> Json<[&'static str; 5]> {
    Json(SERVICES)
}

/// List the servers of a service
#[utoipa::path(get, path = "/bifromq/service/landscape", tag = "bifromq", security(("key" = ["viewer"])),
    params(("service_name" = String, Header, example = "DistService", description = "The name of the service.")),
    responses((status = 200, description = "One server per live node", body = Vec<Object>)))]
async fn bifromq_get_service_landscape(
    State(api): State<ApiState>,
    Running(broker): Running,
    headers: HeaderMap,
) -> Result<Json<Vec<Value>>, Problem> {
    check_service(&headers)?;
    let (_, members) = members(&api, &broker).await?;
    let mut servers: Vec<_> = members.iter().map(Member::as_server).collect();
    for server in &mut servers {
        server["groups"] = json!([]);
    }
    Ok(Json(servers))
}

/// Show the traffic rules of a service
///
/// There are none: requests always go to the leader of their range.
#[utoipa::path(get, path = "/bifromq/service/traffic", tag = "bifromq", security(("key" = ["viewer"])),
    params(("service_name" = String, Header, example = "DistService", description = "The name of the service.")),
    responses((status = 200, description = "An empty object", body = Object)))]
async fn bifromq_get_traffic_rules(headers: HeaderMap) -> Result<Json<Value>, Problem> {
    check_service(&headers)?;
    Ok(Json(json!({})))
}

/// List the names of the stores
#[utoipa::path(get, path = "/bifromq/stores", tag = "bifromq", security(("key" = ["viewer"])),
    responses((status = 200, description = "The names", body = Vec<String>)))]
async fn bifromq_list_stores() -> Json<[&'static str; 3]> {
    Json(STORES.map(|(store, _)| store))
}

/// List the nodes of a store
#[utoipa::path(get, path = "/bifromq/store/landscape", tag = "bifromq", security(("key" = ["viewer"])),
    params(("store_name" = String, Header, example = "inbox.store", description = "The name of the store.")),
    responses((status = 200, description = "One entry per live node that may store data", body = Vec<Object>)))]
async fn bifromq_get_store_landscape(
    State(api): State<ApiState>,
    Running(broker): Running,
    headers: HeaderMap,
) -> Result<Json<Vec<Value>>, Problem> {
    service_of_store(&headers)?;
    let (_, members) = members(&api, &broker).await?;
    let stores = members.iter().filter(|member| member.stores_data);
    Ok(Json(stores.map(Member::as_server).collect()))
}

/// List the ranges that one node has of a store
///
/// `ver` is the Raft term. Keys are hex.
#[utoipa::path(get, path = "/bifromq/store/ranges", tag = "bifromq", security(("key" = ["viewer"])),
    params(("store_name" = String, Header, example = "inbox.store", description = "The name of the store."),
        ("store_id" = String, Header, description = "`id` from the landscape of the store.")),
    responses((status = 200, description = "The ranges", body = Vec<Object>)))]
async fn bifromq_get_store_ranges(
    Running(broker): Running,
    headers: HeaderMap,
) -> Result<Json<Vec<Value>>, Problem> {
    let (service, store) = (service_of_store(&headers)?, required(&headers, "store_id")?);
    let unknown = || Problem::not_found(format!("no live node has the id {store:?}"));
    let node = NodeId(u128::from_str_radix(store, 16).map_err(|_| unknown())?);
    let ranges = broker.nodes.ask(node, &AskRanges).await;
    let ranges = ranges.map_err(|why| match why {
        NoAnswer::NotMember | NoAnswer::Down => unknown(),
        why => Problem::unavailable(format!("node {node} {why}")),
    })?;
    let shown = |range: &Range| {
        let is_leader = range.leader == Some(node.to_string());
        json!({
            "id": range.id, "ver": range.term, "state": "Normal",
            "boundary": {"startKey": Some(&range.start).filter(|key| !key.is_empty()), "endKey": range.end},
            "role": if is_leader { "Leader" } else { "Follower" },
            "clusterConfig": {"voters": range.voters, "learners": range.learners, "nextVoters": [], "nextLearners": []},
        })
    };
    let of_service = ranges.iter().filter(|range| range.service == service);
    Ok(Json(of_service.map(shown).collect()))
}
