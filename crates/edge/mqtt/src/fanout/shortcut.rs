//! Handles the two most frequent packets where they lie in the read buffer, without an allocation: a PUBLISH that takes the
//! same way as the one before it, and the PUBACK of the oldest message in flight.
//!
//! A shortcut never refuses, queues or waits. It first checks that the full path would do none of these, and otherwise
//! changes nothing and leaves the packet to that path. A new rule for publishes must add its condition here.

use bifrust_dist::Matched;
use bifrust_model::Qos;
use bifrust_mqtt_codec::{
    PacketType, PlainPublish, PublishHead, ReasonCode, decode_plain_publish, encode_publish,
};

use crate::client::ack::short;
use crate::connection::encode::COPY_MAX;
use crate::connection::receiver::{delivered_qos, takes_at_once};
use crate::context::turns::DELIVERY_WORK;
use crate::convert::{codec_qos, model_qos};
use crate::id::Seat;
use crate::session::Memo;
use crate::session::acks::{AckKind, Answer};
use crate::shard::Shard;

const PUBACK: u8 = (PacketType::Puback as u8) << 4;

/// Maximum bytes that a delivered packet has beyond the body of the published one: the fixed header, and the length of
/// the properties if only the receiver speaks MQTT 5.
const GROWTH_MAX: usize = 4;

impl Shard {
    /// Returns whether the packet is handled.
    #[inline]
    pub(crate) fn take_shortcut(&mut self, seat: Seat, first: u8, body: &[u8]) -> bool {
        if self.is_observed {
            return false;
        }
        let Some(session) = self.session(seat) else {
            return false;
        };
        if let (PUBACK, &[high, low]) = (first, body) {
            // Nothing waits for the place in the window, and nothing else has to learn of it.
            return session.durable.is_none()
                && session.shares.is_none()
                && session.scans.is_none()
                && session.queue.is_empty()
                && (session.window).finish_oldest(u16::from_be_bytes([high, low]));
        }
        // The memo is taken out, because the receiver may be any connection, also this one.
        let Some(memo) = session.memo.take_if(|memo| memo.local.is_some()) else {
            return false;
        };
        let is_done = self.deliver_plain(seat, &memo, first, body).is_some();
        if let Some(session) = self.session(seat) {
            session.memo = Some(memo);
        }
        is_done
    }

    /// Writes a publish to its only receiver, a live session of this shard, and acknowledges it.
    fn deliver_plain(&mut self, seat: Seat, memo: &Memo, first: u8, body: &[u8]) -> Option<()> {
        let (matched, local) = (memo.matched.as_ref()?, memo.local.as_ref()?);
        let [target] = &local.targets[..] else {
            return None;
        };
        if !self.is_only_receiver(matched) || body.len() > COPY_MAX {
            return None;
        }
        let topic = memo.topic.as_str();
        let publish = decode_plain_publish(self.connection(seat)?.version, first, body, topic)?;
        let published = model_qos(publish.qos);
        let qos = delivered_qos(published, target);
        let services = &self.edge.services;
        let is_known = services.dist.may_match(published)
            && !matched.is_stale()
            && !local.is_stale()
            && memo.permits(services.auth.version(), published, false);
        if !is_known
            || !self.accepts_at_once(seat, published)
            || self.metrics.times_next(published, qos)
        {
            return None;
        }
        let receiver = self.connections.get_mut(target.slot as usize)?;
        if !takes_at_once(receiver, target, qos, 1, body.len() + GROWTH_MAX) {
            return None;
        }
        self.write_copy(target.slot, topic, qos, publish.payload);
        self.acknowledge(seat, &publish);
        Some(())
    }

    /// Whether all receivers are live sessions of this shard.
    fn is_only_receiver(&self, matched: &Matched) -> bool {
        let own = (self.edge.services.node, 1 << self.id);
        matches!(&matched.live[..], [live] if (live.node, live.shards) == own)
            && matched.inboxes.is_empty()
            && matched.groups.is_empty()
    }

    /// Whether no limit concerns this publish, and it has no earlier one to wait for.
    fn accepts_at_once(&mut self, seat: Seat, qos: Qos) -> bool {
        let tally = self.connections[seat.slot as usize].tally;
        if self.tallies.is_limited(tally) || self.has_series() {
            return false;
        }
        let connection = self.connection(seat).filter(|it| it.rate.is_none());
        let Some(session) = connection.and_then(|connection| connection.session()) else {
            return false;
        };
        // No will holds this topic back (guarantee C10): the memo has receivers only after a publish to it was routed.
        session.inbound.is_clear()
            && (qos == Qos::AtMostOnce
                || session.acks.is_empty()
                    && session.inbound.unanswered() < session.receive_max.into()
                    && session.tenant.settings.load().maximum_qos >= qos.level().into())
    }

    fn write_copy(&mut self, slot: u32, topic: &str, qos: Qos, payload: &[u8]) {
        self.lend_buffer(slot);
        let receiver = &mut self.connections[slot as usize];
        let head = PublishHead::new(receiver.version, codec_qos(qos), false, topic);
        let id = receiver.number_deliveries(qos, 1).next();
        encode_publish(&head, false, id, payload, &mut receiver.out.tail)
            .expect("the topic is valid, and the packet is small");
        self.metrics.sent(qos);
        self.work += DELIVERY_WORK;
        self.mark_dirty(slot);
    }

    /// Counts the publish, and writes its PUBACK if it needs one.
    fn acknowledge(&mut self, seat: Seat, publish: &PlainPublish<'_>) {
        self.metrics.received(model_qos(publish.qos));
        let tally = self.connections[seat.slot as usize].tally;
        self.tallies.get(tally).traffic.messages_in += 1;
        let Some(packet_id) = publish.packet_id else {
            return;
        };
        let answer = Answer {
            packet_id: packet_id.get(),
            kind: AckKind::Puback,
            reason: ReasonCode::SUCCESS,
        };
        self.lend_buffer(seat.slot);
        let publisher = &mut self.connections[seat.slot as usize];
        if let Some((bytes, len)) = short(&answer, publisher.is_v5(), publisher.client_packet_max())
        {
            publisher.out.tail.extend_from_slice(&bytes[..len]);
        }
        self.mark_dirty(seat.slot);
    }
}
