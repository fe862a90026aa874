//! BifroMQ's operations on clients and sessions. BifroMQ names a session by user and client id, so a client of another
//! user counts as absent. Bodies follow the JSON mapping of protobuf: 64-bit numbers are strings, and members with a
//! default value are left out.

use axum::http::{HeaderMap, StatusCode};
use bifrust_management::broker::Broker;
use bifrust_management::clients::{
    self, Change, Filters, Found, Kick, Outcome, Target, wall_ms, wall_ms_of,
};
use bifrust_management::parse::topic_filter;
use bifrust_model::{Qos, RetainHandling, Subscription, SubscriptionOptions, TenantName};
use serde_json::{Map, Value, json};
use utoipa::IntoParams;

use super::headers::{optional, required};
use crate::extract::{Json, OfTenant, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;

/// Subscriptions read at once, and at most for one answer.
const PAGE: usize = 1000;
const SUBSCRIPTIONS_MAX: usize = 100_000;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(bifromq_get_session, bifromq_expire_sessions))
        .routes(routes!(bifromq_get_inbox))
        .routes(routes!(bifromq_kill))
        .routes(routes!(bifromq_subscribe))
        .routes(routes!(bifromq_unsubscribe))
}

/// The headers that name a session.
#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
struct Session {
    /// The tenant.
    tenant_id: String,
    /// The user of the client; empty for an anonymous one.
    user_id: String,
    /// The client id.
    client_id: String,
}

impl Session {
    fn of(tenant: &TenantName, headers: &HeaderMap) -> Result<Self, Problem> {
        Ok(Self {
            tenant_id: tenant.to_string(),
            user_id: required(headers, "user_id")?.to_owned(),
            client_id: required(headers, "client_id")?.to_owned(),
        })
    }

    async fn target<'a>(
        &self,
        broker: &'a Broker,
        tenant: &TenantName,
    ) -> Result<Target<'a>, Problem> {
        let mut target = Target::new(broker, tenant, &self.client_id).await?;
        target.user = Some(self.user_id.clone());
        Ok(target)
    }
}

/// Replaces the text of a 404 by BifroMQ's.
fn absent_as(text: &'static str) -> impl Fn(Problem) -> Problem {
    move |problem| match problem.status {
        StatusCode::NOT_FOUND => Problem::not_found(text),
        _ => problem,
    }
}

/// Show a connected client
#[utoipa::path(get, path = "/bifromq/session", tag = "bifromq", security(("key" = ["viewer"])), params(Session),
    responses(
        (status = 200, description = "BifroMQ's `ClientInfo`", body = Object),
        (status = 404, description = "The client is not connected")))]
async fn bifromq_get_session(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    headers: HeaderMap,
) -> Result<Json<Value>, Problem> {
    let session = Session::of(&tenant, &headers)?;
    let found = async { Ok(session.target(&broker, &tenant).await?.find().await?) };
    let found = found.await.map_err(absent_as(""))?;
    let connection = found.connection.ok_or_else(|| Problem::not_found(""))?;
    Ok(Json(json!({
        "tenantId": session.tenant_id,
        "type": "MQTT",
        "metadata": {
            "ver": connection.level.to_string(),
            "userId": session.user_id,
            "clientId": session.client_id,
            "channelId": format!("{:016x}", connection.epoch),
            "address": connection.address.map(|it| it.to_string()).unwrap_or_default(),
            "broker": connection.node().to_string(),
            "sessionType": if connection.is_persistent { "p" } else { "t" },
        },
    })))
}

/// End the persistent sessions that have had no connection for some time
#[utoipa::path(delete, path = "/bifromq/session", tag = "bifromq", security(("key" = ["operator"])),
    params(
        ("tenant_id" = String, Header, description = "The tenant."),
        ("expiry_seconds" = u64, Header, description = "Minimum time without a connection.")),
    responses(
        (status = 200, description = "The sessions have ended"),
        (status = 429, description = "Not all of them have ended; repeat the request")))]
async fn bifromq_expire_sessions(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    headers: HeaderMap,
) -> Result<(), Problem> {
    let seconds = required(&headers, "expiry_seconds")?.parse();
    let wrong = |_| Problem::invalid("the header expiry_seconds must be a whole number from 0");
    let ended = clients::end_idle_sessions(&broker, &tenant, seconds.map_err(wrong)?).await;
    match ended.map_err(Problem::from) {
        Err(problem) if problem.status.is_server_error() => {
            Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, problem.detail))
        }
        result => result.map(drop),
    }
}

/// Show the state of a session
#[utoipa::path(get, path = "/bifromq/session/inbox", tag = "bifromq", security(("key" = ["viewer"])), params(Session),
    responses(
        (status = 200, description = "BifroMQ's `InboxState`", body = Object),
        (status = 404, description = "`NO_INBOX`"),
        (status = 409, description = "`TRY_LATER`")))]
async fn bifromq_get_inbox(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    headers: HeaderMap,
) -> Result<Json<Value>, Problem> {
    let session = Session::of(&tenant, &headers)?;
    let state = async { inbox_state(&broker, &session.target(&broker, &tenant).await?).await };
    state
        .await
        .map(Json)
        .map_err(|problem| match problem.status {
            StatusCode::SERVICE_UNAVAILABLE => Problem::conflict("TRY_LATER"),
            _ => absent_as("NO_INBOX")(problem),
        })
}

async fn inbox_state(broker: &Broker, target: &Target<'_>) -> Result<Value, Problem> {
    let found = target.find().await?;
    let details = target.details(&found).await?;
    let filters = topic_filters(target, &found).await?;
    let (clock, settings) = (&broker.services.clock, target.tenant.settings.load());
    let (connection, stored) = (found.connection.as_ref(), found.stored.as_ref());
    let connected_ms = connection.map(|it| it.connected_ms);
    let created_ms = stored.map(|it| wall_ms_of(clock, it.incarnation));
    let detached_ms = stored.and_then(|it| Some(wall_ms(clock, it.disconnected_ms()?)));
    let active_ms =
        (connected_ms.or(detached_ms)).or_else(|| Some(wall_ms_of(clock, stored?.connected_at.0)));
    let undelivered = match details.stored_queue {
        Some(queue) => queue.messages - queue.qos0_messages,
        None => connection.map_or(0, |it| it.queued_messages + u64::from(it.in_flight)),
    };
    let long = |number: Option<u64>| number.map(|number| number.to_string());
    let mut state = without_defaults(json!({
        "createdAt": long(created_ms.or(connected_ms)),
        "limit": match stored {
            Some(_) => settings.session_inbox_size.unwrap_or(i32::MAX.unsigned_abs()),
            None => settings.memory_queue_messages(),
        },
        "expirySeconds": connection.map(|it| it.expiry_seconds).or_else(|| Some(stored?.expiry_seconds)),
        "will": details.will.map(|will| without_defaults(json!({
            "topic": will.message.topic.as_str(),
            "qos": qos_name(will.message.qos),
            "isRetain": will.message.retain,
            "delaySeconds": will.delay_seconds,
        }))),
        "topicFilters": Some(filters).filter(|filters| !filters.is_empty()),
        "undeliveredMsgCount": long(Some(undelivered).filter(|count| *count > 0)),
        "lastActiveAt": long(active_ms),
        "unfetchedQoS0MsgCount": long(details.stored_queue.map(|queue| queue.qos0_messages)),
        "detachedAt": long(detached_ms),
    }));
    if details.stored_queue.is_some() {
        state["dropOldest"] = settings.qos0_drop_oldest.into();
    }
    Ok(state)
}

async fn topic_filters(target: &Target<'_>, found: &Found) -> Result<Map<String, Value>, Problem> {
    let (mut filters, mut after) = (Map::new(), None);
    loop {
        let (page, last) = target.subscriptions(found, after, PAGE).await?;
        for Subscription { filter, options } in page.into_iter().map(|it| it.subscription) {
            let options = json!({
                "qos": qos_name(options.qos),
                "subId": bifrust_mqtt::origin::subscription_id(&options),
                "retainAsPublished": options.retain_as_published,
                "noLocal": options.no_local,
                "retainHandling": match options.retain_handling {
                    RetainHandling::Send => None,
                    RetainHandling::SendIfNew => Some("SEND_AT_SUBSCRIBE_IF_NOT_YET_EXISTS"),
                    RetainHandling::DoNotSend => Some("DONT_SEND_AT_SUBSCRIBE"),
                },
            });
            filters.insert(filter.to_string(), without_defaults(options));
        }
        if last.is_none() {
            return Ok(filters);
        }
        if filters.len() >= SUBSCRIPTIONS_MAX {
            return Err(Problem::invalid(format!(
                "the session has more than {SUBSCRIPTIONS_MAX} subscriptions; read them in pages under /v1"
            )));
        }
        after = last;
    }
}

/// `None` for the default.
fn qos_name(qos: Qos) -> Option<&'static str> {
    match qos {
        Qos::AtMostOnce => None,
        Qos::AtLeastOnce => Some("AT_LEAST_ONCE"),
        Qos::ExactlyOnce => Some("EXACTLY_ONCE"),
    }
}

fn without_defaults(mut object: Value) -> Value {
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, value| !(value.is_null() || *value == false || *value == 0));
    }
    object
}

/// Disconnect a client, the clients of a user, or all clients of a tenant
///
/// With `client_id`, only that client is disconnected, even without `user_id`. An empty header counts as left out.
#[utoipa::path(delete, path = "/bifromq/kill", tag = "bifromq", security(("key" = ["operator"])),
    params(
        ("tenant_id" = String, Header, description = "The tenant."),
        ("user_id" = Option<String>, Header, nullable = false, description = "Only clients of this user."),
        ("client_id" = Option<String>, Header, nullable = false, description = "Only this client."),
        ("server_redirect" = Option<String>, Header, nullable = false,
            description = "`no` (reason code 0x98), `move` (0x9D) or `temp_use` (0x9C)."),
        ("server_reference" = Option<String>, Header, nullable = false, description = "The server to use instead.")),
    responses(
        (status = 200, description = "The clients are disconnected"),
        (status = 404, description = "The client with this id is not connected")))]
async fn bifromq_kill(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    headers: HeaderMap,
) -> Result<(), Problem> {
    let is_permanent = match optional(&headers, "server_redirect")? {
        None | Some("no") => None,
        Some("move") => Some(true),
        Some("temp_use") => Some(false),
        Some(_) => {
            let why = "the header server_redirect must be no, move or temp_use";
            return Err(Problem::invalid(why));
        }
    };
    let given = |name| optional(&headers, name).map(|text| text.filter(|it| !it.is_empty()));
    let reference = given("server_reference")?;
    let kick = Kick::to(is_permanent, reference.map(str::to_owned))?;
    let user = given("user_id")?.map(str::to_owned);
    if let Some(client) = given("client_id")? {
        let mut target = Target::new(&broker, &tenant, client).await?;
        target.user = user;
        let was_connected = target.disconnect(kick).await?;
        let absent = || Problem::not_found("the client is not connected");
        return was_connected.then_some(()).ok_or_else(absent);
    }
    if let Some(tenant) = broker.find_tenant(&tenant).await? {
        let filters = Filters {
            tenant: Some(tenant.number.0),
            user,
            ..Filters::default()
        };
        clients::disconnect_all(&broker, filters, kick).await?;
    }
    Ok(())
}

/// Add a subscription for a connected client
#[utoipa::path(put, path = "/bifromq/sub", tag = "bifromq", security(("key" = ["operator"])),
    params(Session,
        ("topic_filter" = String, Header, description = "The topic filter."),
        ("sub_qos" = u8, Header, maximum = 2, description = "The maximum QoS of the messages.")),
    responses(
        (status = 200, description = "`OK` or `EXISTS`", body = String, content_type = "text/plain"),
        (status = 400, description = "`EXCEED_LIMIT`, `TOPIC_FILTER_INVALID` or `BACK_PRESSURE_REJECTED`"),
        (status = 401, description = "`NOT_AUTHORIZED`: the client's topic rules forbid the filter"),
        (status = 404, description = "`NO_SESSION`")))]
async fn bifromq_subscribe(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    headers: HeaderMap,
) -> Result<&'static str, Problem> {
    let qos = required(&headers, "sub_qos")?.parse().ok();
    let qos = qos.and_then(Qos::from_level);
    let options = SubscriptionOptions {
        qos: qos.ok_or_else(|| Problem::invalid("the header sub_qos must be 0, 1 or 2"))?,
        ..SubscriptionOptions::default()
    };
    let filter = filter_of(&headers)?;
    let add = Change::add(&Subscription { filter, options });
    change(&broker, &tenant, &headers, add).await
}

/// Remove a subscription of a connected client
#[utoipa::path(delete, path = "/bifromq/unsub", tag = "bifromq", security(("key" = ["operator"])),
    params(Session, ("topic_filter" = String, Header, description = "The topic filter.")),
    responses(
        (status = 200, description = "`OK` or `NO_SUB`", body = String, content_type = "text/plain"),
        (status = 400, description = "`TOPIC_FILTER_INVALID` or `BACK_PRESSURE_REJECTED`"),
        (status = 404, description = "`NO_SESSION`")))]
async fn bifromq_unsubscribe(
    Running(broker): Running,
    OfTenant(tenant): OfTenant,
    headers: HeaderMap,
) -> Result<&'static str, Problem> {
    let remove = Change::remove(&filter_of(&headers)?);
    change(&broker, &tenant, &headers, remove).await
}

fn filter_of(headers: &HeaderMap) -> Result<bifrust_model::TopicFilter, Problem> {
    let filter = topic_filter(required(headers, "topic_filter")?);
    filter.map_err(|_| Problem::invalid("TOPIC_FILTER_INVALID"))
}

async fn change(
    broker: &Broker,
    tenant: &TenantName,
    headers: &HeaderMap,
    change: Change,
) -> Result<&'static str, Problem> {
    let session = Session::of(tenant, headers)?;
    let changed = async {
        Ok(session
            .target(broker, tenant)
            .await?
            .change(change, true)
            .await?)
    };
    match changed.await.map_err(absent_as("NO_SESSION"))? {
        None => Err(Problem::not_found("NO_SESSION")),
        Some(Outcome::Replaced) => Ok("EXISTS"),
        Some(Outcome::Absent) => Ok("NO_SUB"),
        Some(Outcome::Refused(0x87)) => {
            Err(Problem::new(StatusCode::UNAUTHORIZED, "NOT_AUTHORIZED"))
        }
        Some(Outcome::Refused(0x97)) => Err(Problem::invalid("EXCEED_LIMIT")),
        Some(Outcome::Refused(0x83)) => Err(Problem::invalid("BACK_PRESSURE_REJECTED")),
        Some(Outcome::Refused(_)) => Err(Problem::invalid("TOPIC_FILTER_INVALID")),
        Some(_) => Ok("OK"),
    }
}
