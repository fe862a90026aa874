//! Answers "why is this client offline" and "why was it refused or disconnected".

use bifrust_inbox::{EndReason, ListedSubscription, StoredSession};
use bifrust_kv::Clock;
use bifrust_management::access::caller::Caller;
use bifrust_management::clients::{Found, wall_ms, wall_ms_of};
use bifrust_management::parse::client_id;
use bifrust_model::TenantName;
use bifrust_mqtt::Services;
use futures_util::future::join3;
use serde::Deserialize;
use utoipa::IntoParams;

use super::advice;
use super::findings::{Findings, find};
use super::groups;
use super::history::Whose;
use super::last_connection::{
    Recalled, advice_after, end_reason, is_same_end, last_disconnect, sentence, with_time_from,
};
use super::queue::Queue;
use crate::extract::{Json, OfTenant, Query, Running};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{Explanation, Happening, LastDisconnect, Level, Trouble};
use crate::v1::entry::time;

/// Number of subscriptions among which dormant ones are reported.
const SUBSCRIPTIONS_MAX: usize = 100;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(explain_client))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AboutClient {
    /// The client id.
    #[param(min_length = 1)]
    client_id: String,
}

/// Explain why a client is offline, or was refused or disconnected
///
/// A persistent session stores how its last connection ended. Each node remembers the last connections of other clients,
/// and recent refusals and dropped messages, in memory until it restarts or needs the room. The tenant need not exist.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/explain/client", tag = "diagnosis", security(("key" = ["viewer"])),
    params(AboutClient),
    responses((status = 200, description = "The findings", body = Explanation)))]
async fn explain_client(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Query(AboutClient { client_id: id }): Query<AboutClient>,
) -> Result<Json<Explanation>, Problem> {
    let (client, clock) = (client_id(&id)?, &broker.services.clock);
    let mut all = Findings::for_caller(&caller);
    // The history can explain a failure of the stores, so it is shown without the state too.
    let found = find(&broker, &tenant, &id).await;
    let queue = match &found {
        Ok(Some((target, found))) => Some(Queue::read(target, found).await),
        _ => None,
    };
    let (subscriptions, _) = match &found {
        Ok(Some((target, found))) if matches!(queue, Some(Ok(_))) => target
            .subscriptions(found, None, SUBSCRIPTIONS_MAX)
            .await
            .unwrap_or_default(),
        _ => Default::default(),
    };
    let found = found.map(|found| found.map(|(_, found)| found).unwrap_or_default());
    add_state(&mut all, &format!("{client:?}"), &found);
    let is_state_known = found.is_ok();
    let Found {
        connection, stored, ..
    } = found.unwrap_or_default();
    // Read after the state, so that they have the end of a connection that was found missing.
    let history = all.history(&broker, &tenant, Whose::Client(id.clone()));
    let former = groups::former(&broker, &tenant, &id);
    let recalled = Recalled::by_all(&broker, &tenant, &id);
    let (history, mut recalled, former) = join3(history, recalled, former).await;
    let last = match &stored {
        Some(stored) => stored.last_end.map(|ended| last_disconnect(clock, &ended)),
        None => recalled.last.take(),
    };
    let last = last.map(|it| with_time_from(it, &history));
    let mut cause = None;
    if connection.is_some() {
        if let Some(last) = &last {
            all.ok("last_disconnect", sentence(last, "The previous connection"));
        }
    } else if let Some(stored) = stored.as_ref().filter(|it| it.owner.is_some()) {
        add_unreported(&mut all, clock, stored);
    } else {
        cause = history
            .iter()
            .position(|it| is_cause(&it.last, last.as_ref()));
        let known = (last.as_ref(), stored.as_ref());
        add_end(&mut all, clock, known, &recalled, cause.is_some());
    }
    all.last_disconnect = last;
    let has_no_limit = stored.is_some() && matches!(&queue, Some(Ok(it)) if !it.has_limit);
    let has_lacked_room = has_no_limit || history.iter().any(is_end_for_room);
    add_history(&mut all, history, cause);
    if has_lacked_room {
        all.advise_on_drops("persistent_full", advice::NO_ROOM);
    }
    groups::add_losses(&broker, &tenant, former, &subscriptions, &mut all).await;
    add_subscriptions(&mut all, &broker.services, &tenant, &subscriptions);
    if let Some(queue) = queue {
        add_queue(&mut all, queue);
    }
    if let Some(at_ms) = stored.as_ref().and_then(|it| it.marked_ms) {
        let text = format!(
            "The session is marked, because it has lost messages since {}. Its next CONNACK has Session Present 0.",
            time(wall_ms(clock, at_ms))
        );
        all.add(Level::Warning, "session_marked", text, advice::MARKED);
    }
    let created_at = stored.map(|it| time(wall_ms_of(clock, it.incarnation)));
    all.add_horizon(recalled.trouble_horizon(), created_at.as_deref());
    if is_state_known {
        all.tenant(&broker, &tenant).await?;
    }
    Ok(Json(all.into()))
}

/// Reports what is known about the end of the last connection. `is_explained` is as for [`add_last`].
fn add_end(
    all: &mut Findings,
    clock: &Clock,
    (last, stored): (Option<&LastDisconnect>, Option<&StoredSession>),
    recalled: &Recalled,
    is_explained: bool,
) {
    // A persistent session forgets no connection.
    let horizon = recalled.horizon().filter(|_| stored.is_none());
    match (last, stored) {
        (Some(last), _) => add_last(all, last, is_explained, horizon),
        (None, _) if is_explained => {}
        (None, Some(stored)) => add_unrecorded(all, clock, stored),
        (None, None) => add_unknown(all, recalled),
    }
}

fn add_state(all: &mut Findings, client: &str, found: &Result<Found, Problem>) {
    match found {
        Ok(Found {
            connection: Some(connection),
            ..
        }) => {
            let (node, since) = (connection.node(), time(connection.connected_ms));
            let text = format!("{client} is connected to node {node} since {since}.");
            all.ok("connected", text);
        }
        Ok(Found { stored, .. }) => {
            let has = if stored.is_some() { "a" } else { "no" };
            let text = format!("{client} is not connected, and has {has} persistent session.");
            all.add(Level::Warning, "not_connected", text, "");
        }
        Err(Problem { detail, .. }) => {
            let text = format!("It is unknown whether {client} is connected: {detail}.");
            all.add(
                Level::Warning,
                "state_unknown",
                text,
                "Run `bifrust status`.",
            );
        }
    }
}

/// Reports the subscriptions that are granted, but get no messages.
fn add_subscriptions(
    all: &mut Findings,
    services: &Services,
    tenant: &TenantName,
    subscriptions: &[ListedSubscription],
) {
    for subscription in subscriptions {
        all.add_dormant(Level::Warning, subscription);
    }
    let why =
        (subscriptions.iter()).find_map(|it| services.why_sys_is_silent(tenant, it.filter.plain()));
    all.add_silent_sys(Level::Warning, why);
}

/// After a restart has emptied the history, a full queue is the only sign of lost messages.
fn add_queue(all: &mut Findings, queue: Result<Queue, Problem>) {
    match queue {
        Ok(Queue {
            size,
            advice_if_full: Some(advice),
            ..
        }) => {
            let text = format!(
                "The client's queue is full: {size}. Messages may have been dropped or refused."
            );
            all.add(Level::Warning, "queue_full", text, advice);
        }
        Ok(_) => {}
        Err(Problem { detail, .. }) => {
            let text = format!("It is unknown whether the client's queue is full: {detail}.");
            all.add(
                Level::Warning,
                "queue_unknown",
                text,
                "Run `bifrust status`.",
            );
        }
    }
}

/// Whether the broker has ended the session to free the disk.
fn is_end_for_room(trouble: &Trouble) -> bool {
    let detail = trouble.last.detail.as_deref().unwrap_or_default();
    trouble.last.step == "session_ended" && detail.contains("the disk is nearly full")
}

/// Whether trouble keeps the client offline now. Trouble from before its last connection does not.
fn is_cause(trouble: &Happening, last: Option<&LastDisconnect>) -> bool {
    match (&*trouble.step, last) {
        ("refused" | "disconnected", None) => true,
        ("refused", Some(last)) => trouble.at >= last.at,
        ("disconnected", Some(last)) => is_same_end(last, trouble) || trouble.at > last.at,
        _ => false,
    }
}

/// `is_explained`: an entry of the history has the cause, with more details and its own advice.
fn add_last(
    all: &mut Findings,
    last: &LastDisconnect,
    is_explained: bool,
    horizon: Option<(&str, &str)>,
) {
    let is_normal = matches!(
        end_reason(last),
        EndReason::Disconnect | EndReason::Created | EndReason::Restored
    );
    let level = if is_normal || is_explained {
        Level::Warning
    } else {
        Level::Problem
    };
    let advice = if is_explained { "" } else { advice_after(last) };
    all.add(
        level,
        "last_disconnect",
        sentence(last, "The last connection"),
        advice,
    );
    if let Some((horizon, why)) = horizon.filter(|(at, _)| **at > *last.at) {
        let text = format!(
            "A later connection that ended before {horizon} may be forgotten, because {why}."
        );
        all.add(Level::Warning, "history_incomplete", text, "");
    }
}

/// The session still names a connection, but no node has it.
fn add_unreported(all: &mut Findings, clock: &Clock, stored: &StoredSession) {
    let (node, since) = (
        stored.node.id,
        time(wall_ms_of(clock, stored.connected_at.0)),
    );
    let from = stored
        .address
        .map(|it| format!(" from {it}"))
        .unwrap_or_default();
    let began = format!("The last connection{from} to node {node} began at {since}");
    if (all.missing_nodes.iter()).any(|it| it.node == node.to_string()) {
        let text = format!("{began}. That node is down or cannot be reached.");
        let advice = "Run `bifrust status`. The client has to connect to another node.";
        all.add(Level::Problem, "node_down", text, advice);
    } else {
        let text = format!(
            "{began}. It has just ended, or the node was restarted; the reason is not stored yet."
        );
        all.add(
            Level::Warning,
            "disconnecting",
            text,
            "Ask again in a few seconds.",
        );
    }
}

/// Sessions in old data folders have no record of the end of their last connection.
fn add_unrecorded(all: &mut Findings, clock: &Clock, stored: &StoredSession) {
    let (node, since) = (
        stored.node.id,
        time(wall_ms_of(clock, stored.connected_at.0)),
    );
    let text = format!(
        "The last connection to node {node} began at {since}. The reason for its end was not recorded."
    );
    all.add(Level::Warning, "no_history", text, "");
}

/// Says what it means that nothing is known.
fn add_unknown(all: &mut Findings, recalled: &Recalled) {
    let forgotten = match recalled.horizon() {
        Some((at, why)) => format!("ended before {at}, where the history begins because {why}"),
        None => "is not remembered".to_owned(),
    };
    let elsewhere = match &all.missing_nodes[..] {
        [] => "a node that has been stopped".to_owned(),
        [one] => format!("node {}, which does not answer", one.node),
        several => format!("one of the {} nodes that do not answer", several.len()),
    };
    let text = format!(
        "No connection of this client is known. Either it has never connected to this tenant, or its last connection \
         {forgotten}, or it was connected to {elsewhere}."
    );
    all.add(Level::Warning, "no_history", text, advice::NO_HISTORY);
}

/// `cause` is the position of the entry that keeps the client offline.
fn add_history(all: &mut Findings, history: Vec<Trouble>, cause: Option<usize>) {
    for (position, trouble) in history.into_iter().enumerate() {
        let level = if cause == Some(position) {
            Level::Problem
        } else {
            Level::Warning
        };
        all.add_trouble(level, "The client", trouble);
    }
}
