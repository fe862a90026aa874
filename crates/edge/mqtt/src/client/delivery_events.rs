//! Reports each message that is pushed to a subscriber, and the subscriber's acknowledgements, to the event sinks that ask
//! for them.
//!
//! These functions are called behind the flags that traces and spans use, so they cost nothing while no sink asks.

use bifrust_model::{Event, EventKind, Message, Qos};
use bifrust_mqtt_codec::{Ack, PacketId, ReasonCode};

use super::Client;
use crate::context::scheduler::TRACE_WORK;
use crate::exports::{Activity, Delivery, DeliveryStep, Pushed};

impl Client<'_> {
    /// Reports a PUBLISH that was written to the connection, with the QoS, RETAIN and DUP of the packet.
    pub(super) fn report_pushed(
        &mut self,
        message: &Message,
        (qos, retain, dup): (Qos, bool, bool),
        id: Option<PacketId>,
    ) {
        if !self.has_delivery_events() {
            return;
        }
        let pushed = Pushed {
            topic: message.topic.as_str().into(),
            publisher: message.publisher.clone(),
            payload_bytes: message.payload.len(),
            retain,
            dup,
        };
        let delivery = Delivery {
            step: DeliveryStep::pushed(qos),
            packet_id: id.map(PacketId::get),
            message: Some(&pushed),
        };
        self.report_delivery(delivery, None);
        if let (Some(id), Some(session)) = (id, self.connection.session()) {
            (self.cx.unconfirmed).add(session.tenant.number, self.id, id.get(), pushed);
        }
    }

    /// Reports the first PUBACK, PUBREC or PUBCOMP for a message in flight.
    #[cold]
    pub(super) fn report_acknowledged(&mut self, step: DeliveryStep, ack: &Ack) {
        if !self.has_delivery_events() {
            return;
        }
        let id = ack.packet_id.get();
        let pushed = match step {
            DeliveryStep::Qos2Received => self.cx.unconfirmed.get(self.id, id).cloned(),
            _ => self.cx.unconfirmed.remove(self.id, id),
        };
        let delivery = Delivery {
            step,
            packet_id: Some(id),
            message: pushed.as_ref(),
        };
        self.report_delivery(delivery, Some(ack.reason));
    }

    fn has_delivery_events(&mut self) -> bool {
        let wanted = &self.cx.edge.services.exports.deliveries;
        (self.connection.session()).is_some_and(|session| wanted.contains(&session.client.tenant))
    }

    fn report_delivery(&mut self, delivery: Delivery<'_>, reason: Option<ReasonCode>) {
        let Some(session) = self.connection.session() else {
            return;
        };
        self.cx.work += TRACE_WORK;
        let services = &self.cx.edge.services;
        services.report(Activity::Delivery(delivery), Some(session.epoch), || {
            Event {
                reason: reason.map(|reason| reason.0),
                // `EventKind` is released and can get no variant for this. Sinks take the type from the activity.
                ..Event::new(EventKind::SubAcked, services.clock.event_stamp())
                    .client(&session.client)
            }
        });
    }
}
