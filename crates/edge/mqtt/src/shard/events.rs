//! Emits events about connections.

use std::cell::LazyCell;
use std::sync::Arc;

use bifrust_model::{ClientInfo, Event, EventKind};

use super::Shard;
use crate::connection::Ending;
use crate::connection::observe::{is_trouble, subject};
use crate::diagnosis::Entry;
use crate::mailbox::Seat;

impl Shard {
    /// Emits an event about a connected client. Trouble also goes into the node's history.
    pub(crate) fn emit(&mut self, seat: Seat, kind: EventKind, more: impl FnOnce(Event) -> Event) {
        let edge = self.edge.clone();
        let client = self.publisher(seat).map(|session| &session.client);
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
            (edge.services.diagnosis).record_sample(subject(client, None), kind, entry);
        }
    }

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

    /// Emits an event about a connection that ended before its client was accepted.
    pub(crate) fn emit_stranger(&mut self, seat: Seat, ending: &Ending) {
        if ending.is_told {
            return;
        }
        let edge = self.edge.clone();
        let peer = self
            .connection(seat)
            .and_then(|connection| connection.transport.as_ref())
            .map(|transport| transport.peer);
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
