//! Connected clients and persistent sessions.

use axum::http::StatusCode;
use bifrust_formats::paging::{Longest, Paging};
use bifrust_management::access::caller::Caller;
use bifrust_management::broker::Broker;
use bifrust_management::clients::{self, Found, Kick, Listed, Target};
use bifrust_management::node_names::{has_name, with_names};
use bifrust_management::parse::client_id;
use bifrust_model::{NodeId, SessionKey, TenantNumber};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::client_summary::client_of;
use super::explain::stored_disconnect;
use super::search;
use super::selection::{Named, Wanted, Whose};
use super::subscriptions::subscription_of;
use crate::extract::{Json, OfTenant, Path, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{Client, ClientDetails, ClientWill, ClusterPage, Disconnect};

/// Maximum number of subscriptions in the details of a client.
const SUBSCRIPTIONS_SHOWN: usize = 100;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_all_clients))
        .routes(routes!(list_clients, end_idle_sessions))
        .routes(routes!(get_client, end_session))
        .routes(routes!(disconnect_client))
        .routes(routes!(list_all_slow_subscribers))
        .routes(routes!(list_slow_subscribers))
}

/// Selects clients by their connection.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Where {
    /// Only connected clients, or only persistent sessions without a connection.
    connected: Option<bool>,
    /// Only clients that are connected to the node with this name, or whose id starts with these digits. A key of one
    /// tenant can use only the id.
    #[param(pattern = "^[0-9A-Za-z][0-9A-Za-z._-]{0,63}$")]
    node: Option<String>,
}

impl Where {
    async fn parse(
        self,
        broker: &Broker,
        caller: &Caller,
    ) -> Result<(Option<bool>, Option<NodeId>), Problem> {
        let Some(text) = self.node else {
            return Ok((self.connected, None));
        };
        if text.is_empty() {
            return Err(Problem::invalid(
                "node needs a name, or the first digits of an id",
            ));
        }
        let (mut nodes, start) = (broker.nodes.ids().await, text.to_ascii_lowercase());
        let is_operator = caller.tenant.is_none();
        nodes.retain(|node| {
            node.to_string().starts_with(&start) || (is_operator && has_name(*node, &text))
        });
        match nodes[..] {
            [node] => Ok((self.connected, Some(node))),
            [] => Err(Problem::not_found(format!(
                "no running node has the name {text:?} or an id that starts with it; `bifrust status` lists the nodes"
            ))),
            _ if is_operator => {
                let ids: Vec<_> = nodes.iter().map(ToString::to_string).collect();
                let ids = with_names(&ids.join(", "));
                Err(Problem::invalid(format!(
                    "{text:?} may mean several nodes; use more digits of one id: {ids}"
                )))
            }
            _ => Err(Problem::invalid("node needs more digits of the node's id")),
        }
    }
}

fn page(
    broker: &Broker,
    listed: Listed<SessionKey, Found>,
    next: fn(SessionKey) -> String,
) -> Json<ClusterPage<Client>> {
    let found = listed.entries.into_iter().map(|(_, found)| found);
    let items = found.filter_map(|found| client_of(broker, found));
    let next = listed.last.map(next);
    Json(ClusterPage::new(items.collect(), next, &listed.missing))
}

/// List the clients of all tenants
///
/// Like the list of one tenant. The clients of a tenant stay together, and older tenants come first.
#[utoipa::path(get, path = "/v1/clients", tag = "clients", security(("key" = ["viewer"])),
    params(Whose, Wanted, Where, Paging),
    responses((status = 200, description = "A page of clients", body = ClusterPage<Client>)))]
async fn list_all_clients(
    Running(broker): Running,
    caller: Caller,
    Query(whose): Query<Whose>,
    Query(wanted): Query<Wanted>,
    Query(place): Query<Where>,
    Query(paging): Query<Paging>,
) -> Result<Json<ClusterPage<Client>>, Problem> {
    let parse = |text: &str| {
        let (tenant, client) = text.split_once('/')?;
        let (tenant, client) = (TenantNumber(tenant.parse().ok()?), client_id(client).ok()?);
        Some(SessionKey { tenant, client })
    };
    let (limit, after) = (paging.limit()?, paging.position(parse)?);
    let place = place.parse(&broker, &caller).await?;
    if place.0 != Some(true) {
        broker.read_registry().await?; // A persistent session has only the number of its tenant.
    }
    let filters = wanted.narrow(whose.of(None))?;
    let _turn = search::turn(&caller, wanted.is_search()).await?;
    let listed = clients::list_clients(&broker, filters, place, after, limit).await?;
    let next = |key: SessionKey| format!("{}/{}", key.tenant.0, key.client);
    Ok(page(&broker, listed, next))
}

/// List the clients of a tenant
///
/// Connected clients of all nodes and persistent sessions, in the order of their ids. A client that exists while all pages
/// are read is on exactly one of them.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/clients", tag = "clients", security(("key" = ["viewer"])),
    params(Whose, Wanted, Where, Paging),
    responses((status = 200, description = "A page of clients", body = ClusterPage<Client>)))]
async fn list_clients(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    caller: Caller,
    Query(whose): Query<Whose>,
    Query(wanted): Query<Wanted>,
    Query(place): Query<Where>,
    Query(paging): Query<Paging>,
) -> Result<Json<ClusterPage<Client>>, Problem> {
    let (limit, after) = (paging.limit()?, paging.position(|it| client_id(it).ok())?);
    let place = place.parse(&broker, &caller).await?;
    let Some(tenant) = broker.find_tenant(&tenant).await?.map(|it| it.number) else {
        return Ok(Json(ClusterPage::empty()));
    };
    let after = after.map(|client| SessionKey { tenant, client });
    let filters = wanted.narrow(whose.of(Some(tenant)))?;
    let _turn = search::turn(&caller, wanted.is_search()).await?;
    let listed = clients::list_clients(&broker, filters, place, after, limit).await?;
    Ok(page(&broker, listed, |key| key.client.to_string()))
}

/// List the slow subscribers of all tenants
#[utoipa::path(get, path = "/v1/slow-subscribers", tag = "clients", security(("key" = ["viewer"])),
    params(Whose, Wanted, Longest),
    responses((status = 200, description = "The clients with the longest queues", body = ClusterPage<Client>)))]
async fn list_all_slow_subscribers(
    Running(broker): Running,
    caller: Caller,
    Query(whose): Query<Whose>,
    Query(wanted): Query<Wanted>,
    Query(longest): Query<Longest>,
) -> Result<Json<ClusterPage<Client>>, Problem> {
    let filters = wanted.narrow(whose.of(None))?;
    let _turn = search::turn(&caller, wanted.is_search()).await?;
    let listed = clients::slow_subscribers(&broker, filters, longest.limit()?).await;
    Ok(page(&broker, listed, |_| String::new()))
}

/// List the slow subscribers of a tenant
///
/// The connected clients for which messages wait, those with the most first. The list has only one page.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/slow-subscribers", tag = "clients", security(("key" = ["viewer"])),
    params(Whose, Wanted, Longest),
    responses((status = 200, description = "The clients with the longest queues", body = ClusterPage<Client>)))]
async fn list_slow_subscribers(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Query(whose): Query<Whose>,
    Query(wanted): Query<Wanted>,
    Query(longest): Query<Longest>,
) -> Result<Json<ClusterPage<Client>>, Problem> {
    let limit = longest.limit()?;
    let Some(tenant) = broker.find_tenant(&tenant).await? else {
        return Ok(Json(ClusterPage::empty()));
    };
    let filters = wanted.narrow(whose.of(Some(tenant.number)))?;
    let _turn = search::turn(&caller, wanted.is_search()).await?;
    let listed = clients::slow_subscribers(&broker, filters, limit).await;
    Ok(page(&broker, listed, |_| String::new()))
}

/// Show a client
#[utoipa::path(get, path = "/v1/tenants/{tenant}/clients/{client_id}", tag = "clients",
    security(("key" = ["viewer"])), params(Named),
    responses(
        (status = 200, description = "The client", body = ClientDetails),
        (status = 404, description = "The client has neither a connection nor a persistent session")))]
async fn get_client(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<Json<ClientDetails>, Problem> {
    let target = Target::new(&broker, &tenant, &named.client_id).await?;
    let found = target.find().await?;
    let details = target.details(&found).await?;
    let shown = target.subscriptions(&found, None, SUBSCRIPTIONS_SHOWN);
    let (subscriptions, last) = shown.await?;
    let in_memory = found.connection.as_ref().map(|it| it.queued_bytes);
    let last_end = found.stored.as_ref().and_then(|stored| stored.last_end);
    let mut client = client_of(&broker, found)
        .ok_or_else(|| Problem::not_found(format!("the tenant {tenant} has been deleted")))?;
    let stored = details.stored_queue.unwrap_or_default();
    if in_memory.is_none() {
        client.queued_messages = stored.messages;
    }
    client.queued_messages += details.share_of_groups;
    let mut last_disconnect = None;
    if let Some(ended) = last_end {
        let last = stored_disconnect(&broker, &tenant, &client.client_id, &ended).await;
        // That field has whole seconds.
        if let (Some(at), Some((seconds, _))) =
            (&mut client.disconnected_at, last.at.split_once('.'))
        {
            *at = format!("{seconds}Z");
        }
        last_disconnect = Some(last);
    }
    let show = |subscription| subscription_of(&client.client_id, subscription);
    Ok(Json(ClientDetails {
        queued_bytes: stored.bytes + in_memory.unwrap_or(0),
        oldest_message_age_seconds: details.oldest_age_seconds,
        will: details.will.map(|will| ClientWill {
            topic: will.message.topic.to_string(),
            qos: will.message.qos.level(),
            retain: will.message.retain,
            delay_seconds: will.delay_seconds,
            payload_bytes: will.message.payload.len(),
        }),
        subscriptions: subscriptions.iter().map(show).collect(),
        more_subscriptions: last.is_some(),
        limits: super::sessions::shown(details.limits),
        last_disconnect,
        client,
    }))
}

/// Disconnect a client
///
/// An MQTT 5 client gets DISCONNECT with the reason code 0x98 (administrative action). Its will is sent as after a lost
/// connection. A persistent session stays, and the client may connect again.
#[utoipa::path(post, path = "/v1/tenants/{tenant}/clients/{client_id}/disconnect", tag = "clients",
    security(("key" = ["operator"])), params(Named), request_body = Option<Disconnect>,
    responses(
        (status = 204, description = "The connection has ended"),
        (status = 404, description = "The client has neither a connection nor a persistent session"),
        (status = 409, description = "The client has a persistent session, but no connection")))]
async fn disconnect_client(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
    Json(how): Json<Option<Disconnect>>,
) -> Result<StatusCode, Problem> {
    let (reference, is_permanent) =
        how.map_or((None, false), |it| (it.server_reference, it.permanent));
    if is_permanent && reference.is_none() {
        return Err(Problem::invalid("permanent needs a server_reference"));
    }
    let kick = Kick::to(reference.is_some().then_some(is_permanent), reference)?;
    let target = Target::new(&broker, &tenant, &named.client_id).await?;
    if target.disconnect(kick).await? {
        return Ok(StatusCode::NO_CONTENT);
    }
    Err(Problem::conflict(format!(
        "the client {:?} is not connected; it has a persistent session, which you can end",
        named.client_id
    )))
}

/// End the session of a client
///
/// Disconnects the client if it is connected (0x98), and deletes its subscriptions and queued messages. Its will is sent
/// at once, even if it has a delay.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/clients/{client_id}", tag = "clients",
    security(("key" = ["operator"])), params(Named),
    responses(
        (status = 204, description = "The session has ended durably"),
        (status = 404, description = "The client has neither a connection nor a persistent session")))]
async fn end_session(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Path(named): Path<Named>,
) -> Result<StatusCode, Problem> {
    let target = Target::new(&broker, &tenant, &named.client_id).await?;
    target.end_session().await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Which persistent sessions to end.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Idle {
    /// Minimum time without a connection. Sessions that never expire end only with 0.
    idle_seconds: u64,
}

/// The result of ending idle sessions.
#[derive(Serialize, ToSchema)]
struct EndedSessions {
    /// Number of sessions that have ended.
    ended: u64,
}

/// End the persistent sessions that have had no connection for some time
///
/// Connected clients are not affected.
#[utoipa::path(delete, path = "/v1/tenants/{tenant}/clients", tag = "clients", security(("key" = ["operator"])),
    params(Idle),
    responses(
        (status = 200, description = "The sessions have ended durably", body = EndedSessions)))]
async fn end_idle_sessions(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    Query(Idle { idle_seconds }): Query<Idle>,
) -> Result<Json<EndedSessions>, Problem> {
    let ended = clients::end_idle_sessions(&broker, &tenant, idle_seconds).await?;
    Ok(Json(EndedSessions { ended }))
}
