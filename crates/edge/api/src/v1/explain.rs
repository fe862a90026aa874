//! Answers "why was this client refused or disconnected" and "why did this message not arrive".
//!
//! The findings come from the present state of the client, and from the history of trouble that each node keeps.

mod advice;
mod causes;
mod findings;
mod history;
mod message;
mod near;
mod roles;

use bifrust_mqtt::Diagnosis;
use serde::Deserialize;
use utoipa::IntoParams;

use self::findings::{Findings, find};
use self::history::Whose;

use super::entry::time;
use crate::caller::Caller;
use crate::clients::Found;
use crate::extract::{Json, OfTenant, Query, Running};
use crate::handler::{Routes, routes};
use crate::nodes::Nodes;
use crate::parse::client_id;
use crate::problem::Problem;
use crate::types::{Explanation, Level};

pub(super) fn routes() -> Routes {
    (Routes::new().routes(routes!(explain_client)))
        .merge(message::routes())
        .merge(causes::routes())
}

pub(super) fn serve(nodes: &Nodes, diagnosis: &Diagnosis) {
    history::serve(nodes, diagnosis);
    causes::serve(nodes, diagnosis);
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AboutClient {
    /// The client id.
    #[param(min_length = 1)]
    client_id: String,
}

/// Explain why a client was refused or disconnected
///
/// Each node remembers the recent refusals, abnormal ends of connections and dropped messages in memory, until it
/// restarts or needs the room. The tenant need not exist.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/explain/client", tag = "diagnosis", security(("key" = ["viewer"])),
    params(AboutClient),
    responses((status = 200, description = "The findings", body = Explanation)))]
async fn explain_client(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
    Query(AboutClient { client_id: id }): Query<AboutClient>,
) -> Result<Json<Explanation>, Problem> {
    let client = client_id(&id)?;
    let mut all = Findings::for_caller(&caller);
    // The history can explain a failure of the stores, so it is shown without the state too.
    let found = find(&broker, &tenant, &id).await;
    let found = found.map(|found| found.map(|(_, found)| found).unwrap_or_default());
    match &found {
        Ok(Found {
            connection: Some(connection),
            ..
        }) => {
            let (node, since) = (connection.node(), time(connection.connected_ms));
            all.ok(
                "connected",
                format!("{client:?} is connected to node {node} since {since}."),
            );
        }
        Ok(Found { stored, .. }) => {
            let has = if stored.is_some() { "a" } else { "no" };
            let text = format!("{client:?} is not connected, and has {has} stored session.");
            all.add(Level::Warning, "not_connected", text, "");
        }
        Err(problem) => {
            let text = format!(
                "It is unknown whether {client:?} is connected: {}.",
                problem.detail
            );
            all.add(
                Level::Warning,
                "state_unknown",
                text,
                "Run `bifrust status`.",
            );
        }
    }
    // Read after the state, so that it has the end of a connection that was found missing.
    let history = all
        .history(&broker, &tenant, Whose::Client(id.clone()))
        .await;
    let is_state_known = found.is_ok();
    let mut seeks_cause = !found.is_ok_and(|found| found.connection.is_some());
    if seeks_cause && history.is_empty() {
        let text = "No node remembers a refusal or an abnormal end of this client in this tenant.";
        all.add(
            Level::Warning,
            "no_history",
            text.to_owned(),
            advice::NO_HISTORY,
        );
    }
    for trouble in history {
        let is_cause = seeks_cause && matches!(&*trouble.last.step, "refused" | "disconnected");
        seeks_cause &= !is_cause;
        let level = if is_cause {
            Level::Problem
        } else {
            Level::Warning
        };
        all.add_trouble(level, "The client", trouble);
    }
    if is_state_known {
        all.tenant(&broker, &tenant).await?;
    }
    Ok(Json(all.into()))
}
