//! The newest records of the audit log.

use crate::audit_records::{ReadAudit, ReadTenantAudit};
use crate::extract::{Json, OfTenant, Query, Running};
use crate::handler::{Routes, routes};
use crate::nodes::Answers;
use crate::page::Longest;
use crate::problem::Problem;
use crate::types::{AuditRecord, ClusterPage};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_audit_records))
        .routes(routes!(list_tenant_audit_records))
}

/// List the newest records of the audit log
///
/// Until it restarts, each node keeps its last 200 changes by operators, 200 by tenants, and 200 logins and denials.
/// `api.audit_file` has all of them. The list has only one page.
#[utoipa::path(get, path = "/v1/audit", tag = "keys", security(("key" = ["admin"])), params(Longest),
    responses((status = 200, description = "The records, newest first", body = ClusterPage<AuditRecord>)))]
async fn list_audit_records(
    Running(broker): Running,
    Query(longest): Query<Longest>,
) -> Result<Json<ClusterPage<AuditRecord>>, Problem> {
    let limit = longest.limit()?;
    Ok(newest(broker.nodes.ask_all(&ReadAudit).await, limit))
}

/// List the newest records of a tenant's audit log
///
/// It has the requests of the tenant's keys, and the operator's changes of the tenant, except by a document. Until it restarts,
/// each node keeps up to 200 changes and 200 logins and denials of a tenant. The list has only one page.
#[utoipa::path(get, path = "/v1/tenants/{tenant}/audit", tag = "keys", security(("key" = ["admin"])), params(Longest),
    responses((status = 200, description = "The records, newest first", body = ClusterPage<AuditRecord>)))]
async fn list_tenant_audit_records(
    Running(broker): Running,
    OfTenant(name): OfTenant,
    Query(longest): Query<Longest>,
) -> Result<Json<ClusterPage<AuditRecord>>, Problem> {
    let (limit, tenant) = (
        longest.limit()?,
        super::usage::number_of(&broker.services.registry, &name)?,
    );
    Ok(newest(
        broker.nodes.ask_all(&ReadTenantAudit(tenant.0)).await,
        limit,
    ))
}

fn newest(answers: Answers<Vec<AuditRecord>>, limit: usize) -> Json<ClusterPage<AuditRecord>> {
    let mut all: Vec<_> = answers
        .answered
        .into_iter()
        .flat_map(|(_, it)| it)
        .collect();
    all.sort_by(|one, other| other.time.cmp(&one.time));
    all.truncate(limit);
    Json(ClusterPage::new(all, None, &answers.missing))
}
