//! After a connection has ended: first the session's remaining publishes are delivered, then the
//! services are told that the connection has left the session.

use bifrust_inbox::Detach;
use bifrust_model::{Event, EventKind};
use bifrust_mqtt_codec::{Disconnect, DisconnectProperties, Packet, ReasonCode};

use crate::connection::closing::Leaving;
use crate::connection::ending::Ending;
use crate::context::timer::Timer;
use crate::exports::Activity;
use crate::id::Seat;
use crate::metrics::Drop;
use crate::reports::undelivered_kind;
use crate::session::Session;
use crate::session::request::Asker;
use crate::shard::Shard;

impl Shard {
    pub(super) fn end_session(&mut self, seat: Seat, mut session: Session, ending: &Ending) {
        let services = &self.edge.services;
        let event = || Event {
            reason: ending.reason.map(|reason| reason.0),
            detail: ending.detail.to_string(),
            ..Event::new(ending.event, services.clock.event_stamp()).client(&session.client)
        };
        services.events.emit(ending.event, event);
        services.report(Activity::Disconnected, Some(session.epoch), event);
        self.record_end(&session.client, ending);
        let expiry = ending.expiry_seconds.unwrap_or(session.expiry_seconds);
        if expiry == 0 {
            self.emit_client(&session.client, EventKind::MqttSessionStop, |event| event);
        }
        for filter in session.subscriptions.drain() {
            let removed = self.remove_filter(seat, session.tenant.number, &filter);
            if let Some((at, step)) = removed {
                self.step_route(at, step);
            }
        }
        if !ending.is_gone
            && let Some(reason) = ending.reason
        {
            self.write_disconnect(seat, &session, reason, ending);
        }
        self.leave_groups(seat, &mut session);
        while let Some(item) = session.queue.pop() {
            self.drop_unsent(&session.client, &item);
        }
        session.queue = Default::default();
        session.scans = None;
        if let Some(request) = session.filter_request.take()
            && let Asker::Client { token } = request.asker
        {
            session.acks.give_up(token);
        }
        let (cause, expiry_seconds) = (ending.cause, ending.expiry_seconds);
        if let Some(closing) = self.closing(seat) {
            closing.leaving = Some(Leaving {
                session,
                cause,
                expiry_seconds,
            });
        }
        if !self.leave_if_done(seat) {
            let due = self.now_ms + self.publish_timeout_ms();
            self.wheel.arm(due, seat, Timer::Leave);
        }
    }

    fn write_disconnect(
        &mut self,
        seat: Seat,
        session: &Session,
        reason: ReasonCode,
        ending: &Ending,
    ) {
        let is_v5 = self
            .connection(seat)
            .is_some_and(|connection| connection.is_v5());
        let mut disconnect = Disconnect::with_reason(reason);
        disconnect.properties = Some(Box::new(DisconnectProperties {
            reason_string: Some(ending.detail.as_ref().into()),
            server_reference: ending.reference.as_deref().map(Into::into),
            ..DisconnectProperties::default()
        }));
        // If the packet is too large for the client even without the reason string, it is not sent
        // (MQTT-3.1.2-24).
        if is_v5 {
            let max = session.client_packet_max;
            self.send_packet_within(seat, &Packet::Disconnect(disconnect), max);
        }
    }

    /// Releases a leaving session once all its publishes have been delivered. Returns false before
    /// that.
    pub(super) fn leave_if_done(&mut self, seat: Seat) -> bool {
        let Some(closing) = self.closing(seat) else {
            return false;
        };
        let Some(leaving) = &mut closing.leaving else {
            return false;
        };
        // The connection is closed, so these acknowledgements cannot be sent.
        leaving.session.acks.drop_decided();
        if !leaving.session.inbound.is_clear() || !leaving.session.acks.is_empty() {
            return false;
        }
        if let Some(leaving) = closing.leaving.take() {
            self.leave(seat, leaving);
            self.free_if_done(seat);
        }
        true
    }

    /// The time for leaving is over: publishes that still wait are dropped.
    pub(crate) fn leave_at_last(&mut self, seat: Seat) {
        let Some(mut leaving) = self
            .closing(seat)
            .and_then(|closing| closing.leaving.take())
        else {
            return;
        };
        while let Some(waiting) = leaving.session.inbound.pop() {
            self.hand_over_orphan(seat, &waiting);
            if waiting.is_dropped {
                continue;
            }
            let message = &waiting.publication.message;
            self.metrics.dropped(Drop::Undelivered);
            let kind = undelivered_kind(message.qos);
            self.emit_client(&leaving.session.client, kind, |event| {
                event.topic(&message.topic)
            });
        }
        self.leave(seat, leaving);
        self.free_if_done(seat);
    }

    pub(crate) fn leave(&mut self, seat: Seat, leaving: Leaving) {
        let Leaving {
            mut session,
            cause,
            expiry_seconds,
        } = leaving;
        let key = session.key();
        if !session.has_rows {
            self.release(seat, &key);
            return;
        }
        if let Some(durable) = &mut session.durable {
            // The inbox applies a session's commands in order: these take effect before the detach.
            let settles = durable.last_settles();
            if !settles.is_empty() {
                let inbox = &self.edge.services.inbox;
                inbox.settle(&durable.session, settles, Box::new(|_| ()));
            }
        }
        let detach = Detach {
            cause,
            expiry_seconds,
            sent_before: session
                .durable
                .as_ref()
                .map_or(0, |durable| durable.sent_before()),
            routed: session.inbound.routed_ids(),
        };
        self.detach(seat, key, session.reference(), detach);
    }
}
