//! Acknowledgements in both directions.

use bifrust_inbox::{InboxError, Settle};
use bifrust_model::{EventKind, Qos};
use bifrust_mqtt_codec::{Ack, Packet, PacketId, ReasonCode, Suback, Unsuback};
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;
use bytes::BufMut;

use super::{Client, Connected, WithSession, explain, patience};
use crate::connection::Pause;
use crate::connection::ending::{Ending, protocol_error};
use crate::context::timer::Timer;
use crate::exports::DeliveryStep;
use crate::mailbox::Completion;
use crate::metrics::Drop;
use crate::reports::dropped_kind;
use crate::session::acks::{AckKind, Answer};
use crate::session::inbound::Seen;
use crate::session::seats::Acknowledgement;
use crate::session::window::{Pubrec, WrongAck};

/// Maximum number of waiting acknowledgements in addition to the Receive Maximum.
const ANSWERS_EXTRA: usize = 4096;

impl Client<'_, Connected> {
    pub(super) fn handle_puback(&mut self, ack: &Ack) -> Result<(), Ending> {
        match self
            .state
            .window
            .puback(ack.packet_id.get())
            .map_err(wrong)?
        {
            Some(seq) => {
                if ack.reason.is_error() {
                    self.count_refusal(Qos::AtLeastOnce, ack);
                }
                self.finish(seq, Qos::AtLeastOnce, ack)
            }
            None => self.finish_loan(Acknowledgement::Puback, Qos::AtLeastOnce, ack)?,
        }
        Ok(())
    }

    pub(super) fn handle_pubrec(&mut self, ack: &Ack) -> Result<(), Ending> {
        let id = ack.packet_id.get();
        if ack.reason.is_error() {
            match self.state.window.pubrec_failed(id).map_err(wrong)? {
                Some(seq) => {
                    self.count_refusal(Qos::ExactlyOnce, ack);
                    self.finish(seq, Qos::ExactlyOnce, ack)
                }
                None => self.finish_loan(Acknowledgement::Refusal, Qos::ExactlyOnce, ack)?,
            }
            return Ok(());
        }
        let own = self.state.window.pubrec(id).map_err(wrong)?;
        let pubrec = match self.state.seats_mut().filter(|_| own == Pubrec::Unknown) {
            // The message is sent again, and PUBREL now would let the client take it twice.
            Some(seats) if seats.is_resuming() && !seats.has_flight(id) => Pubrec::Pending,
            Some(seats) => seats.pubrec(id).map_err(wrong)?,
            None => own,
        };
        match pubrec {
            // PUBREL waits until the loan's partition has stored the receipt.
            Pubrec::New(_) if own == Pubrec::Unknown => self.mark_dirty(),
            Pubrec::New(seq) => match &mut self.state.persistent {
                // PUBREL waits until the receipt is durable.
                Some(persistent) => {
                    persistent.settle(Settle::Received(seq));
                    self.mark_dirty();
                }
                None => {
                    self.state.window.received(seq);
                    if let Some(shares) = &mut self.state.shares {
                        // The client has taken responsibility for the message.
                        shares.done(seq);
                    }
                    self.send_pubrel(id, ReasonCode::SUCCESS);
                }
            },
            Pubrec::Repeated => self.send_pubrel(id, ReasonCode::SUCCESS),
            Pubrec::Pending => {}
            Pubrec::Unknown => self.send_pubrel(id, ReasonCode::PACKET_IDENTIFIER_NOT_FOUND),
        }
        if self.state.has_delivery_events && matches!(pubrec, Pubrec::New(_)) {
            self.report_acknowledged(DeliveryStep::Qos2Received, ack);
        }
        Ok(())
    }

    pub(super) fn handle_pubcomp(&mut self, ack: &Ack) -> Result<(), Ending> {
        match self
            .state
            .window
            .pubcomp(ack.packet_id.get())
            .map_err(wrong)?
        {
            Some(seq) => self.finish(seq, Qos::ExactlyOnce, ack),
            None => self.finish_loan(Acknowledgement::Pubcomp, Qos::ExactlyOnce, ack)?,
        }
        Ok(())
    }

    /// The client has acknowledged a message that is not in the session's window, and may be a loan of a group.
    fn finish_loan(&mut self, packet: Acknowledgement, qos: Qos, ack: &Ack) -> Result<(), Ending> {
        let is_refusal = ack.reason.is_error() && packet != Acknowledgement::Pubcomp;
        // The group's queue counts the message or sets it aside.
        let error = is_refusal.then_some(ack.reason.0);
        if let Some(seats) = self.state.seats_mut()
            && seats
                .acknowledge(ack.packet_id.get(), packet, error)
                .map_err(wrong)?
        {
            self.observe_confirmation(qos, ack);
            self.mark_dirty();
        }
        Ok(())
    }

    /// Counts a message that the client has answered with an error, because the broker deletes it (MQTT-4.4.0-2).
    #[cold]
    fn count_refusal(&mut self, qos: Qos, ack: &Ack) {
        self.emit_drop(dropped_kind(qos), Drop::Refused, |event| {
            event
                .reason(ack.reason.0)
                .detail("the client answered with a reason code of 0x80 or above")
        });
    }

    #[inline]
    fn observe_confirmation(&mut self, qos: Qos, ack: &Ack) {
        self.state.window.limit.answer();
        if self.state.has_delivery_events {
            self.report_acknowledged(DeliveryStep::confirmed(qos), ack);
        }
        let counter = self.connection.counter;
        if self.state.window.end_timing(ack.packet_id.get()) {
            self.cx.time_confirmation(self.id, counter, qos);
        }
    }

    /// The client has acknowledged a message completely.
    fn finish(&mut self, seq: u64, qos: Qos, ack: &Ack) {
        self.observe_confirmation(qos, ack);
        match &mut self.state.persistent {
            Some(persistent) => persistent.settle(Settle::Done(seq)),
            None => {
                self.state.window.done(seq);
                if let Some(shares) = &mut self.state.shares {
                    shares.done(seq);
                    self.state.note_load();
                }
            }
        }
        if self.state.waits_for_window() {
            self.mark_dirty();
        }
    }

    pub(super) fn handle_pubrel(&mut self, ack: &Ack) {
        let id = ack.packet_id.get();
        let token = self.state.acks.wait(id, AckKind::Pubcomp, self.cx.now_ms);
        if self.state.inbound.seen(id) == Seen::New {
            self.answer(token, ReasonCode::PACKET_IDENTIFIER_NOT_FOUND);
        } else {
            self.end_exchange(token, id, ReasonCode::SUCCESS);
        }
    }

    /// Sends the acknowledgements that are ready, in the order of their packets.
    pub(super) fn release_acks(&mut self) {
        self.lend_buffer();
        let mut has_sent = false;
        let is_v5 = self.connection.is_v5();
        let client_packet_max = self.state.client_packet_max;
        while let Some(answer) = self.state.acks.pop() {
            if is_answered(&answer, is_v5) {
                self.state.inbound.answered();
            }
            has_sent = true;
            let short = short(&answer, is_v5, client_packet_max);
            if let Some((bytes, len)) = short {
                self.connection.out.tail.put_slice(&bytes[..len]);
            }
            if self.cx.observers.want_packets() {
                self.observe_answer(&answer);
            }
            if short.is_none() {
                self.send_answer(answer);
            }
        }
        if has_sent {
            self.mark_dirty();
            let counter = self.connection.counter;
            if self.cx.observers.times.is_timing(self.id) {
                self.cx
                    .time_acknowledgements(self.id, counter, &self.state.acks);
            }
        }
        self.limit_reading();
    }

    /// Limits the unanswered packets of a client: stops reading while they are too many, and watches the time that the
    /// oldest one waits.
    pub(super) fn limit_reading(&mut self) {
        let now_ms = self.cx.now_ms;
        let (max, is_waiting) = (self.state.receive_max, !self.state.acks.is_empty());
        // v3 has no Receive Maximum that the client could exceed, so reading stops instead.
        let is_full = !self.connection.is_v5() && !self.state.may_publish_more();
        let is_full = is_full || self.state.acks.len() > usize::from(max) + ANSWERS_EXTRA;
        let needs_timer = is_waiting && !self.connection.is_publish_timed;
        if is_full {
            self.connection.pause(Pause::Window, now_ms);
            self.watch_unread();
        } else if self.connection.unpause(Pause::Window, now_ms) {
            self.wake();
        }
        if needs_timer {
            self.watch_answers();
        }
    }

    /// Answers a PINGREQ at once. Behind acknowledgements that wait for the stores, the answer could come so late that
    /// the client hangs up.
    pub(super) fn handle_pingreq(&mut self) {
        if !planted(Fault::PingUnanswered) {
            self.send_packet(&Packet::Pingresp);
        }
    }

    fn send_answer(&mut self, answer: Answer) {
        let Some(packet_id) = PacketId::new(answer.packet_id) else {
            return;
        };
        let wants = self.connection.is_v5() && self.state.wants_explanations;
        let properties = wants
            .then(|| explain::properties(&answer.kind, answer.reason))
            .flatten();
        let ack = |properties| Ack {
            properties,
            ..Ack::with_reason(packet_id, answer.reason)
        };
        let packet = match answer.kind {
            AckKind::Puback => Packet::Puback(ack(properties)),
            AckKind::Pubrec => Packet::Pubrec(ack(properties)),
            AckKind::Pubcomp => Packet::Pubcomp(ack(properties)),
            AckKind::Suback(reasons) => Packet::Suback(Suback {
                packet_id,
                reasons,
                properties,
            }),
            AckKind::Unsuback(reasons) => Packet::Unsuback(Unsuback {
                packet_id,
                reasons,
                properties,
            }),
        };
        self.send_packet(&packet);
    }

    /// Starts the timer that checks the oldest waiting acknowledgement.
    pub(super) fn watch_answers(&mut self) {
        let timeout = self.cx.publish_timeout_ms();
        if self.connection.is_publish_timed {
            return;
        }
        self.connection.is_publish_timed = true;
        let since = self.state.waits_since_ms().unwrap_or(self.cx.now_ms);
        let due_ms = since + timeout + self.cx.standstill.since(since);
        self.cx.wheel.arm(due_ms, self.id, Timer::Publish);
    }

    /// Ends the connection if its oldest acknowledgement has waited longer than `publish_timeout`, unless the stores
    /// are only busy.
    pub(super) fn check_answers(&mut self) -> Result<(), Ending> {
        let (now_ms, timeout) = (self.cx.now_ms, self.cx.publish_timeout_ms());
        self.connection.is_publish_timed = false;
        let oldest = self.state.waits_since_ms();
        match oldest {
            Some(since) if since + timeout + self.cx.standstill.since(since) <= now_ms => {
                let is_open = !self.connection.pauses.has(Pause::Unknown);
                if !is_open || !patience::waits_for_busy_stores(self.state, self.cx) {
                    return Err(Ending::of(
                        EventKind::ServerBusy,
                        ReasonCode::SERVER_BUSY,
                        "an acknowledgement took too long",
                    ));
                }
                self.connection.is_publish_timed = true;
                (self.cx.wheel).arm(now_ms + patience::RECHECK_MS, self.id, Timer::Publish);
                if self.connection.pauses.has(Pause::Filters) {
                    self.watch_unread();
                }
            }
            Some(_) => self.watch_answers(),
            None => {}
        }
        Ok(())
    }

    pub(super) fn send_pubrel(&mut self, id: u16, reason: ReasonCode) {
        if let Some(id) = PacketId::new(id) {
            self.send_packet(&Packet::Pubrel(Ack::with_reason(id, reason)));
        }
    }
}

impl<P: WithSession> Client<'_, P> {
    /// Sends the last packet of a QoS 2 exchange. A persistent session first frees the packet
    /// identifier on disk, so that its next use is a new message even after a crash.
    pub(super) fn end_exchange(&mut self, token: u64, id: u16, reason: ReasonCode) {
        if let (true, Some(persistent)) = (P::IS_CONNECTED, &self.state.persistent) {
            let reference = persistent.session.clone();
            let released = move |result| Completion::Released(token, id, reason, result);
            let inbox = &self.cx.edge.services.inbox;
            inbox.release_inbound(&reference, id, self.cx.reply(self.id, released));
            return self.await_answer();
        }
        self.state.inbound.release(id);
        self.answer(token, reason);
    }

    pub(super) fn released(
        &mut self,
        token: u64,
        id: u16,
        reason: ReasonCode,
        result: Result<(), InboxError>,
    ) {
        self.cx
            .orphans
            .finish_refusal(self.id, token, result.is_ok());
        match result {
            Ok(()) => {
                self.state.inbound.release(id);
                self.answer(token, reason);
            }
            Err(error) => {
                self.state.acks.give_up(token);
                self.report().error(EventKind::InboxTransientError, &error);
                // No acknowledgement: the client repeats its packet on the next connection.
                self.leave_unanswered();
            }
        }
    }

    /// Decides an acknowledgement, and sends it in its turn if the client is still connected.
    #[inline]
    pub(super) fn answer(&mut self, token: u64, reason: ReasonCode) {
        self.state.acks.ready(token, reason);
        if let Some(mut client) = self.connected() {
            client.release_acks();
        }
    }

    /// An acknowledgement has begun to wait for a service.
    pub(super) fn await_answer(&mut self) {
        if let Some(mut client) = self.connected() {
            client.limit_reading();
        }
    }

    /// Stops reading, because the outcome of a request is unknown. The missing answer ends the connection after `publish_timeout`.
    pub(super) fn leave_unanswered(&mut self) {
        if let Some(mut client) = self.connected() {
            client.pause(Pause::Unknown);
            client.watch_answers();
        }
    }
}

/// Whether a publish stops counting against the Receive Maximum with this acknowledgement.
fn is_answered(answer: &Answer, is_v5: bool) -> bool {
    match answer.kind {
        AckKind::Puback => true,
        // 5.0, 4.9: the quota is given back by PUBCOMP, or by a PUBREC with an error.
        AckKind::Pubrec => !is_v5 || answer.reason.is_error(),
        AckKind::Pubcomp => is_v5 && !answer.reason.is_error(),
        AckKind::Suback(_) | AckKind::Unsuback(_) => false,
    }
}

/// Encodes a successful acknowledgement and gives its length: four bytes in all versions, five if a
/// v5 client learns that there were no matching subscribers.
#[inline]
pub(super) fn short(
    answer: &Answer,
    is_v5: bool,
    client_packet_max: u32,
) -> Option<([u8; 5], usize)> {
    let first = match answer.kind {
        AckKind::Puback => 0x40,
        AckKind::Pubrec => 0x50,
        AckKind::Pubcomp => 0x70,
        AckKind::Suback(_) | AckKind::Unsuback(_) => return None,
    };
    let off = u16::from(planted(Fault::PubackIdentifier));
    let [high, low] = answer.packet_id.wrapping_add(off).to_be_bytes();
    match answer.reason {
        ReasonCode::NO_MATCHING_SUBSCRIBERS if is_v5 && client_packet_max >= 5 => {
            Some(([first, 3, high, low, answer.reason.0], 5))
        }
        ReasonCode::SUCCESS | ReasonCode::NO_MATCHING_SUBSCRIBERS => {
            Some(([first, 2, high, low, 0], 4))
        }
        _ => None,
    }
}

fn wrong(_: WrongAck) -> Ending {
    protocol_error("an acknowledgement of another kind than its message")
}
