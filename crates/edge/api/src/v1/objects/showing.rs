//! Shows objects without their secrets, and with what the nodes report of them.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bifrust_formats::fields::Tenant;
use bifrust_formats::paging::Paging;
use bifrust_management::broker::Broker;
use bifrust_management::nodes::{NodeRequest, Nodes};
use bifrust_management::registry;
use bifrust_model::{NodeId, TenantName};
use bifrust_objects::{Objects, Report, needs_self_service, shown_fields};
use bifrust_registry::{Item, Kind, Object, Target};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::problem::Problem;
use crate::types::{Page, TenantObject};
use crate::v1::roles::{Uses, joined, placeholder_warning_in};

/// Asks a node how the objects of a tenant fare.
#[derive(Serialize, Deserialize)]
struct ReadReports(Tenant);

#[derive(Serialize, Deserialize)]
pub(crate) struct Reported {
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) report: Report,
}

impl NodeRequest for ReadReports {
    const NAME: &'static str = "objects.reports";
    /// Short, because the answer to a change waits for it.
    const TIMEOUT: Duration = Duration::from_millis(500);
    type Answer = Vec<Reported>;
}

pub(crate) fn serve(nodes: &Nodes, objects: Arc<Objects>) {
    super::key_files::serve(nodes, objects.clone());
    nodes.serve(move |ReadReports(tenant)| {
        let owned = objects.of(&tenant.0);
        let all = Kind::OBJECTS.into_iter().flat_map(|kind| owned.all(kind));
        ready(
            all.map(|it| Reported {
                kind: it.kind.name().to_owned(),
                name: it.name.to_string(),
                report: it.report(),
            })
            .collect(),
        )
    });
}

/// The reports of the nodes that answer.
pub(crate) async fn reports(broker: &Broker, tenant: &TenantName) -> Vec<(NodeId, Reported)> {
    let answers = broker
        .nodes
        .ask_all(&ReadReports(Tenant(tenant.clone())))
        .await
        .answered;
    (answers
        .into_iter()
        .flat_map(|(node, all)| all.into_iter().map(move |it| (node, it))))
    .collect()
}

async fn reports_of(
    broker: &Broker,
    owner: Option<&TenantName>,
    kind: Kind,
) -> Vec<(NodeId, Reported)> {
    match owner {
        Some(tenant) if needs_self_service(kind) => reports(broker, tenant).await,
        _ => Vec::new(),
    }
}

pub(super) async fn page(
    broker: &Broker,
    owner: Option<TenantName>,
    kind: Kind,
    paging: &Paging,
) -> Result<Page<TenantObject>, Problem> {
    let registry = &broker.services.registry;
    (owner.iter())
        .try_for_each(|it| registry::existing(registry, &Target::tenant(it)).map(drop))?;
    let reports = reports_of(broker, owner.as_ref(), kind).await;
    let uses = uses_of(broker, owner.as_ref(), kind);
    let show = |target, item: Item| {
        Some(shown(
            broker,
            target,
            item.object()?,
            &reports,
            uses.as_ref(),
        ))
    };
    Ok(registry::page(
        registry,
        kind,
        owner.as_ref(),
        paging,
        show,
    )?)
}

pub(super) async fn one(broker: &Broker, target: Target) -> Result<TenantObject, Problem> {
    let item = registry::find(&broker.services.registry, &target).await?;
    let object = item.object().ok_or_else(|| registry::missing(&target))?;
    Ok(with_reports(broker, target, object).await)
}

pub(super) async fn with_reports(broker: &Broker, target: Target, object: &Object) -> TenantObject {
    let reports = reports_of(broker, target.tenant.as_ref(), target.kind).await;
    let uses = uses_of(broker, target.tenant.as_ref(), target.kind);
    shown(broker, target.clone(), object, &reports, uses.as_ref())
}

fn uses_of<'a>(broker: &'a Broker, owner: Option<&'a TenantName>, kind: Kind) -> Option<Uses<'a>> {
    (owner.filter(|_| kind == Kind::Role)).map(|it| Uses::of(&broker.services.registry, it))
}

fn shown(
    broker: &Broker,
    Target { tenant, kind, name }: Target,
    object: &Object,
    reports: &[(NodeId, Reported)],
    uses: Option<&Uses<'_>>,
) -> TenantObject {
    let own = reports
        .iter()
        .filter(|(_, it)| it.kind == kind.name() && it.name == name);
    let works_somewhere = own.clone().any(|(_, it)| it.report.problem.is_none());
    let problem = own.clone().find_map(|(node, it)| {
let why = it.report.problem.clone()?;
Some(if works_somewhere { format!("the operator has to give the node {node} the same self_service as the others; it says: {why}") } else { why })
});
    let own: Vec<_> = own.map(|(_, it)| &it.report).collect();
    let (last_error_at, last_error) = own
        .iter()
        .filter_map(|it| it.last_error.clone())
        .max()
        .unzip();
    let fields = shown_fields(object);
    let default_roles = (tenant.as_ref().filter(|_| kind == Kind::Authority))
        .map(|it| broker.objects.default_roles(it))
        .filter(|names| !names.is_empty());
    let placeholders = placeholder_warning_in(&fields);
    let owned = tenant.map(|it| broker.objects.of(&it));
    let entry = owned.as_ref().and_then(|it| it.find(kind, &name).cloned());
    let of_authority = (owned.filter(|_| kind == Kind::Authority))
        .and_then(|it| bifrust_objects::authority_warning(&it, &name));
    let flaw = own.iter().find_map(|it| it.warning.clone());
    let mut facts = entry.as_ref().map_or_else(|| json!({}), |it| it.facts());
    if let Some((_, newest)) = own.iter().filter_map(|it| it.confirmation.clone()).max() {
        facts["confirmation"] = newest.into();
    }
    if let Some(names) = default_roles {
        facts["default_roles"] = names.into();
    }
    let facts = uses.map_or(facts, |it| it.facts(broker, &name));
    TenantObject {
        name,
        fields,
        facts,
        problem: entry.and_then(|it| it.lapse()).or(problem),
        warning: joined(of_authority.into_iter().chain(flaw).chain(placeholders)),
        ended_sessions: None,
        succeeded: own.iter().map(|it| it.succeeded).sum(),
        failed: own.iter().map(|it| it.failed).sum(),
        last_error,
        last_error_at,
    }
}
