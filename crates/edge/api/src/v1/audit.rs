//! The newest records of the audit log.

use std::collections::HashSet;
use std::time::Duration;

use bifrust_formats::paging::Longest;
use bifrust_management::access::caller::Caller;
use bifrust_management::access::holder::Holder;
use bifrust_management::audit::records::{ReadAudit, ReadTenantAudit};
use bifrust_management::broker::Broker;
use bifrust_management::outage::{self, answer};
use bifrust_model::TenantNumber;

use crate::extract::{Json, OfTenant, Query, Running, with_json};
use crate::handler::{Routes, routes};
use crate::problem::Problem;
use crate::types::{AuditRecord, ClusterPage, MissingNode};

/// Maximum time for the registry's answer.
const READ_WITHIN: Duration = Duration::from_secs(5);

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_audit_records))
        .routes(routes!(list_tenant_audit_records))
}

/// List the newest records of the audit log
///
/// The cluster stores the last 1,000 changes by operators, 1,000 by tenants, 200 logins of each, 200 published messages, and
/// 200 denied or invalid requests; fewer if the records are large. `api.audit_file` has all of them. The list has only one page.
#[utoipa::path(get, path = "/v1/audit", tag = "keys", security(("key" = ["admin"])), params(Longest),
    responses((status = 200, description = "The records, newest first", body = ClusterPage<AuditRecord>)))]
async fn list_audit_records(
    Running(broker): Running,
    caller: Caller,
    Query(longest): Query<Longest>,
) -> Result<Json<ClusterPage<AuditRecord>>, Problem> {
    newest(&broker, &caller, None, longest.limit()?).await
}

/// List the newest records of a tenant's audit log
///
/// The log has the requests of the tenant's keys, and the operator's changes of the tenant, also those by a document. It
/// is stored with the same limits as the cluster's log, which each tenant has for itself. The list has only one page.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/audit", tag = "keys", security(("key" = ["admin"])), params(Longest),
    responses((status = 200, description = "The records, newest first", body = ClusterPage<AuditRecord>)))]
async fn list_tenant_audit_records(
    Running(broker): Running,
    caller: Caller,
    OfTenant(name): OfTenant,
    Query(longest): Query<Longest>,
) -> Result<Json<ClusterPage<AuditRecord>>, Problem> {
    let (limit, tenant) = (
        longest.limit()?,
        super::usage::number_of(&broker.services.registry, &name)?,
    );
    newest(&broker, &caller, Some(tenant), limit).await
}

async fn newest(
    broker: &Broker,
    caller: &Caller,
    tenant: Option<TenantNumber>,
    limit: usize,
) -> Result<Json<ClusterPage<AuditRecord>>, Problem> {
    // The nodes are asked first. A record that they no longer have is stored by then.
    let waiting = match tenant {
        Some(tenant) => broker.nodes.ask_all(&ReadTenantAudit(tenant.0)).await,
        None => broker.nodes.ask_all(&ReadAudit).await,
    };
    let stored = answer(outage::REGISTRY, READ_WITHIN, |done| {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        broker.services.registry.audit_records(tenant, limit, done);
    });
    let stored = stored.await.flatten();
    let mut missing_nodes = MissingNode::all(&waiting.missing);
    if stored.is_none() {
        let why = "cannot read the stored records, because the registry does not answer";
        missing_nodes.push(MissingNode::new(broker.nodes.own(), why));
    }
    let stored = stored.unwrap_or_default();
    let bytes = stored.iter().map(bytes::Bytes::len).sum();
    let items = with_json(Holder::of(caller), bytes, move || {
        let stored = stored.iter().flat_map(|json| serde_json::from_slice(json));
        let waiting = waiting.answered.into_iter().flat_map(|(_, it)| it);
        let mut all: Vec<AuditRecord> = stored.chain(waiting).collect();
        // Reversed, so that records of the same millisecond end up newest first too.
        all.reverse();
        all.sort_by(|one, other| other.time.cmp(&one.time));
        let mut seen = HashSet::new();
        all.retain(|record| record.id.is_empty() || seen.insert(record.id.clone()));
        all.truncate(limit);
        all
    });
    Ok(Json(ClusterPage {
        items: items.await?,
        next: None,
        missing_nodes,
    }))
}
