//! Passes each packet of a client, and each answer of a service, to its handler.

use bifrust_mqtt_codec::{Frame, Packet, PacketType, decode, decode_publish};
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;

use super::input::PacketBody;
use super::{Client, Next};
use crate::connection::Phase;
use crate::connection::ending::{Ending, malformed, protocol_error};
use crate::mailbox::Completion;

impl Client<'_> {
    /// Decodes and handles a packet.
    #[inline]
    pub(crate) fn handle(&mut self, frame: Frame, body: PacketBody<'_>) -> Result<Next, Ending> {
        let is_publish = frame.first >> 4 == PacketType::Publish as u8 && !self.cx.is_observed;
        let version = self.connection.version;
        match (&self.connection.phase, body) {
            (Phase::Fresh(_), body) => self.handshake().handle_connect(frame, body.as_slice())?,
            (Phase::Connecting(_), body) => {
                self.handshake().handle_exchange(frame, body.as_slice())?
            }
            // Most publishes have the topic of the one before.
            (Phase::Serving(session), PacketBody::Borrowed(body)) if is_publish => {
                let known = session
                    .last_topic
                    .as_ref()
                    .map(|last_topic| last_topic.topic.as_bytestring());
                return match decode_publish(version, frame.first, body, known) {
                    Ok(publish) => self.publishing().handle_publish(publish),
                    Err(error) => Err(malformed(&error)),
                };
            }
            (Phase::Serving(_), body) => {
                let decoded = match body {
                    PacketBody::Borrowed(body) => decode(version, frame.first, body),
                    PacketBody::Owned(body) => {
                        bifrust_mqtt_codec::decode_owned(version, frame.first, body)
                    }
                };
                return match decoded {
                    Ok(packet) => self.handle_packet(packet),
                    Err(error) => Err(malformed(&error)),
                };
            }
            (Phase::Closing(_), _) => {}
        }
        Ok(Next::Continue)
    }

    fn handle_packet(&mut self, packet: Packet) -> Result<Next, Ending> {
        if self.cx.is_observed {
            self.observe_packet(&packet);
        }
        match packet {
            Packet::Publish(publish) => return self.publishing().handle_publish(publish),
            Packet::Puback(ack) => self.handle_puback(&ack)?,
            Packet::Pubrec(ack) => self.handle_pubrec(&ack)?,
            Packet::Pubrel(ack) => self.handle_pubrel(&ack),
            Packet::Pubcomp(ack) => self.handle_pubcomp(&ack)?,
            Packet::Subscribe(subscribe) => self.subscribing().handle_subscribe(subscribe)?,
            Packet::Unsubscribe(unsubscribe) => {
                self.subscribing().handle_unsubscribe(unsubscribe)?
            }
            Packet::Pingreq => self.handle_pingreq(),
            Packet::Disconnect(disconnect) => self.handle_disconnect(&disconnect)?,
            Packet::Connect(_) if planted(Fault::SecondConnect) => {}
            // MQTT-3.1.0-2.
            Packet::Connect(_) => return Err(protocol_error("a second CONNECT")),
            Packet::Auth(auth) => self.handshake().handle_auth(auth)?,
            Packet::Connack(_) | Packet::Suback(_) | Packet::Unsuback(_) | Packet::Pingresp => {
                return Err(protocol_error("a packet only servers send"));
            }
        }
        Ok(Next::Continue)
    }

    /// Handles the answer of a service or a provider.
    pub(crate) fn complete(&mut self, what: Completion) -> Result<Next, Ending> {
        match what {
            Completion::Authenticated(answer) => self.handshake().authenticated(*answer, None)?,
            Completion::Exchanged(answer) => self.handshake().exchanged(*answer, None)?,
            Completion::Chained(answer) => self.handshake().chain_answered(*answer)?,
            Completion::WillAccess(access) => self.handshake().will_checked(access)?,
            Completion::Tenant(result) => self.handshake().tenant_found(result)?,
            Completion::Claimed(claim) => self.handshake().claimed(claim)?,
            Completion::LookedUp(result) => self.handshake().looked_up(result)?,
            Completion::Attached(result) => self.handshake().attached(*result)?,
            Completion::Detached(result) => self.detached(result),
            Completion::Released(token, id, reason, result) => {
                self.released(token, id, reason, result)
            }

            Completion::Step(number, step) => return self.publishing().step_ended(number, step),
            Completion::HoldEnded(_, epoch) => self.publishing().end_hold(epoch),
            Completion::RetainedQos0(topic, is_cleared, result) => {
                self.publishing().retained_qos0(&topic, is_cleared, result);
            }
            Completion::Delivered(token, result) => self.publishing().delivered(token, result),
            Completion::DeliveredQos0(result) => self.publishing().delivered_qos0(result),

            Completion::FilterAccess(at, access) => self.subscribing().filter_access(at, access)?,
            Completion::FilterReviewed(filter, access) => {
                self.subscribing().filter_reviewed(filter, &access)?
            }
            Completion::HeldRead(result) => self.subscribing().held_read(result)?,
            Completion::Subscriptions(result) => self.subscribing().subscriptions_read(result)?,
            Completion::LimitsRead(filters, limits) => {
                self.subscribing().limits_read(filters, limits)?
            }
            Completion::TakenAway(result) => self.subscribing().taken_away(result)?,
            Completion::Subscribed(result) => self.subscribing().subscribed(result)?,
            Completion::Unsubscribed(result) => self.subscribing().unsubscribed(result)?,
            Completion::ClocksAdvanced(begun) => self.subscribing().acknowledge_filters(begun)?,

            Completion::TopicReviewed(topic, access) => {
                self.delivering().topic_reviewed(topic, access)
            }
            Completion::Fetched(result) => self.delivering().fetched(result)?,
            Completion::Settled(result) => self.delivering().settled(result)?,
            Completion::Moved(moved) => self.delivering().moved(moved),
            Completion::ScanReady(number) => self.delivering().scan_ready(number),
            Completion::RetainedPage(_, number, result) => {
                self.delivering().retained_page(number, *result)
            }
            Completion::RuledOut(_, numbers) => self.delivering().scans_ruled_out(&numbers),
            Completion::RetainedInserted(result) => self.delivering().retained_inserted(result)?,
        }
        Ok(Next::Continue)
    }
}
