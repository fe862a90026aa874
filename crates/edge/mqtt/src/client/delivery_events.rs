//! Reports each message that is pushed to a subscriber, and the subscriber's acknowledgements, to the event sinks that ask
//! for them.
//!
//! Callers check `Session::has_delivery_events`, so the clients of other tenants keep their fast paths.

use bifrust_model::{Event, EventKind, Message, Qos};
use bifrust_mqtt_codec::{Ack, PacketId, ReasonCode};

use super::{Client, Connected};
use crate::context::scheduler::TRACE_WORK;
use crate::exports::{Activity, Delivery, DeliveryStep, Pushed};

impl Client<'_, Connected> {
    /// Reports a PUBLISH that was written to the connection, with the QoS, RETAIN and DUP of the packet.
    pub(super) fn report_pushed(
        &mut self,
        message: &Message,
        (qos, retain, dup): (Qos, bool, bool),
        id: Option<PacketId>,
    ) {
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
        if let Some(id) = id {
            (self.cx.observers.unconfirmed).add(
                self.state.tenant.number,
                self.id,
                id.get(),
                pushed,
            );
        }
    }

    /// Reports the first PUBACK, PUBREC or PUBCOMP for a message in flight.
    #[cold]
    pub(super) fn report_acknowledged(&mut self, step: DeliveryStep, ack: &Ack) {
        let id = ack.packet_id.get();
        let pushed = match step {
            DeliveryStep::Qos2Received => self.cx.observers.unconfirmed.get(self.id, id).cloned(),
            _ => self.cx.observers.unconfirmed.remove(self.id, id),
        };
        let delivery = Delivery {
            step,
            packet_id: Some(id),
            message: pushed.as_ref(),
        };
        self.report_delivery(delivery, Some(ack.reason));
    }

    fn report_delivery(&mut self, delivery: Delivery<'_>, reason: Option<ReasonCode>) {
        self.cx.work += TRACE_WORK;
        let services = &self.cx.edge.services;
        services.report(Activity::Delivery(delivery), Some(self.state.epoch), || {
            // `EventKind` has no variant for the steps of a delivery. Sinks take the type from the activity.
            let mut event = Event::new(EventKind::SubAcked, services.clock.event_stamp())
                .client(&self.state.client);
            event.reason = reason.map(|reason| reason.0);
            event
        });
    }
}
