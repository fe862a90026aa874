//! Answers that several connections wait for: changed routes, and room for pages of retained messages.

use bifrust_dist::RouteError;
use bifrust_model::{Event, EventKind, TenantNumber};
use bifrust_mqtt_codec::ReasonCode;

use super::Fanout;
use crate::client::Connected;
use crate::subscriptions::RouteStep;

impl Fanout<'_> {
    /// Handles the result of a call that has changed the routes of these filters.
    pub(crate) fn routes_changed(
        &mut self,
        tenant: TenantNumber,
        filters: &[usize],
        result: &Result<(), RouteError>,
    ) {
        let is_refused = result.as_ref().is_err_and(|error| error.is_temporary());
        let mut has_ended = false;
        for &at in filters {
            if is_refused && let Some(step) = self.cx.subscriptions.step_under_way(at) {
                if self.cx.route_calls.refused(tenant, (at, step)) {
                    self.cx.retry_route_later(at);
                }
            } else {
                self.cx.route_calls.ended(tenant);
                self.route_ended(at, result);
                has_ended = true;
            }
        }
        if has_ended {
            self.cx.call_routes();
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
        let (step, waiters) = self.cx.subscriptions.routed(at, failure.is_none());
        if let (RouteStep::RetryRemoval, Err(error), Some((_, filter))) =
            (&step, result, self.cx.subscriptions.filter(at))
        {
            let services = &self.cx.edge.services;
            services.events.emit(EventKind::UnmatchError, || {
                let event = Event::new(EventKind::UnmatchError, services.clock.event_stamp());
                event.detail(format!("{filter}: {error}"))
            });
        }
        self.cx.step_route(at, step);
        for id in waiters {
            self.serve::<Connected>(id, |client| client.filter_routed(at, failure));
        }
    }

    /// A page with this many retained messages has arrived. Lets the connections that have waited read theirs, before
    /// the one whose page it is.
    pub(crate) fn page_ended(&mut self, tenant: TenantNumber, messages: usize) {
        self.cx.pace.end(tenant, messages);
        while let Some(id) = self.cx.pace.next(tenant, self.cx.page_window(tenant)) {
            if let Some(mut client) = self.client::<Connected>(id) {
                client.read_queued_page();
            }
        }
    }
}
