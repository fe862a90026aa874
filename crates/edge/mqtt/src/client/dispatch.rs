//! Passes each packet of a client, and each answer of a service, to its handler.

use bifrust_mqtt_codec::{Frame, Packet, PacketType, decode, decode_publish};

use super::input::Body;
use crate::connection::Phase;
use crate::connection::ending::{Ending, malformed, protocol_error};
use crate::fault::{Fault, planted};
use crate::id::Seat;
use crate::mailbox::Completion;
use crate::shard::Shard;

impl Shard {
    pub(crate) fn complete(&mut self, to: Seat, what: Completion) {
        match what {
            Completion::Authenticated(answer) => self.authenticated(to, *answer),
            Completion::Exchanged(answer) => self.exchanged(to, *answer, None),
            Completion::Chained(answer) => self.chain_answered(to, *answer),
            Completion::WillAccess(access) => self.will_checked(to, access),
            Completion::Tenant(result) => self.tenant_found(to, result),
            Completion::Claimed(claim) => self.claimed(to, claim),
            Completion::Attached(result) => self.attached(to, *result),
            Completion::Detached(result) => self.detached(to, result),
            Completion::HoldEnded(_, epoch) => self.end_hold(to, epoch),
            Completion::PublishAccess(number, access) => self.publish_access(to, number, access),
            Completion::FilterAccess(at, access) => self.filter_access(to, at, access),
            Completion::Begun(number, result) => self.publish_begun(to, number, result),
            Completion::Retained(number, result) => self.publish_retained(to, number, result),
            Completion::RetainedUnasked(topic, is_cleared, result) => {
                self.retained_unasked(to, &topic, is_cleared, result);
            }
            Completion::Matched(number, result) => {
                self.lookups = self.lookups.saturating_sub(1);
                self.publish_matched(to, number, result);
            }
            Completion::Picked(number, orphan, result) => self.picked(to, number, orphan, result),
            Completion::Delivered(token, result) => self.delivered(to, token, result),
            Completion::DeliveredUnasked(result) => self.delivered_unasked(to, result),
            Completion::Released(token, id, reason, result) => {
                self.released(to, token, id, reason, result);
            }
            Completion::FilterReviewed(filter, access) => {
                self.filter_reviewed(to, filter, &access);
            }
            Completion::LookedUp(result) => self.looked_up(to, result),
            Completion::HeldRead(result) => self.held_read(to, result),
            Completion::Subscriptions(result) => self.subscriptions_read(to, result),
            Completion::TakenAway(result) => self.taken_away(to, result),
            Completion::Subscribed(result) => self.subscribed(to, result),
            Completion::Unsubscribed(result) => self.unsubscribed(to, result),
            Completion::Fetched(result) => self.fetched(to, result),
            Completion::Settled(result) => self.settled(to, result),
            Completion::ClocksAdvanced(begun) => self.acknowledge_filters(to, begun),
            Completion::ScanReady(number) => self.scan_ready(to, number),
            Completion::RetainedPage(tenant, number, result) => {
                self.retained_page(to, tenant, number, *result)
            }
            Completion::RetainedInserted(result) => self.retained_inserted(to, result),
        }
    }

    pub(crate) fn handle(&mut self, seat: Seat, frame: Frame, body: Body<'_>) {
        let is_publish = frame.first >> 4 == PacketType::Publish as u8 && !self.is_observed;
        let Some(connection) = self.connection(seat) else {
            return;
        };
        let result = match &connection.phase {
            Phase::Fresh(_) => self.handle_connect(seat, frame, body.as_slice()),
            // Most publishes have the topic of the one before.
            Phase::Serving(session) if is_publish && matches!(body, Body::Borrowed(_)) => {
                let known = session.memo.as_ref().map(|memo| memo.topic.as_bytestring());
                match decode_publish(connection.version, frame.first, body.as_slice(), known) {
                    Ok(publish) => self.handle_publish(seat, publish),
                    Err(error) => Err(malformed(&error)),
                }
            }
            Phase::Serving(_) => {
                let version = connection.version;
                let decoded = match body {
                    Body::Borrowed(body) => decode(version, frame.first, body),
                    Body::Owned(body) => {
                        bifrust_mqtt_codec::decode_owned(version, frame.first, body)
                    }
                };
                match decoded {
                    Ok(packet) => self.handle_packet(seat, packet),
                    Err(error) => Err(malformed(&error)),
                }
            }
            Phase::Connecting(_) => self.handle_exchange(seat, frame, body.as_slice()),
            Phase::Closing(_) => Ok(()),
        };
        if let Err(ending) = result {
            self.end(seat, ending);
        }
    }

    fn handle_packet(&mut self, seat: Seat, packet: Packet) -> Result<(), Ending> {
        if self.is_observed {
            self.observe_packet(seat, &packet);
        }
        if matches!(
            packet,
            Packet::Subscribe(_) | Packet::Unsubscribe(_) | Packet::Pingreq
        ) {
            self.copy_series();
        }
        match packet {
            Packet::Publish(publish) => self.handle_publish(seat, publish),
            Packet::Puback(ack) => self.handle_puback(seat, &ack),
            Packet::Pubrec(ack) => self.handle_pubrec(seat, &ack),
            Packet::Pubrel(ack) => self.handle_pubrel(seat, &ack),
            Packet::Pubcomp(ack) => self.handle_pubcomp(seat, &ack),
            Packet::Subscribe(subscribe) => self.handle_subscribe(seat, subscribe),
            Packet::Unsubscribe(unsubscribe) => self.handle_unsubscribe(seat, unsubscribe),
            Packet::Pingreq => {
                self.handle_pingreq(seat);
                Ok(())
            }
            Packet::Disconnect(disconnect) => self.handle_disconnect(seat, &disconnect),
            Packet::Connect(_) if planted(Fault::SecondConnect) => Ok(()),
            // MQTT-3.1.0-2.
            Packet::Connect(_) => Err(protocol_error("a second CONNECT")),
            Packet::Auth(auth) => self.handle_auth(seat, auth),
            Packet::Connack(_) | Packet::Suback(_) | Packet::Unsuback(_) | Packet::Pingresp => {
                Err(protocol_error("a packet only servers send"))
            }
        }
    }
}
