//! Writes a message to the client's buffer, and counts it.

use bifrust_model::{EventKind, Message, Qos};
use bifrust_mqtt_codec::PacketId;

use crate::connection::encode::{Unsent, head, write_publish};
use crate::metrics::Drop;
use crate::session::share::Shared;
use crate::session::window::packet_id;
use crate::shard::Shard;

impl Shard {
    /// Writes a message that has waited and may have expired meanwhile.
    #[expect(clippy::too_many_arguments, reason = "what a PUBLISH is made of")]
    pub(super) fn write_stored(
        &mut self,
        slot: u32,
        message: &Message,
        qos: Qos,
        retain: bool,
        ids: &[u32],
        dup: bool,
        id: Option<PacketId>,
    ) -> Result<(), Unsent> {
        let expiry = match self.left_of(message) {
            Ok(expiry) => expiry,
            // MQTT-4.3.3-7: a message that may have been sent already must be completed, even if
            // expired.
            Err(_) if dup => Some(0),
            Err(unsent) => {
                self.metrics.dropped(Drop::Expired);
                self.record_expired(slot, message);
                return Err(unsent);
            }
        };
        self.write_now(slot, message, qos, retain, expiry, ids, dup, id)
    }

    /// Writes a message that has not expired.
    #[expect(clippy::too_many_arguments, reason = "what a PUBLISH is made of")]
    pub(super) fn write_now(
        &mut self,
        slot: u32,
        message: &Message,
        qos: Qos,
        retain: bool,
        expiry: Option<u32>,
        ids: &[u32],
        dup: bool,
        id: Option<PacketId>,
    ) -> Result<(), Unsent> {
        if self.withholds(slot, message) {
            return Err(Unsent::Withheld);
        }
        self.lend_buffer(slot);
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return Err(Unsent::Expired);
        };
        let version = connection.version;
        let max = connection
            .session()
            .map_or(usize::MAX, |session| session.client_packet_max as usize);
        let head = head(message, version, qos, retain, expiry, ids);
        let written = write_publish(connection, head, message, dup, id, max);
        match written {
            Ok(()) => {
                connection.untallied = connection.untallied.wrapping_add(1);
                if self.metrics.sent(qos) {
                    self.time_delivery(message);
                }
                self.mark_dirty(slot);
                if self.is_tracing {
                    self.trace_delivery(slot, message, (qos, retain, dup), id);
                }
            }
            Err(_) => self.oversize(slot, message, qos),
        }
        written
    }

    /// MQTT-3.1.2-24, -25: a message that is too large is not sent, and counts as delivered.
    pub(super) fn oversize(&mut self, slot: u32, message: &Message, qos: Qos) {
        self.metrics.dropped(Drop::Oversize);
        let Some(seat) = self.seat(slot) else {
            return;
        };
        self.emit(seat, EventKind::OversizePacketDropped, |event| {
            event.topic(&message.topic).detail(format!(
                "a QoS {} message is larger than the client accepts",
                qos.level()
            ))
        });
    }

    /// Records that a QoS 1 or 2 message was written with this sequence number.
    pub(super) fn note_sent(&mut self, slot: u32, seq: u64, qos: Qos, shared: Option<Shared>) {
        if qos == Qos::AtMostOnce {
            return;
        }
        let Some(session) = self.session_at(slot) else {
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
