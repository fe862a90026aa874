//! Writes a message to the client's buffer, and counts it.

use bifrust_model::{EventKind, Message, Qos};
use bifrust_mqtt_codec::PacketId;

use super::Delivering;
use crate::connection::encode::{Unsent, head, write_publish};
use crate::metrics::Drop;
use crate::reports::EXPIRED;
use crate::session::share::Shared;
use crate::session::window::packet_id;

impl Delivering<'_> {
    /// Writes a message that has waited and may have expired meanwhile.
    pub(super) fn write_stored(
        &mut self,
        message: &Message,
        qos: Qos,
        retain: bool,
        ids: &[u32],
        dup: bool,
        id: Option<PacketId>,
    ) -> Result<(), Unsent> {
        let expiry = match self.cx.left_of(message) {
            Ok(expiry) => expiry,
            // MQTT-4.3.3-7: a message that may have been sent already must be completed, even if
            // expired.
            Err(_) if dup => Some(0),
            Err(unsent) => {
                (self.client()).count_drop(message.topic.as_str(), Drop::Expired, EXPIRED);
                return Err(unsent);
            }
        };
        self.write_now(message, qos, retain, expiry, ids, dup, id)
    }

    /// Writes a message that has not expired.
    #[expect(clippy::too_many_arguments, reason = "what a PUBLISH is made of")]
    pub(super) fn write_now(
        &mut self,
        message: &Message,
        qos: Qos,
        retain: bool,
        expiry: Option<u32>,
        ids: &[u32],
        dup: bool,
        id: Option<PacketId>,
    ) -> Result<(), Unsent> {
        if self.client().withholds(message) {
            return Err(Unsent::Withheld);
        }
        self.client().lend_buffer();
        let version = self.connection.version;
        let max = self
            .connection
            .session()
            .map_or(usize::MAX, |session| session.client_packet_max as usize);
        let head = head(message, version, qos, retain, expiry, ids);
        let written = write_publish(self.connection, head, message, dup, id, max);
        match written {
            Ok(()) => {
                self.connection.count_deliveries(qos, 1);
                if self.cx.metrics.sent(qos) {
                    self.cx.time_delivery(self.id, self.connection, message, id);
                }
                self.client().mark_dirty();
                if self.cx.observes_deliveries {
                    self.client()
                        .observe_delivery(message, (qos, retain, dup), id);
                }
            }
            Err(_) => self.oversize(message, qos),
        }
        written
    }

    /// MQTT-3.1.2-24, -25: a message that is too large is not sent, and counts as delivered.
    pub(super) fn oversize(&mut self, message: &Message, qos: Qos) {
        self.client()
            .emit_drop(EventKind::OversizePacketDropped, Drop::Oversize, |event| {
                event.topic(&message.topic).detail(format!(
                    "a QoS {} message is larger than the client accepts",
                    qos.level()
                ))
            });
    }

    /// Records that a QoS 1 or 2 message was written with this sequence number.
    pub(super) fn note_sent(&mut self, seq: u64, qos: Qos, shared: Option<Shared>) {
        if qos == Qos::AtMostOnce {
            return;
        }
        let Some(session) = self.connection.session() else {
            return;
        };
        session.next_seq += 1;
        session.window.sent(seq, qos);
        if let (Some(shares), Some(shared)) = (&mut session.shares, shared) {
            shares.sent(seq, qos, shared);
        }
        session.note_load();
    }
}

pub(super) fn packet_id_of(qos: Qos, seq: u64) -> Option<PacketId> {
    match qos {
        Qos::AtMostOnce => None,
        _ => PacketId::new(packet_id(seq)),
    }
}
