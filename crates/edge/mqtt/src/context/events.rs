//! Events and records that need no connection.

use std::sync::Arc;

use bifrust_dist::Publication;
use bifrust_inbox::EndedConnection;
use bifrust_model::{ClientInfo, Event, EventKind, Hlc};
use bifrust_mqtt_codec::ReasonCode;

use super::Context;
use crate::connection::ending::Ending;
use crate::diagnosis::{Entry, Step, Subject};
use crate::hints::CONTROL_CHARACTER_HINT;
use crate::metrics::Drop;
use crate::refusals::Sender;
use crate::reports::{EXPIRED, UNSENT, dropped_kind, subject};
use crate::session::Session;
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

    /// Puts an accepted control character into the log and into the history.
    #[cold]
    pub(crate) fn hint(&self, client: &ClientInfo, topic: Option<&str>) {
        let entry = Entry {
            topic: topic.map(str::to_owned),
            detail: CONTROL_CHARACTER_HINT.to_owned(),
            ..Entry::of_client(Step::Hint, client)
        };
        self.edge.services.diagnosis.record(&client.tenant, entry);
        let (sender, topic) = (Sender::of(client), topic.unwrap_or_default());
        (self.edge.refusals).advise(self.now_ms, sender, topic, CONTROL_CHARACTER_HINT);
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
        let entry = || Entry::of_event(&event());
        (services.diagnosis).record_frequent(subject, Some(kind), Some(reason.of(1)), entry);
    }

    /// Counts the copies of a message that expired before the shard had looked at their receivers.
    #[cold]
    pub(crate) fn drop_expired_copies(&mut self, publication: &Publication, copies: usize) {
        if copies > 0 {
            self.metrics.dropped_several(Drop::Expired, copies);
            (self.edge.services.diagnosis).record_expired(publication, copies as u64);
        }
    }

    /// Counts a message that was still queued when the client's connection ended.
    pub(crate) fn drop_unsent(&mut self, client: &Arc<ClientInfo>, item: &Outgoing) {
        if self.left_of(&item.body).is_err() {
            return self.count_drop(client, item.body.topic.as_str(), Drop::Expired, EXPIRED);
        }
        self.emit_client(client, dropped_kind(item.qos), |event| {
            event.topic(&item.body.topic).detail(UNSENT)
        });
        self.count_drop(client, item.body.topic.as_str(), Drop::Disconnected, UNSENT);
    }

    /// Notices that the first trace has started, or the last one has ended.
    pub(crate) fn follow_traces(&mut self) {
        (self.observers).set_tracing(self.edge.services.diagnosis.is_tracing());
    }

    /// Records the end of a connection. Only traces get a normal one.
    pub(crate) fn record_end(&self, client: &ClientInfo, ending: &Ending) {
        // A refused PUBLISH has its own line.
        let is_bad = matches!(
            ending.event,
            EventKind::BadPacket | EventKind::ProtocolViolation
        );
        if is_bad && !ending.is_told || ending.reason == Some(ReasonCode::PACKET_TOO_LARGE) {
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
        } else if self.observers.is_tracing() {
            diagnosis.trace(subject(client, None), entry);
        }
    }

    /// Remembers the connection of a session that ends with it, and so cannot store why its client is offline.
    pub(crate) fn remember_end(&self, session: &Session, ending: &Ending) {
        let (services, client) = (&self.edge.services, &session.client);
        let ended = EndedConnection {
            connected_ms: Hlc(session.epoch).millis(),
            ended_ms: services.clock.now_ms(),
            reason: ending.end_reason(),
            reason_code: ending.reason.map(|reason| reason.0),
            address: client.peer,
            node: services.node.id,
        };
        (services.diagnosis).remember_end(&client.tenant, client.client.as_str(), ended);
    }

    /// Counts a dropped message in the metrics and in the node's history. Its only event is the sum of drops.
    pub(crate) fn count_drop(&mut self, client: &ClientInfo, topic: &str, reason: Drop, why: &str) {
        self.metrics.dropped(reason);
        let (subject, dropped) = (subject(client, Some(topic)), Some(reason.of(1)));
        (self.edge.services.diagnosis).record_frequent(subject, None, dropped, || Entry {
            topic: Some(topic.into()),
            detail: why.to_owned(),
            ..Entry::of_client(Step::Dropped, client)
        });
    }
}
