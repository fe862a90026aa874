//! Answers "why was this client refused or disconnected" and "why did this message not arrive".
//!
//! The findings come from the present state of the client, and from the history of trouble that each node keeps.

mod advice;
mod message;
mod near;

use std::future::ready;
use std::sync::Arc;

use bifrust_model::{Tenant, TenantName};
use bifrust_mqtt::Diagnosis;
use bifrust_registry::Standing;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

use super::Routes;
use super::entry::{Happening, time};
use super::page::MissingNode;
use crate::broker::Broker;
use crate::clients::{Found, Target, client_id};
use crate::extract::{Json, OfTenant, Query, Running};
use crate::nodes::{NodeRequest, Nodes};
use crate::problem::Problem;

/// Maximum number of entries of the history for one client or topic.
const HISTORY_MAX: usize = 10;

pub(super) fn routes() -> Routes {
    (Routes::new().routes(routes!(explain_client))).merge(message::routes())
}

/// `problem`: this keeps the client out or the message away. `warning`: this can, or once did. `ok`: checked, and no cause.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = FindingLevel)]
enum Level {
    Problem,
    Warning,
    Ok,
}

/// The result of one check.
#[derive(Serialize, ToSchema)]
struct Finding {
    level: Level,
    /// Names the kind of finding for programs, for example `no_subscription`.
    code: String,
    /// What was found.
    text: String,
    /// What to do about it.
    advice: Option<String>,
    /// The entry of the history on which the finding rests.
    #[serde(skip_serializing_if = "Option::is_none")]
    trouble: Option<Trouble>,
}

/// One kind of trouble of a client on one node, with its latest occurrence.
#[derive(Serialize, Deserialize, ToSchema)]
struct Trouble {
    #[serde(flatten)]
    last: Happening,
    /// When it was first recorded.
    #[schema(format = DateTime)]
    first_at: String,
    /// How often it was recorded. Trouble with messages is recorded once per second at most.
    count: u64,
}

/// What the checks have found.
#[derive(Default, Serialize, ToSchema)]
struct Explanation {
    /// In the order of the checks.
    findings: Vec<Finding>,
    /// Nodes whose history is missing.
    missing_nodes: Vec<MissingNode>,
}

impl Explanation {
    fn add(&mut self, level: Level, code: &str, text: String, advice: &str) {
        self.findings.push(Finding {
            level,
            code: code.to_owned(),
            text,
            advice: Some(advice.to_owned()).filter(|advice| !advice.is_empty()),
            trouble: None,
        });
    }

    fn ok(&mut self, code: &str, text: String) {
        self.add(Level::Ok, code, text, "");
    }

    fn add_trouble(&mut self, level: Level, whose: &str, trouble: Trouble) {
        self.findings.push(Finding {
            level,
            code: trouble.last.step.clone(),
            text: advice::sentence(whose, &trouble),
            advice: advice::of(&trouble.last).map(str::to_owned),
            trouble: Some(trouble),
        });
    }

    /// The newest trouble on all nodes, newest first.
    async fn history(&mut self, broker: &Broker, tenant: &TenantName, of: Whose) -> Vec<Trouble> {
        let tenant = tenant.to_string();
        let answers = broker.nodes.ask_all(&History { tenant, of }).await;
        if !answers.missing.is_empty() {
            self.missing_nodes = MissingNode::all(&answers.missing);
        }
        let mut all: Vec<_> = (answers.answered.into_iter()).flat_map(|it| it.1).collect();
        all.sort_by(|one, other| other.last.at.cmp(&one.last.at));
        all.truncate(HISTORY_MAX);
        all
    }

    /// The tenant, if it exists; adds a finding if it does not, or is suspended.
    async fn tenant(
        &mut self,
        broker: &Broker,
        name: &TenantName,
    ) -> Result<Option<Arc<Tenant>>, Problem> {
        let tenant = broker.find_tenant(name).await?;
        if tenant.is_none() {
            let text =
                format!("The tenant {name} does not exist: none of its clients was accepted yet.");
            let advice = "Check its name with `bifrust tenant list`. A client names its tenant in its user name, as \
                          TENANT/USER, unless the listener or the certificate does.";
            self.add(Level::Problem, "no_tenant", text, advice);
        }
        let standing = |tenant: &Arc<Tenant>| broker.services.registry.standing(tenant.number);
        if tenant.as_ref().map(standing) == Some(Standing::Suspended) {
            let text = format!("The tenant {name} is suspended, so all its clients are refused.");
            self.add(
                Level::Problem,
                "tenant_suspended",
                text,
                "An admin can end the suspension with `bifrust tenant resume`.",
            );
        }
        Ok(tenant)
    }
}

/// A client with what the cluster has of it; `None` if it has neither a connection nor a session.
async fn find<'a>(
    broker: &'a Broker,
    tenant: &TenantName,
    client: &str,
) -> Result<Option<(Target<'a>, Found)>, Problem> {
    let found = async {
        let target = Target::new(broker, tenant, client).await?;
        let found = target.find().await?;
        Ok::<_, Problem>((target, found))
    };
    match found.await {
        Err(problem) if problem.status == axum::http::StatusCode::NOT_FOUND => Ok(None),
        found => found.map(Some),
    }
}

#[derive(Serialize, Deserialize)]
enum Whose {
    Client(String),
    /// Messages of this topic that were dropped before they had one receiver.
    Topic(String),
}

/// Asks a node for its history of trouble.
#[derive(Serialize, Deserialize)]
struct History {
    tenant: String,
    of: Whose,
}

impl NodeRequest for History {
    const NAME: &'static str = "history.read";
    type Answer = Vec<Trouble>;
}

pub(super) fn serve(nodes: &Nodes, diagnosis: &Diagnosis) {
    let (diagnosis, node) = (diagnosis.clone(), nodes.own());
    nodes.serve(move |History { tenant, of }| {
        let found = TenantName::new(&tenant).map(|tenant| match &of {
            Whose::Client(client) => diagnosis.trouble_of_client(&tenant, client, HISTORY_MAX),
            Whose::Topic(topic) => diagnosis.trouble_of_topic(&tenant, topic, HISTORY_MAX),
        });
        let shown = found.into_iter().flatten().map(|trouble| Trouble {
            last: Happening::of(trouble.last, node),
            first_at: time(trouble.first_ms),
            count: trouble.count,
        });
        ready(shown.collect())
    });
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
    OfTenant(tenant): OfTenant,
    Query(AboutClient { client_id: id }): Query<AboutClient>,
) -> Result<Json<Explanation>, Problem> {
    let client = client_id(&id)?;
    let mut all = Explanation::default();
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
    Ok(Json(all))
}
