//! The whole service on a simulated node.

use std::sync::Arc;

use bifrust_dist::Dist;
use bifrust_kv::Node;
use bifrust_plugin_api::{Events, Meters, NoMeters};
use bifrust_registry::Registry;
use bifrust_usage::Usage;

use crate::metrics::Metrics;
use crate::server::{Reporting, Tasks};
use crate::{Config, Inbox, OpenError};

/// The service of a simulated node, without threads.
pub struct Service {
    /// What connections use.
    pub inbox: Inbox,
    tasks: Tasks,
}

impl Service {
    /// Opens the sessions. What tenants have stored is not counted.
    pub fn open(
        node: &Node,
        dist: Dist,
        registry: Registry,
        events: Events,
        config: Config,
    ) -> Result<Self, OpenError> {
        Self::open_counted(node, dist, registry, events, config, None, &NoMeters)
    }

    /// Like [`Self::open`]. With `usage`, the rows in the node's store are counted whenever a leadership begins.
    pub fn open_counted(
        node: &Node,
        dist: Dist,
        registry: Registry,
        events: Events,
        config: Config,
        usage: Option<Usage>,
        meters: &dyn Meters,
    ) -> Result<Self, OpenError> {
        let clock = node.clock().clone();
        let reporting = Reporting {
            events,
            metrics: Metrics::new(meters),
            usage,
        };
        let (routes, tenants) = (Arc::new(dist), Arc::new(registry));
        let (inbox, tasks) = Inbox::assemble(node, routes, tenants, clock, reporting, config)?;
        Ok(Self { inbox, tasks })
    }

    /// Begins the tasks that are due: wills, expiry, repairs of routes. To be called often.
    pub fn begin_tasks(&self) {
        while let Some(task) = self.tasks.hub.timer.next() {
            self.tasks.begin(task);
        }
    }
}
