//! Events and records that need no connection.

use std::sync::Arc;

use bifrust_model::{ClientInfo, Event, EventKind, Message};
use bifrust_mqtt_codec::ReasonCode;

use super::Context;
use super::exchanges::Exchanges;
use crate::connection::ending::Ending;
use crate::diagnosis::{Entry, Step, Subject};
use crate::metrics::Drop;
use crate::refusals::Sender;
use crate::reports::{dropped_kind, subject};
use crate::session::queue::Outgoing;
use crate::session::share::Shared;

impl Context {
    /// Emits an event about a client whose session is not available.
    pub(crate) fn emit_client(
        &self,
        client: &Arc<ClientInfo>,
        kind: EventKind,
        more: impl FnOnce(Event) -> Event,
    ) {
        let services = &self.edge.services;
        services.events.emit(kind, || {
            more(Event::new(kind, services.clock.event_stamp()).client(client))
        });
    }

    pub(crate) fn drop_shared(&mut self, shared: &Shared, reason: Drop, detail: &str) {
        self.metrics.dropped(reason);
        let services = &self.edge.services;
        let publication = &shared.publication;
        let kind = dropped_kind(publication.message.qos);
        let (tenant, topic) = (&publication.tenant.name, &publication.message.topic);
        let event = || {
            Event::new(kind, services.clock.event_stamp())
                .tenant(tenant)
                .topic(topic)
                .detail(format!("{}: {detail}", shared.filter))
        };
        services.events.emit(kind, event);
        let subject = Subject {
            tenant,
            client: None,
            topic: Some(topic.as_str()),
        };
        (services.diagnosis).record_sample(subject, kind, || Entry::of_event(&event()));
    }

    /// Counts a message that was still queued when the client's connection ended.
    pub(crate) fn drop_unsent(&mut self, client: &Arc<ClientInfo>, item: &Outgoing) {
        if self.left_of(&item.body).is_err() {
            self.metrics.dropped(Drop::Expired);
            return;
        }
        self.metrics.dropped(Drop::Disconnected);
        let why = "the client's connection ended before the message was sent";
        self.emit_client(client, dropped_kind(item.qos), |event| {
            event.topic(&item.body.topic).detail(why)
        });
        self.record_drop(client, &item.body, why);
    }

    /// Notices that the first trace has started, or the last one has ended.
    pub(crate) fn follow_traces(&mut self) {
        let was_tracing = self.is_tracing;
        self.is_tracing = self.edge.services.diagnosis.is_tracing();
        self.observes_deliveries =
            self.is_tracing || !self.edge.services.exports.deliveries.is_empty();
        self.is_observed = self.observes_deliveries || self.spans.is_some();
        if was_tracing && !self.is_tracing {
            self.exchanges = Exchanges::default();
        }
    }

    /// Records the end of a connection. Only traces get a normal one.
    pub(crate) fn record_end(&self, client: &ClientInfo, ending: &Ending) {
        if ending.reason == Some(ReasonCode::PACKET_TOO_LARGE) {
            (self.edge.refusals).packet(self.now_ms, Sender::of(client), &ending.detail);
        }
        let diagnosis = &self.edge.services.diagnosis;
        let entry = || Entry {
            event: Some(ending.event),
            reason: ending.reason.map(|reason| reason.0),
            detail: ending.detail.to_string(),
            ..Entry::of_client(Step::Disconnected, client)
        };
        if ending.event != EventKind::ByClient && !self.is_stopping {
            diagnosis.record(&client.tenant, entry());
        } else if self.is_tracing {
            diagnosis.trace(subject(client, None), entry);
        }
    }

    pub(crate) fn record_drop(&self, client: &ClientInfo, message: &Message, why: &str) {
        let subject = subject(client, Some(message.topic.as_str()));
        let kind = dropped_kind(message.qos);
        (self.edge.services.diagnosis).record_sample(subject, kind, || Entry {
            topic: subject.topic.map(Into::into),
            detail: why.to_owned(),
            ..Entry::of_client(Step::Dropped, client)
        });
    }
}
