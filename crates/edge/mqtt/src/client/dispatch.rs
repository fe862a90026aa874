//! Passes each packet of a client, and each answer of a service, to its handler.

use bifrust_mqtt_codec::{Frame, Packet, PacketType, decode, decode_owned, decode_publish};
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;

use super::input::PacketBody;
use super::{Client, Connected, Next, WithSession, late};
use crate::connection::Phase;
use crate::connection::closing::{Closing, Leaving};
use crate::connection::connecting::Connecting;
use crate::connection::ending::{Ending, malformed, protocol_error};
use crate::mailbox::Completion;

impl Client<'_, Phase> {
    /// Decodes and handles a packet.
    #[inline]
    pub(crate) fn handle(&mut self, frame: Frame, body: PacketBody<'_>) -> Result<Next, Ending> {
        if let Some(mut client) = self.in_phase::<Connected>() {
            return client.handle(frame, body);
        }
        if let Some(mut client) = self.in_phase::<Connecting>() {
            client.handle_exchange(frame, body.as_slice())?;
        } else if let Phase::Fresh(_) = self.state {
            self.handle_connect(frame, body.as_slice())?;
        }
        Ok(Next::Continue)
    }

    /// Handles the answer of a service or a provider.
    pub(crate) fn complete(&mut self, what: Completion) -> Result<Next, Ending> {
        if let Some(mut client) = self.in_phase::<Connected>() {
            return client.complete(what);
        }
        if let (Completion::SeatLeft, Phase::Closing(closing)) = (&what, &mut *self.state) {
            closing.seats_to_leave -= 1;
            return Ok(Next::Continue);
        }
        if let Some(mut client) = self.in_phase::<Leaving>() {
            return client.complete_publish(what);
        }
        if let Some(mut client) = self.in_phase::<Connecting>() {
            match what {
                Completion::Authenticated(answer) => client.authenticated(*answer, None)?,
                Completion::Exchanged(answer) => client.exchanged(*answer, None)?,
                Completion::Chained(answer) => client.chain_answered(*answer)?,
                Completion::WillAccess(access) => client.will_checked(access)?,
                Completion::UserCounted(others) => client.user_counted(others)?,
                Completion::Tenant(result) => client.tenant_found(result)?,
                Completion::Claimed(claim) => client.claimed(claim)?,
                Completion::TotalsForConnection { took_over } => client.admit_client(took_over)?,
                Completion::TotalsForSession => client.admit_new_session()?,
                Completion::LookedUp(result) => client.looked_up(result)?,
                Completion::GroupsFound(has_groups) => client.groups_found(has_groups)?,
                Completion::Attached(result) => {
                    let opened = result.map_err(|error| client.attach_failed(error))?;
                    self.open_session(opened)?;
                }
                other => late::complete(self.cx, self.id, None, other),
            }
        } else if let Some(mut client) = self.in_phase::<Closing>() {
            match what {
                Completion::Attached(result) => client.give_back(result.ok()),
                Completion::Detached(result) => client.detached(result),
                other => late::complete(self.cx, self.id, None, other),
            }
        }
        Ok(Next::Continue)
    }
}

impl Client<'_, Connected> {
    #[inline]
    fn handle(&mut self, frame: Frame, body: PacketBody<'_>) -> Result<Next, Ending> {
        let is_publish =
            frame.first >> 4 == PacketType::Publish as u8 && !self.cx.observers.want_packets();
        let version = self.connection.version;
        let decoded = match body {
            // Most publishes have the topic of the one before.
            PacketBody::Borrowed(body) if is_publish => {
                let known = (self.state.last_topic.as_ref()).map(|it| it.topic.as_bytestring());
                return match decode_publish(version, frame.first, body, known) {
                    Ok(publish) => self.handle_publish(publish),
                    Err(error) => Err(malformed(&error, body)),
                };
            }
            PacketBody::Borrowed(body) => decode(version, frame.first, body),
            PacketBody::Owned(ref body) => decode_owned(version, frame.first, body.clone()),
        };
        match decoded {
            Ok(packet) => self.handle_packet(packet),
            Err(error) => Err(malformed(&error, body.as_slice())),
        }
    }

    fn handle_packet(&mut self, packet: Packet) -> Result<Next, Ending> {
        if self.cx.observers.want_packets() {
            self.observe_packet(&packet);
        }
        match packet {
            Packet::Publish(publish) => return self.handle_publish(publish),
            Packet::Puback(ack) => self.handle_puback(&ack)?,
            Packet::Pubrec(ack) => self.handle_pubrec(&ack)?,
            Packet::Pubrel(ack) => self.handle_pubrel(&ack),
            Packet::Pubcomp(ack) => self.handle_pubcomp(&ack)?,
            Packet::Subscribe(subscribe) => self.handle_subscribe(subscribe)?,
            Packet::Unsubscribe(unsubscribe) => self.handle_unsubscribe(unsubscribe)?,
            Packet::Pingreq => self.handle_pingreq(),
            Packet::Disconnect(disconnect) => self.handle_disconnect(&disconnect)?,
            Packet::Connect(_) if planted(Fault::SecondConnect) => {}
            // MQTT-3.1.0-2.
            Packet::Connect(_) => return Err(protocol_error("a second CONNECT")),
            Packet::Auth(auth) => self.handle_auth(auth)?,
            Packet::Connack(_) | Packet::Suback(_) | Packet::Unsuback(_) | Packet::Pingresp => {
                return Err(protocol_error("a packet only servers send"));
            }
        }
        Ok(Next::Continue)
    }

    fn complete(&mut self, what: Completion) -> Result<Next, Ending> {
        match what {
            Completion::Exchanged(answer) => self.exchanged(*answer, None)?,
            Completion::Chained(answer) => self.chain_answered(*answer)?,

            Completion::Told(result) => self.told(result)?,
            Completion::FilterAccess(at, access) => self.filter_access(at, access)?,
            Completion::FilterQos(at, access) => self.filter_qos(at, &access)?,
            Completion::FilterReviewed(subscription, access) => {
                self.filters_reviewed(vec![(subscription, access)])?
            }
            Completion::HeldRead(result) => self.held_read(result)?,
            Completion::Subscriptions(result) => self.subscriptions_read(result)?,
            Completion::LimitsRead(filters, limits) => self.limits_read(filters, limits)?,
            Completion::ReviewStored(result) => self.review_was_stored(result)?,
            Completion::DormantChecked(filter, access) => {
                self.dormant_checked(vec![(filter, access)])?
            }
            Completion::Marked(gone) => self.marked(gone)?,
            Completion::Subscribed(result) => self.subscribed(result)?,
            Completion::Unsubscribed(result) => self.unsubscribed(result)?,
            Completion::RoutesFound(begun, are_there) => self.routes_found(begun, are_there)?,
            Completion::ClocksAdvanced(begun) => self.clocks_advanced(begun)?,

            Completion::TopicReviewed(topic, access) => self.topic_reviewed(topic, access),
            Completion::Fetched(result) => self.fetched(result)?,
            Completion::Settled(results, stored) => self.settled(results, stored)?,

            Completion::GroupFound(found) => self.group_found(&found.0, found.1)?,
            Completion::LoanJudged(id, access) => {
                self.loan_judged(id, &access);
                self.mark_dirty();
            }
            Completion::Seat(seat, result) => self.seat_replied(seat, *result)?,
            Completion::ScanReady(number) => self.scan_ready(number),
            Completion::RetainedPage(_, number, result) => {
                self.retained_page(number, *result);
                self.check_reading()?;
            }
            Completion::RuledOut(_, numbers) => {
                self.scans_ruled_out(&numbers);
                self.check_reading()?;
            }
            Completion::RetainedInserted(result) => self.retained_inserted(result)?,
            other => return self.complete_publish(other),
        }
        Ok(Next::Continue)
    }
}

impl<P: WithSession> Client<'_, P> {
    #[inline]
    fn complete_publish(&mut self, what: Completion) -> Result<Next, Ending> {
        match what {
            Completion::Step(number, step) => return self.step_ended(number, step),
            Completion::HoldEnded(_, epoch) => self.end_hold(epoch),
            Completion::Delivered(token, result) => self.delivered(token, result),
            Completion::DeliveredQos0 { is_awaited, .. } => {
                if is_awaited {
                    self.note_stored();
                }
                late::complete(self.cx, self.id, Some(&self.state.client), what);
            }
            Completion::Released(token, id, reason, result) => {
                self.released(token, id, reason, result)
            }
            other => late::complete(self.cx, self.id, Some(&self.state.client), other),
        }
        Ok(Next::Continue)
    }
}
