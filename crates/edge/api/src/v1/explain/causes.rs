//! The recent trouble of all clients of a tenant, by its cause.

use std::collections::BTreeMap;
use std::future::ready;

use bifrust_management::access::caller::Caller;
use bifrust_management::nodes::{NodeRequest, Nodes};
use bifrust_model::TenantName;
use bifrust_mqtt::Diagnosis;
use futures_util::future::join;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::advice;
use super::last_connection::Recalled;
use crate::extract::{Json, OfTenant, Running};
use crate::handler::{Routes, routes};
use crate::types::{Cause, MissingNode, Trouble};
use crate::v1::entry::{audience, cause_of, trouble_of};

const EXAMPLES_MAX: usize = 5;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(list_problems))
}

#[derive(Serialize, Deserialize)]
struct Causes {
    tenant: String,
    /// Whether the caller has a key of one tenant.
    is_of_tenant: bool,
}

impl NodeRequest for Causes {
    const NAME: &'static str = "history.causes";
    type Answer = Vec<Cause>;
}

pub(super) fn serve(nodes: &Nodes, diagnosis: &Diagnosis) {
    let (diagnosis, node) = (diagnosis.clone(), nodes.own());
    nodes.serve(move |request: Causes| {
        let audience = audience(request.is_of_tenant);
        let found = TenantName::new(&request.tenant)
            .map(|it| diagnosis.causes(&it, audience, EXAMPLES_MAX));
        let shown = found.into_iter().flatten().map(|cause| {
            let examples: Vec<_> = cause
                .examples
                .into_iter()
                .map(|it| trouble_of(it, node, audience))
                .collect();
            Cause {
                count: cause.count,
                clients: cause.entries,
                advice: examples.first().and_then(|it| advice::for_client(&it.last)),
                examples,
            }
        });
        ready(shown.collect())
    });
}

/// The recent trouble of a tenant.
#[derive(Serialize, ToSchema)]
// Generated clients know the type by this name.
#[schema(as = ClusterPage_Cause)]
struct CauseList {
    items: Vec<Cause>,
    /// Always null.
    next: Option<String>,
    /// The nodes that gave no answer. If there are any, the list is incomplete.
    missing_nodes: Vec<MissingNode>,
    /// Earlier trouble may be forgotten, because a node was started then or needed the room.
    #[schema(format = DateTime)]
    complete_since: Option<String>,
}

/// List the recent refusals and drops of a tenant, grouped by cause
///
/// Dropped messages are counted one by one. Each node remembers its part in memory, until it restarts or needs the room. The list has only one page. The tenant need
/// not exist.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/problems", tag = "diagnosis", security(("key" = ["viewer"])),
    responses((status = 200, description = "The causes, the most recent first", body = CauseList)))]
async fn list_problems(
    Running(broker): Running,
    caller: Caller,
    OfTenant(tenant): OfTenant,
) -> Json<CauseList> {
    let request = Causes {
        tenant: tenant.to_string(),
        is_of_tenant: caller.tenant.is_some(),
    };
    let (answers, recalled) = join(
        broker.nodes.ask_all(&request),
        Recalled::by_all(&broker, &tenant, ""),
    )
    .await;
    let mut merged = BTreeMap::new();
    for mut cause in answers.answered.into_iter().flat_map(|(_, it)| it) {
        let Some(Trouble { last, .. }) = cause.examples.first() else {
            continue;
        };
        let key = cause_of(last);
        if let Some(Cause {
            count,
            clients,
            examples,
            ..
        }) = merged.remove(&key)
        {
            cause.count += count;
            cause.clients += clients;
            cause.examples.extend(examples);
            cause
                .examples
                .sort_by(|one, other| other.last.at.cmp(&one.last.at));
            cause.examples.truncate(EXAMPLES_MAX);
        }
        merged.insert(key, cause);
    }
    let mut causes: Vec<_> = merged.into_values().collect();
    causes.sort_by(|one, other| other.examples[0].last.at.cmp(&one.examples[0].last.at));
    Json(CauseList {
        items: causes,
        next: None,
        missing_nodes: MissingNode::all(&answers.missing),
        complete_since: recalled.trouble_horizon().map(|(at, _)| at.to_owned()),
    })
}
