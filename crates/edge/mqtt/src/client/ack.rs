//! Acknowledgements in both directions.

use bifrust_inbox::{InboxError, Settle};
use bifrust_model::{EventKind, Qos};
use bifrust_mqtt_codec::{Ack, Packet, PacketId, ReasonCode, Suback, Unsuback};
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;
use bytes::BufMut;

use super::{Client, explain, patience};
use crate::connection::Pause;
use crate::connection::ending::{Ending, protocol_error};
use crate::context::timer::Timer;
use crate::exports::DeliveryStep;
use crate::mailbox::Completion;
use crate::session::acks::{AckKind, Answer};
use crate::session::inbound::Seen;
use crate::session::window::{Pubrec, WrongAck};

/// Maximum number of waiting acknowledgements in addition to the Receive Maximum.
const ANSWERS_EXTRA: usize = 4096;

impl Client<'_> {
    pub(super) fn handle_puback(&mut self, ack: &Ack) -> Result<(), Ending> {
        let Some(session) = self.connection.session() else {
            return Ok(());
        };
        let id = ack.packet_id.get();
        if let Some(seq) = session.window.puback(id).map_err(wrong)? {
            self.finish(seq, Qos::AtLeastOnce, ack);
        }
        Ok(())
    }

    pub(super) fn handle_pubrec(&mut self, ack: &Ack) -> Result<(), Ending> {
        let Some(session) = self.connection.session() else {
            return Ok(());
        };
        let id = ack.packet_id.get();
        if ack.reason.is_error() {
            if let Some(seq) = session.window.pubrec_failed(id).map_err(wrong)? {
                self.finish(seq, Qos::ExactlyOnce, ack);
            }
            return Ok(());
        }
        let pubrec = session.window.pubrec(id).map_err(wrong)?;
        match pubrec {
            Pubrec::New(seq) => match &mut session.persistent {
                // PUBREL waits until the receipt is durable.
                Some(persistent) => {
                    persistent.settle(Settle::Received(seq));
                    self.mark_dirty();
                }
                None => {
                    session.window.received(seq);
                    if let Some(shares) = &mut session.shares {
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
        if self.cx.is_observed && matches!(pubrec, Pubrec::New(_)) {
            self.report_acknowledged(DeliveryStep::Qos2Received, ack);
        }
        Ok(())
    }

    pub(super) fn handle_pubcomp(&mut self, ack: &Ack) -> Result<(), Ending> {
        let Some(session) = self.connection.session() else {
            return Ok(());
        };
        let id = ack.packet_id.get();
        if let Some(seq) = session.window.pubcomp(id).map_err(wrong)? {
            self.finish(seq, Qos::ExactlyOnce, ack);
        }
        Ok(())
    }

    /// The client has acknowledged a message completely.
    fn finish(&mut self, seq: u64, qos: Qos, ack: &Ack) {
        if self.cx.is_observed {
            self.report_acknowledged(DeliveryStep::confirmed(qos), ack);
        }
        let counter = self.connection.counter;
        let Some(session) = self.connection.session() else {
            return;
        };
        if session.window.end_timing(ack.packet_id.get()) {
            self.cx.time_confirmation(self.id, counter, qos);
        }
        match &mut session.persistent {
            Some(persistent) => persistent.settle(Settle::Done(seq)),
            None => {
                session.window.done(seq);
                if let Some(shares) = &mut session.shares {
                    shares.done(seq);
                    session.note_load();
                }
            }
        }
        if session.waits_for_window() {
            self.mark_dirty();
        }
    }

    pub(super) fn handle_pubrel(&mut self, ack: &Ack) {
        let now_ms = self.cx.now_ms;
        let Some(session) = self.connection.session() else {
            return;
        };
        let id = ack.packet_id.get();
        let token = session.acks.wait(id, AckKind::Pubcomp, now_ms);
        if session.inbound.seen(id) == Seen::New {
            session
                .acks
                .ready(token, ReasonCode::PACKET_IDENTIFIER_NOT_FOUND);
            self.release_acks();
        } else {
            self.end_exchange(token, id, ReasonCode::SUCCESS);
        }
    }

    /// Sends the last packet of a QoS 2 exchange. A persistent session first frees the packet
    /// identifier on disk, so that its next use is a new message even after a crash.
    pub(super) fn end_exchange(&mut self, token: u64, id: u16, reason: ReasonCode) {
        let is_told = self.connection.session().is_some();
        let Some(session) = self.connection.publisher() else {
            return;
        };
        if let (true, Some(persistent)) = (is_told, &session.persistent) {
            let reference = persistent.session.clone();
            let released = move |result| Completion::Released(token, id, reason, result);
            let inbox = &self.cx.edge.services.inbox;
            inbox.release_inbound(&reference, id, self.cx.reply(self.id, released));
            self.limit_reading();
            return;
        }
        session.inbound.release(id);
        session.acks.ready(token, reason);
        self.release_acks();
    }

    pub(super) fn released(
        &mut self,
        token: u64,
        id: u16,
        reason: ReasonCode,
        result: Result<(), InboxError>,
    ) {
        self.publishing().finish_refusal(token, result.is_ok());
        let Some(session) = self.connection.publisher() else {
            return;
        };
        match result {
            Ok(()) => {
                session.inbound.release(id);
                session.acks.ready(token, reason);
                self.release_acks();
            }
            Err(error) => {
                session.acks.give_up(token);
                self.emit(EventKind::InboxTransientError, |event| {
                    event.detail(error.to_string())
                });
                // No acknowledgement: the client repeats its packet on the next connection.
                self.pause(Pause::Unknown);
            }
        }
    }

    /// Sends the acknowledgements that are ready, in the order of their packets.
    pub(super) fn release_acks(&mut self) {
        if self.connection.session().is_none() {
            return;
        }
        self.lend_buffer();
        let mut has_sent = false;
        let is_v5 = self.connection.is_v5();
        while let Some(session) = self.connection.session() {
            let client_packet_max = session.client_packet_max;
            let Some(answer) = session.acks.pop() else {
                break;
            };
            if is_answered(&answer, is_v5) {
                session.inbound.answered();
            }
            has_sent = true;
            let short = short(&answer, is_v5, client_packet_max);
            if let Some((bytes, len)) = short {
                self.connection.out.tail.put_slice(&bytes[..len]);
            }
            if self.cx.is_observed {
                self.observe_answer(&answer);
            }
            if short.is_none() {
                self.send_answer(answer);
            }
        }
        if has_sent {
            self.mark_dirty();
            let counter = self.connection.counter;
            if self.cx.times.is_timing(self.id)
                && let Some(session) = self.connection.session()
            {
                self.cx
                    .time_acknowledgements(self.id, counter, &session.acks);
            }
        }
        self.limit_reading();
    }

    /// Limits the unanswered packets of a client: stops reading while they are too many, and watches the time that the
    /// oldest one waits.
    pub(super) fn limit_reading(&mut self) {
        let now_ms = self.cx.now_ms;
        let is_v5 = self.connection.is_v5();
        let Some(session) = self.connection.session() else {
            return;
        };
        let (max, is_waiting) = (session.receive_max, !session.acks.is_empty());
        // v3 has no Receive Maximum that the client could exceed, so reading stops instead.
        let is_full = !is_v5 && !session.may_publish_more();
        let is_full = is_full || session.acks.len() > usize::from(max) + ANSWERS_EXTRA;
        let needs_timer = is_waiting && !self.connection.is_publish_timed;
        if is_full {
            self.connection.pause(Pause::Window, now_ms);
            patience::watch_unread(self);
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
        let wants = self.connection.is_v5()
            && self
                .connection
                .session()
                .is_some_and(|session| session.wants_explanations);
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
        let now_ms = self.cx.now_ms;
        let timeout = self.cx.publish_timeout_ms();
        if self.connection.is_publish_timed {
            return;
        }
        self.connection.is_publish_timed = true;
        let since = self
            .connection
            .session()
            .and_then(|session| session.waits_since_ms())
            .unwrap_or(now_ms);
        let due_ms = since + timeout + self.cx.standstill.since(since);
        self.cx.wheel.arm(due_ms, self.id, Timer::Publish);
    }

    /// Ends the connection if its oldest acknowledgement has waited longer than `publish_timeout`, unless the stores
    /// are only busy.
    pub(super) fn check_answers(&mut self) -> Result<(), Ending> {
        let (now_ms, timeout) = (self.cx.now_ms, self.cx.publish_timeout_ms());
        self.connection.is_publish_timed = false;
        let oldest = self
            .connection
            .session()
            .and_then(|session| session.waits_since_ms());
        match oldest {
            Some(since) if since + timeout + self.cx.standstill.since(since) <= now_ms => {
                let is_open = !self.connection.pauses.has(Pause::Unknown);
                let session = self.connection.session().filter(|_| is_open);
                if !session.is_some_and(|it| patience::waits_for_busy_stores(it, self.cx)) {
                    return Err(Ending::of(
                        EventKind::ServerBusy,
                        ReasonCode::SERVER_BUSY,
                        "an acknowledgement took too long",
                    ));
                }
                self.connection.is_publish_timed = true;
                (self.cx.wheel).arm(now_ms + patience::RECHECK_MS, self.id, Timer::Publish);
                if self.connection.pauses.has(Pause::Filters) {
                    patience::watch_unread(self);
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
