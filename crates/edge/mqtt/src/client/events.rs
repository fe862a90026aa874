//! Emits events about connections.

use std::cell::LazyCell;

use bifrust_model::{Event, EventKind};

use super::Client;

use crate::connection::ending::Ending;
use crate::diagnosis::Entry;
use crate::metrics::Drop;
use crate::metrics::Dropped;
use crate::reports::{is_trouble, subject};

impl Client<'_> {
    /// Emits an event about a connected client. Trouble also goes into the node's history.
    pub(crate) fn emit(&mut self, kind: EventKind, more: impl FnOnce(Event) -> Event) {
        self.emit_counted(kind, None, more);
    }

    /// Counts a dropped message in the metrics and in the node's history, and emits its event.
    pub(crate) fn emit_drop(
        &mut self,
        kind: EventKind,
        why: Drop,
        more: impl FnOnce(Event) -> Event,
    ) {
        self.cx.metrics.dropped(why);
        self.emit_counted(kind, Some(why.of(1)), more);
    }

    /// Like [`Self::emit`], for an event that may stand for dropped messages. The caller counts them in the metrics.
    pub(crate) fn emit_counted(
        &mut self,
        kind: EventKind,
        dropped: Option<Dropped>,
        more: impl FnOnce(Event) -> Event,
    ) {
        let edge = &self.cx.edge;
        let client = self.connection.publisher().map(|session| &session.client);
        let event = LazyCell::new(|| {
            let event = Event::new(kind, edge.services.clock.event_stamp());
            more(match client {
                Some(client) => event.client(client),
                None => event,
            })
        });
        edge.services.events.emit(kind, || event.clone());
        if let Some(client) = client.filter(|_| is_trouble(kind)) {
            let entry = || Entry::of_event(&event);
            (edge.services.diagnosis).record_frequent(
                subject(client, None),
                Some(kind),
                dropped,
                entry,
            );
        }
    }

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
    matches!(
        event,
        EventKind::ClientChannelError | EventKind::ConnectTimeout | EventKind::ByServer
    )
}
