//! The whole service on a simulated node.

use std::sync::Arc;

use bifrust_dist::Dist;
use bifrust_kv::Node;
use bifrust_model::{Tenant, TenantNumber};
use bifrust_plugin_api::{Events, NoMeters};

use crate::metrics::Metrics;
use crate::server::{Chores, Reporting, Tenants};
use crate::{Config, Inbox, OpenError};

/// The service of a simulated node, without threads.
pub struct Service {
    /// What connections use.
    pub inbox: Inbox,
    chores: Chores,
}

struct OneTenant(Arc<Tenant>);

impl Tenants for OneTenant {
    fn tenant(&self, number: TenantNumber) -> Option<Arc<Tenant>> {
        (number == self.0.number).then(|| self.0.clone())
    }
}

impl Service {
    /// Opens the sessions of a single tenant.
    pub fn open(node: &Node, dist: Dist, tenant: Arc<Tenant>) -> Result<Self, OpenError> {
        let clock = node.clock().clone();
        let reporting = Reporting {
            events: Events::new(Vec::new()),
            metrics: Metrics::new(&NoMeters),
            usage: None,
        };
        let (routes, tenants) = (Arc::new(dist), Arc::new(OneTenant(tenant)));
        let (inbox, chores) =
            Inbox::assemble(node, routes, tenants, clock, reporting, Config::default())?;
        Ok(Self { inbox, chores })
    }

    /// Begins the chores that are due: wills, expiry, repairs of routes. To be called often.
    pub fn begin_chores(&self) {
        while let Some(chore) = self.chores.hub.timer.next() {
            self.chores.begin(chore);
        }
    }
}
