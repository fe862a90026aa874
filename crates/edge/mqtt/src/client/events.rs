//! Emits events about connections.

use std::cell::LazyCell;
use std::fmt::Display;
use std::sync::Arc;

use bifrust_model::{ClientInfo, Event, EventKind, Topic};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_retain::RetainError;
use bifrust_usage::Exceeded;

use super::{Client, WithSession};
use crate::connection::closing::Closing;
use crate::connection::ending::Ending;
use crate::diagnosis::Entry;
use crate::metrics::{Drop, Dropped};
use crate::reports::{is_trouble, subject};
use crate::services::Services;

/// Emits events. Those about the trouble of a known client also go into the node's history.
pub(super) struct Reporter<'a> {
    pub(super) services: &'a Services,
    pub(super) client: Option<&'a Arc<ClientInfo>>,
}

impl Reporter<'_> {
    /// If the event stands for `dropped` messages, the caller counts them in the metrics.
    pub(super) fn emit(
        &self,
        kind: EventKind,
        dropped: Option<Dropped>,
        more: impl FnOnce(Event) -> Event,
    ) {
        let event = LazyCell::new(|| {
            let event = Event::new(kind, self.services.clock.event_stamp());
            more(match self.client {
                Some(client) => event.client(client),
                None => event,
            })
        });
        self.services.events.emit(kind, || event.clone());
        if let Some(client) = self.client.filter(|_| is_trouble(kind)) {
            let (subject, entry) = (subject(client, None), || Entry::of_event(&event));
            (self.services.diagnosis).record_frequent(subject, Some(kind), dropped, entry);
        }
    }

    pub(super) fn error(&self, kind: EventKind, error: &dyn Display) {
        self.emit(kind, None, |event| event.detail(error.to_string()));
    }

    /// Reports that a quota has refused a request.
    pub(super) fn exceeded(&self, exceeded: Exceeded, topic: Option<&Topic>) {
        self.emit(EventKind::OutOfTenantResource, None, |mut event| {
            event.topic = topic.cloned();
            (event.reason(ReasonCode::QUOTA_EXCEEDED.0)).detail(exceeded.to_string())
        });
    }

    /// Reports that a retained message was not stored.
    pub(super) fn unretained(&self, topic: &Topic, error: RetainError) {
        if let RetainError::Quota(exceeded) = error {
            self.exceeded(exceeded, Some(topic));
        }
        self.emit(EventKind::MsgRetainedError, None, |event| {
            event.topic(topic).detail(error.to_string())
        });
    }
}

impl<P: WithSession> Client<'_, P> {
    pub(super) fn report(&self) -> Reporter<'_> {
        let (services, client) = (&self.cx.edge.services, Some(&self.state.client));
        Reporter { services, client }
    }

    /// Emits an event about the client.
    pub(crate) fn emit(&self, kind: EventKind, more: impl FnOnce(Event) -> Event) {
        self.report().emit(kind, None, more);
    }

    /// Reports an accepted control character, once for each connection.
    #[cold]
    pub(crate) fn hint(&mut self, topic: &str) {
        if !std::mem::replace(&mut self.state.has_hint, true) {
            self.cx.hint(&self.state.client, Some(topic));
        }
    }

    /// Counts a dropped message in the metrics and in the node's history, and emits its event.
    pub(crate) fn emit_drop(
        &mut self,
        kind: EventKind,
        why: Drop,
        more: impl FnOnce(Event) -> Event,
    ) {
        self.cx.metrics.dropped(why);
        self.report().emit(kind, Some(why.of(1)), more);
    }
}

impl Client<'_, Closing> {
    /// Emits an event about a connection that ended before its client was accepted.
    pub(super) fn emit_unauthenticated(&mut self, ending: &Ending) {
        if ending.is_told {
            return;
        }
        let edge = &self.cx.edge;
        let peer = self.connection.peer();
        let is_in_handshake =
            (self.connection.transport.as_ref()).is_some_and(|it| it.is_within_handshake());
        if is_in_handshake && ending.event != EventKind::ChannelError {
            let reason = format!("TLS handshake: {}", ending.detail);
            edge.refusals.connection(self.cx.now_ms, peer, &reason);
        } else if !is_ordinary(ending.event) {
            (edge.refusals).connection(self.cx.now_ms, peer, &ending.detail);
        }
        let kind = match ending.event {
            EventKind::ClientChannelError => EventKind::ChannelError,
            EventKind::BadPacket | EventKind::ProtocolViolation => EventKind::ProtocolError,
            kind => kind,
        };
        edge.services.events.emit(kind, || {
            let mut event = Event::new(kind, edge.services.clock.event_stamp());
            event.peer = peer;
            event.detail(ending.detail.clone())
        });
    }
}

/// Whether connections without a CONNECT end like this all the time, such as those of health checks.
fn is_ordinary(event: EventKind) -> bool {
    matches!(event, EventKind::ClientChannelError | EventKind::ByServer)
}
