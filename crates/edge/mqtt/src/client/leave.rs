//! After a connection has ended: first the session's remaining publishes are delivered, then the
//! services are told that the connection has left the session.

use bifrust_inbox::{Cause, Detach};
use bifrust_model::{Event, EventKind};
use bifrust_mqtt_codec::{Disconnect, DisconnectProperties, Packet, ReasonCode};

use super::Client;
use crate::connection::closing::{Closing, Leaving};
use crate::connection::ending::Ending;
use crate::context::scheduler::FILTER_WORK;
use crate::context::timer::Timer;
use crate::exports::Activity;
use crate::metrics::Drop;
use crate::reports::undelivered_kind;
use crate::session::Session;
use crate::session::request::Asker;
use crate::will;

impl Client<'_, Closing> {
    /// Reports the end of the session's connection, to the client too, and removes its subscriptions from the shard.
    pub(super) fn end_session(&mut self, session: &mut Session, ending: &Ending) {
        let services = &self.cx.edge.services;
        let event = || {
            let mut event =
                Event::new(ending.event, services.clock.event_stamp()).client(&session.client);
            event.reason = ending.reason.map(|reason| reason.0);
            event.detail = ending.detail.to_string();
            event
        };
        services.events.emit(ending.event, event);
        services.report(Activity::Disconnected, Some(session.epoch), event);
        self.cx.record_end(&session.client, ending);
        let expiry = ending.expiry_seconds.unwrap_or(session.expiry_seconds);
        self.end_rates(session, ending.cause, expiry);
        if expiry == 0 {
            self.cx.remember_end(session, ending);
            self.cx
                .emit_client(&session.client, EventKind::MqttSessionStop, |event| event);
        }
        for filter in session.subscriptions.drain() {
            self.cx.work += FILTER_WORK;
            let removed = self.remove_filter(session.tenant.number, &filter);
            if let Some((at, step)) = removed {
                self.cx.step_route(at, step);
            }
        }
        if !ending.is_gone
            && let Some(reason) = ending.reason
        {
            self.write_disconnect(session, reason, ending);
        }
    }

    /// Drops what waits for the client, and keeps the session until its own publishes are delivered.
    pub(super) fn begin_leaving(&mut self, mut session: Session, ending: &Ending) {
        while let Some(item) = session.queue.pop() {
            self.cx.drop_unsent(&session.client, &item);
        }
        session.queue = Default::default();
        session.scans = None;
        if let Some(persistent) = &mut session.persistent {
            // The inbox applies a session's commands in order: these take effect before the detach.
            let settles = persistent.last_settles();
            if !settles.is_empty() {
                let inbox = &self.cx.edge.services.inbox;
                inbox.settle(&persistent.session, settles, Box::new(|_| ()));
            }
        }
        if let Some(request) = session.filter_request.take()
            && let Asker::Client { token } = request.asker
        {
            session.acks.give_up(token);
        }
        let (cause, expiry_seconds) = (ending.cause, ending.expiry_seconds);
        self.state.leaving = Some(Leaving {
            session,
            cause,
            expiry_seconds,
            report: ending.report(),
            since_ms: self.cx.now_ms,
        });
        if !self.leave_if_done() {
            let due = self.cx.now_ms + self.cx.publish_timeout_ms();
            self.cx.wheel.arm(due, self.id, Timer::Leave);
        }
    }

    fn write_disconnect(&mut self, session: &Session, reason: ReasonCode, ending: &Ending) {
        let mut disconnect = Disconnect::with_reason(reason);
        disconnect.properties = Some(Box::new(DisconnectProperties {
            reason_string: Some(ending.detail.as_ref().into()),
            server_reference: ending.reference.as_deref().map(Into::into),
            ..DisconnectProperties::default()
        }));
        // If the packet is too large for the client even without the reason string, it is not sent
        // (MQTT-3.1.2-24).
        if self.connection.is_v5() {
            let max = session.client_packet_max;
            self.send_packet_within(&Packet::Disconnect(disconnect), max);
        }
    }

    /// Releases a leaving session once all its publishes have been delivered. Returns false before that.
    pub(crate) fn leave_if_done(&mut self) -> bool {
        let is_done = |leaving: &mut Leaving| {
            // The connection is closed, so these acknowledgements cannot be sent.
            leaving.session.acks.drop_decided();
            let inbound = &leaving.session.inbound;
            inbound.is_clear() && inbound.storing == 0 && leaving.session.acks.is_empty()
        };
        let has_seats = self.state.seats_to_leave > 0;
        let done = self.state.leaving.take_if(|it| is_done(it) && !has_seats);
        done.map(|leaving| self.leave(leaving)).is_some()
    }

    /// The time for leaving is over: publishes that still wait are dropped. Returns the session for [`Self::leave`],
    /// before which the caller routes the orphans.
    pub(crate) fn drop_publishes(&mut self) -> Option<Leaving> {
        let mut leaving = self.state.leaving.take()?;
        while let Some(waiting) = leaving.session.inbound.pop() {
            self.cx.orphans.add_waiting(&waiting);
            if waiting.is_dropped {
                continue;
            }
            let message = &waiting.publication.message;
            let why = "the publish still waited when the time for its closed connection was over";
            let (client, topic) = (&leaving.session.client, message.topic.as_str());
            self.cx.count_drop(client, topic, Drop::Undelivered, why);
            let kind = undelivered_kind(message.qos);
            self.cx.emit_client(&leaving.session.client, kind, |event| {
                event.topic(&message.topic)
            });
        }
        Some(leaving)
    }

    /// Drops the will of a client that this node knows to be banned or revoked. Another node may send the will, and may not
    /// know that yet.
    fn cause_for_will(&self, session: &Session, cause: Cause) -> Cause {
        if !session.has_will || cause == Cause::Normal {
            return cause;
        }
        let (services, client) = (&self.cx.edge.services, &session.client);
        let certificates =
            (session.grant()).map_or_else(Vec::new, |it| it.permissions.certificates());
        let Some(why) = will::why_barred(services, client, &certificates) else {
            return cause;
        };
        will::refuse(services, client, None, why);
        Cause::Normal
    }

    pub(crate) fn leave(&mut self, leaving: Leaving) {
        let Leaving {
            session,
            cause,
            expiry_seconds,
            report,
            ..
        } = leaving;
        let key = session.key();
        if !session.has_rows {
            self.release(&key);
            return;
        }
        // The detach makes the will due, which must not overtake the publishes that this turn has collected.
        self.cx.post_all_outgoing();
        let detach = Detach {
            cause: self.cause_for_will(&session, cause),
            // A new session of MQTT 3 was stored with the longer expiry of a resumed one.
            expiry_seconds: expiry_seconds
                .or_else(|| (session.expiry_seconds > 0).then_some(session.expiry_seconds)),
            sent_before: session
                .persistent
                .as_ref()
                .map_or(0, |persistent| persistent.sent_before()),
            routed: session.inbound.routed_ids(),
            report,
        };
        self.detach(key, session.reference(), detach);
    }
}
