//! Writes a message to the client's buffer, and counts it.

use bifrust_model::{EventKind, Message, Qos};
use bifrust_mqtt_codec::PacketId;

use crate::client::{Client, Connected};
use crate::connection::encode::{Unsent, head, write_publish};
use crate::metrics::Drop;
use crate::reports::EXPIRED;
use crate::session::share::Shared;
use crate::session::window::packet_id;

impl Client<'_, Connected> {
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
                self.cx.count_drop(
                    &self.state.client,
                    message.topic.as_str(),
                    Drop::Expired,
                    EXPIRED,
                );
                return Err(unsent);
            }
        };
        self.write_now(message, qos, retain, expiry, ids, dup, id)
    }

    /// Writes a message that has not expired. The caller drops a message that is too large, or leaves it to another member.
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
        if self.withholds(message) {
            return Err(Unsent::Withheld);
        }
        self.lend_buffer();
        let version = self.connection.version;
        let head = head(message, version, qos, retain, expiry, ids);
        let written = write_publish(self.connection, self.state, head, message, dup, id);
        if written.is_ok() {
            self.connection.count_deliveries(qos, 1);
            self.note_if_large(message);
            if self.cx.metrics.sent(qos) {
                self.cx.time_delivery(self.id, self.state, message, id);
            }
            self.mark_dirty();
            if self.cx.observers.is_tracing() || self.state.has_delivery_events {
                self.observe_delivery(message, (qos, retain, dup), id);
            }
        }
        written
    }

    /// Reports the message as dropped if it was too large to be written.
    #[inline]
    pub(super) fn drop_if_oversize(
        &mut self,
        written: Result<(), Unsent>,
        message: &Message,
        qos: Qos,
    ) {
        if written == Err(Unsent::Oversize) {
            self.oversize(message, qos);
        }
    }

    /// MQTT-3.1.2-24, -25: a message that is too large is not sent, and counts as delivered.
    pub(super) fn oversize(&mut self, message: &Message, qos: Qos) {
        self.emit_drop(EventKind::OversizePacketDropped, Drop::Oversize, |event| {
            event.topic(&message.topic).detail(format!(
                "a QoS {} message is larger than the client accepts",
                qos.level()
            ))
        });
    }

    /// Counts PUBLISH packets to a transient session. At QoS 1 and 2, they take places in its window. Returns their packet
    /// identifiers; none at QoS 0.
    #[inline]
    pub(crate) fn number_deliveries(
        &mut self,
        qos: Qos,
        count: usize,
    ) -> impl Iterator<Item = PacketId> + use<> {
        self.connection.count_deliveries(qos, count);
        let mut seqs = 0..0;
        if qos != Qos::AtMostOnce {
            seqs = self.state.next_seq..self.state.next_seq + count as u64;
            self.state.next_seq = seqs.end;
            seqs.clone()
                .for_each(|seq| self.state.window.sent(seq, qos));
        }
        seqs.filter_map(|seq| PacketId::new(packet_id(seq)))
    }

    /// Records that a QoS 1 or 2 message was written with this sequence number.
    pub(super) fn note_sent(&mut self, seq: u64, qos: Qos, shared: Option<Shared>) {
        if qos == Qos::AtMostOnce {
            return;
        }
        self.state.next_seq += 1;
        self.state.window.sent(seq, qos);
        if let (Some(shares), Some(shared)) = (&mut self.state.shares, shared) {
            shares.sent(seq, qos, shared);
        }
        self.state.note_load();
    }
}

pub(super) fn packet_id_of(qos: Qos, seq: u64) -> Option<PacketId> {
    match qos {
        Qos::AtMostOnce => None,
        _ => PacketId::new(packet_id(seq)),
    }
}
