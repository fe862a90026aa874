//! Passes each event to the queues of the sinks that want it.

use std::collections::HashSet;
use std::sync::Arc;

use bifrust_model::{Event, EventKind, TenantName};
use bifrust_mqtt::{Activity, ActivitySink};
use bifrust_plugin_api::{EventSet, EventSink};

use crate::queue::Queue;
use crate::record::{Record, Report};
use crate::tenants::TenantSinks;
use crate::{EventTypes, topic};

/// The filter and the queue of one sink.
pub(crate) struct Inlet {
    pub(crate) types: EventTypes,
    pub(crate) tenants: Option<HashSet<TenantName>>,
    pub(crate) is_topic: bool,
    pub(crate) queue: Arc<Queue<Record>>,
}

impl Inlet {
    fn wants(&self, report: Report<'_>) -> bool {
        let tenant = report.event.tenant.as_ref();
        let is_listed = |listed: &HashSet<_>| tenant.is_some_and(|name| listed.contains(name));
        self.types.contains(report.event_type()) && self.tenants.as_ref().is_none_or(is_listed)
    }

    pub(crate) fn offer(&self, report: Report<'_>) {
        let tenant = report.event.tenant.as_ref();
        // Anybody can claim a tenant's name, so such events neither take its room nor reach its clients.
        let lane = self.queue.lane_of(tenant.filter(|_| !report.is_claimed()));
        // Only the lanes of tenants have topics.
        if self.is_topic && (lane.is_none() || topic::may_loop(report)) {
            return;
        }
        self.queue.offer(lane, report.bytes(), || {
            let mut record = report.to_record();
            if self.is_topic {
                record.hide_from_clients();
            }
            record
        });
    }
}

/// The inlets of all sinks. Clones share them.
#[derive(Clone)]
pub(crate) struct Inlets {
    pub(crate) configured: Arc<[Inlet]>,
    pub(crate) of_tenants: Option<Arc<TenantSinks>>,
}

impl Inlets {
    fn offer(&self, report: Report<'_>) {
        let mut is_published = false;
        for inlet in self.configured.iter().filter(|inlet| inlet.wants(report)) {
            inlet.offer(report);
            is_published |= inlet.is_topic;
        }
        // Tenants cannot choose the events of deliveries, so these need no search for their sinks.
        if let (Some(sinks), None) = (&self.of_tenants, report.delivery()) {
            sinks.offer(report, is_published);
        }
    }
}

impl EventSink for Inlets {
    fn interests(&self) -> EventSet {
        let all = self
            .configured
            .iter()
            .chain(self.of_tenants.as_ref().map(|it| &it.topics));
        all.map(|inlet| inlet.types.kinds)
            .fold(EventSet::NONE, EventSet::union)
    }

    fn accept(&self, event: &Event) {
        if event.kind == EventKind::ClientConnected {
            return; // It also arrives as an activity, which has the epoch.
        }
        self.offer(Report {
            event,
            activity: None,
            epoch: None,
        });
    }
}

impl ActivitySink for Inlets {
    fn accept(&self, activity: Activity<'_>, epoch: Option<u64>, event: &Event) {
        self.offer(Report {
            event,
            activity: Some(activity),
            epoch,
        });
    }
}
