//! Answers that several connections wait for: changed routes, and room for pages of retained messages.

use bifrust_dist::RouteError;
use bifrust_model::{Event, EventKind, TenantNumber};
use bifrust_mqtt_codec::ReasonCode;

use crate::shard::Shard;
use crate::subscriptions::RouteStep;

impl Shard {
    /// Handles the result of a call that has changed the routes of these filters.
    pub(crate) fn routed(
        &mut self,
        tenant: TenantNumber,
        filters: &[usize],
        result: &Result<(), RouteError>,
    ) {
        let is_refused = result.as_ref().is_err_and(|error| error.is_temporary());
        let mut has_ended = false;
        for &at in filters {
            if is_refused && let Some(step) = self.subscriptions.step_under_way(at) {
                if self.route_calls.refused(tenant, (at, step)) {
                    self.retry_route_later(at);
                }
            } else {
                self.route_calls.ended(tenant);
                self.route_ended(at, result);
                has_ended = true;
            }
        }
        if has_ended {
            self.call_routes();
        }
    }

    fn route_ended(&mut self, at: usize, result: &Result<(), RouteError>) {
        if let Err(error) = result {
            // Clients can cause these errors, so there is an event instead of a log line.
            tracing::debug!(%error, "cannot add or remove the route of a subscription");
        }
        let failure = result.as_ref().err().map(|error| match error {
            RouteError::GroupFull => ReasonCode::QUOTA_EXCEEDED,
            _ => ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR,
        });
        let (step, waiters) = self.subscriptions.routed(at, failure.is_none());
        if let (RouteStep::RetryRemoval, Err(error), Some((_, filter))) =
            (&step, result, self.subscriptions.filter(at))
        {
            let services = &self.edge.services;
            services.events.emit(EventKind::UnmatchError, || {
                let event = Event::new(EventKind::UnmatchError, services.clock.event_stamp());
                event.detail(format!("{filter}: {error}"))
            });
        }
        self.step_route(at, step);
        for seat in waiters {
            self.filter_routed(seat, at, failure);
        }
    }

    /// Lets the connections that have waited read their pages, before the one whose page has arrived.
    pub(crate) fn page_ended(&mut self, tenant: TenantNumber, messages: usize) {
        self.pace.end(tenant, messages);
        while let Some(seat) = self.pace.next(tenant, self.page_window(tenant)) {
            if let Some(scans) = self.scans(seat) {
                scans.is_queued = false;
                self.read_page(seat.slot);
            }
        }
    }
}
