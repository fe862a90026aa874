//! Resource quotas of tenants.

use bifrust_model::Tenant;

/// A limited resource of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Resource {
    /// Simultaneous connections.
    TotalConnections,
    /// CONNECTs per second.
    TotalConnectPerSecond,
    /// Persistent sessions.
    TotalPersistentSessions,
    /// Topics with a retained message.
    TotalRetainTopics,
}

/// Decides whether a tenant may use more of a resource.
pub trait Quotas: Send + Sync {
    /// Whether the tenant may use one more unit.
    fn has(&self, tenant: &Tenant, resource: Resource) -> bool;
}

/// No limits for any tenant.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unlimited;

impl Quotas for Unlimited {
    fn has(&self, _tenant: &Tenant, _resource: Resource) -> bool {
        true
    }
}
