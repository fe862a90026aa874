//! Reads from sockets and splits the bytes into packets.
//!
//! Bytes are read into the shard's buffer, and complete packets are handled there. Only an
//! incomplete packet, or what arrived before a pause, is kept with the connection.

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{
    DecodeError, Frame, Packet, PacketType, ReasonCode, decode, decode_publish, peek,
};
use bifrust_transport::{Read, Transport};
use bytes::{Buf, Bytes, BytesMut};

use super::{Connection, Ending, Pause, Phase};
use crate::fault::{Fault, planted};
use crate::mailbox::Seat;
use crate::metrics::Way;
use crate::shard::timer::Timer;
use crate::shard::turns::{Allowance, Owner, PACKET_WORK, SOCKET_WORK};
use crate::shard::{ANSWERS_MAX, Shard};

/// Maximum number of packets handled from one buffer per turn.
const PACKETS_PER_TURN: usize = 2048;
/// Maximum number of reads per turn from a closing connection, whose bytes are discarded.
const DISCARDS_PER_TURN: usize = 8;
/// Packets above this size in bytes are collected in their own memory, so that their payload is not
/// copied again.
const LARGE: usize = 16 << 10;
/// A CONNECT above this size in bytes needs reserved memory while it arrives.
const CONNECT_SMALL: usize = 4 << 10;
/// This many bytes of an incomplete packet count as a sign of life.
const SIGN_OF_LIFE: u32 = 1000;

/// How much of a buffer was consumed, and why consumption stopped.
struct Consumed {
    used: usize,
    stop: Stop,
}

enum Stop {
    /// The rest is an incomplete packet of this length; 0 if the length is unknown.
    Incomplete(usize),
    /// The connection is paused or its turn is over; the rest may contain whole packets.
    Held,
    /// The connection accepts no more packets.
    Ended,
}

impl Shard {
    /// Serves a connection that was woken.
    pub(crate) fn serve_connection(&mut self, slot: u32) {
        self.refresh_clock();
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return;
        };
        connection.is_woken = false;
        let generation = connection.generation;
        let is_writable = |transport: &Transport| transport.readiness().is_writable();
        if connection.is_write_blocked && connection.transport.as_ref().is_some_and(is_writable) {
            connection.is_write_blocked = false;
            self.flush_connection(slot);
        }
        self.read_turn(Seat { slot, generation });
        self.end_doomed();
    }

    /// Handles what has arrived before the broker ends the connection. Acknowledgements in it save
    /// repeated messages later.
    pub(crate) fn read_last(&mut self, seat: Seat) {
        // The report of the last bytes may still be on its way from another worker.
        if let Some(transport) = self.connection(seat).and_then(|it| it.transport.as_mut()) {
            transport.readiness_mut().assume_readable();
        }
        self.resume(seat, Pause::Turn);
        // Other clients may have caused this pause. The client stays in `paused_by_quota`, so no new one begins.
        self.resume(seat, Pause::Quota);
        if self.read_within(seat, Allowance::ALONE) {
            self.wake(seat.slot);
        }
    }

    /// Reads from the connection now, or queues it for a turn.
    fn read_turn(&mut self, seat: Seat) {
        let Some(connection) = self.connection(seat) else {
            return;
        };
        let listener = connection.listener.into();
        let owner = match &connection.phase {
            Phase::Closing(_) => return self.discard(seat),
            _ if !connection.pauses.is_empty() => return,
            Phase::Serving(session) => Some(session.tenant.number),
            _ => self.owner_of_listener(listener),
        };
        self.turns.note(owner, self.now_ms);
        let allowance = self.turns.allowance(self.now_ms);
        if !self.turns.is_free(self.work) || self.read_some(seat, allowance) {
            self.wait_for_turn(owner, seat);
        }
    }

    /// The tenant of a connection that has no session yet, if its listener serves only one.
    pub(crate) fn owner_of_listener(&self, listener: usize) -> Owner {
        let name = self.edge.listeners.get(listener)?.tenant.as_ref()?;
        Some(self.edge.services.registry.known(name)?.number)
    }

    fn wait_for_turn(&mut self, owner: Owner, seat: Seat) {
        // When thousands of connections end at once, their tenant's other clients must not wait behind them.
        let transport = self.connection(seat).and_then(|it| it.transport.as_ref());
        let owner = owner.filter(|_| !transport.is_some_and(|it| it.readiness().is_ended()));
        self.pause(seat, Pause::Turn);
        self.turns.wait(owner, seat);
    }

    /// Reads for a connection that has waited for its turn.
    pub(crate) fn take_turn(&mut self, owner: Owner, seat: Seat) {
        self.turns.note(owner, self.now_ms);
        let (now_ms, allowance) = (self.now_ms, self.turns.allowance(self.now_ms));
        let Some(connection) = self.connection(seat) else {
            return;
        };
        if !connection.unpause(Pause::Turn, now_ms) {
            return;
        }
        if self.read_some(seat, allowance) {
            self.wait_for_turn(owner, seat);
        }
        self.end_doomed();
    }

    /// Reads until the connection has to wait. Returns true if it stopped because the allowance is used up.
    fn read_some(&mut self, seat: Seat, allowance: Allowance) -> bool {
        self.reading = Some(seat);
        let is_used_up = self.read_within(seat, allowance);
        self.reading = None;
        is_used_up
    }

    /// The same where the shard could not continue after a panic: amid its mail or timers.
    fn read_within(&mut self, seat: Seat, allowance: Allowance) -> bool {
        let begun = self.work;
        self.work += SOCKET_WORK;
        self.packets_until = begun.saturating_add(allowance.packets);
        loop {
            let is_over = self.work - begun >= allowance.reads;
            let Some(connection) = self.connection(seat) else {
                return false;
            };
            match connection.phase {
                Phase::Closing(_) => {
                    self.discard(seat);
                    return false;
                }
                _ if !connection.pauses.is_empty() => return false,
                _ if is_over => return true,
                _ => {}
            }
            if connection.is_held {
                self.work += 1;
                self.consume_held(seat);
                continue;
            }
            let is_handshaking = connection
                .transport
                .as_ref()
                .is_some_and(Transport::is_handshaking);
            if is_handshaking && !self.may_shake_hands(seat.slot) {
                return false;
            }
            match self.read_once(seat) {
                Some(n) => self.work += n as u64,
                None => return false,
            }
        }
    }

    /// Reads into the shard's buffer and handles the packets. `None` if nothing could be read.
    fn read_once(&mut self, seat: Seat) -> Option<usize> {
        let mut buffer = std::mem::take(&mut self.read_buffer);
        let read = self.read_into(seat, &mut buffer);
        self.read_buffer = buffer;
        read
    }

    fn read_into(&mut self, seat: Seat, buffer: &mut [u8]) -> Option<usize> {
        let connection = self.connections.get_mut(seat.slot as usize);
        let connection = connection.filter(|it| it.generation == seat.generation)?;
        let tally = connection.tally;
        let read_max = self.tallies.get(tally).read_max;
        let tail_packet = connection.tail_packet as usize;
        let is_large = tail_packet > LARGE;
        let (from, to) = if is_large {
            // Reads exactly to the end of the packet, so that its memory contains nothing else.
            let missing = tail_packet.saturating_sub(connection.tail.len());
            (0, missing.min(buffer.len()))
        } else {
            let held = connection.tail.len();
            buffer[..held].copy_from_slice(&connection.tail);
            (held, buffer.len())
        };
        let transport = connection.transport.as_mut()?;
        let max = read_max.map_or(to - from, |max| max.min(to - from));
        let n = match transport.read(&mut buffer[from..], max) {
            Some(Ok(Read::Bytes(n))) => n,
            Some(Ok(Read::End)) => {
                // TLS and WebSocket may have closing messages to send.
                self.mark_dirty(seat.slot);
                self.end(seat, Ending::lost("the client closed the connection"));
                return None;
            }
            Some(Ok(Read::Refused(refusal))) => {
                self.metrics.refused(refusal.why);
                self.end(seat, Ending::silent(refusal.event, refusal.detail));
                return None;
            }
            Some(Err(error)) => {
                self.end(seat, Ending::lost(error.to_string()));
                return None;
            }
            None => return None,
        };
        if transport.unwritten() > 0 {
            self.mark_dirty(seat.slot);
        }
        self.metrics.bytes_received(n);
        self.tallies.get(tally).traffic.bytes_in += n as u64;
        if read_max.is_some() {
            self.charge_read(seat, n, (!is_large).then(|| &buffer[..from + n]));
        }
        let now_ms = self.now_ms;
        let connection = self.connection(seat)?;
        count_partial(connection, n, now_ms);
        let slow_until = connection
            .rate
            .as_mut()
            .and_then(|rate| rate.read(n, now_ms));
        if slow_until.is_some() {
            self.metrics.slowed(Way::In);
        }
        self.slow_down(seat, slow_until);
        if is_large {
            let connection = self.connection(seat)?;
            connection.tail.extend_from_slice(&buffer[..n]);
            if connection.tail.len() >= tail_packet {
                self.take_large(seat);
            }
        } else {
            if let Some(connection) = self.connection(seat) {
                connection.tail = BytesMut::new();
            }
            let filled = &buffer[..from + n];
            let consumed = self.consume(seat, filled);
            self.keep_rest(seat, &filled[consumed.used..], consumed.stop);
        }
        Some(n.max(1))
    }

    /// Stops reading until the given time.
    pub(super) fn slow_down(&mut self, seat: Seat, until_ms: Option<u64>) {
        if let Some(until_ms) = until_ms {
            self.pause(seat, Pause::Rate);
            self.wheel.arm(until_ms, seat, Timer::Rate);
        }
    }

    /// Handles the packets that were read before a pause.
    fn consume_held(&mut self, seat: Seat) {
        let Some(connection) = self.connection(seat) else {
            return;
        };
        connection.is_held = false;
        let mut tail = std::mem::take(&mut connection.tail);
        let consumed = self.consume(seat, &tail);
        let Some(connection) = self.connection(seat) else {
            return;
        };
        match consumed.stop {
            Stop::Held => {
                tail.advance(consumed.used);
                connection.tail = tail;
                connection.is_held = true;
            }
            stop => self.keep_rest(seat, &tail[consumed.used..], stop),
        }
    }

    /// Keeps the bytes that could not be handled yet.
    fn keep_rest(&mut self, seat: Seat, rest: &[u8], stop: Stop) {
        let Some(connection) = self.connection(seat) else {
            return;
        };
        match stop {
            Stop::Ended => {}
            Stop::Held => {
                connection.is_held = true;
                connection.tail = BytesMut::from(rest);
            }
            Stop::Incomplete(total) => {
                connection.tail_packet = u32::try_from(total).unwrap_or(u32::MAX);
                if !rest.is_empty() {
                    connection.tail = BytesMut::from(rest);
                }
                if total > CONNECT_SMALL {
                    self.make_room(seat, total);
                }
            }
        }
    }

    /// Reserves memory for a large CONNECT before the rest of it arrives. Otherwise, clients that
    /// have not authenticated could use up all memory. Ends the connection if there is too little.
    fn make_room(&mut self, seat: Seat, total: usize) {
        let strangers = self.strangers.clone();
        let Some(connection) = self.connection(seat) else {
            return;
        };
        let Phase::Fresh(reserved @ None) = &mut connection.phase else {
            return;
        };
        *reserved = strangers.reserve(total).map(Box::new);
        if reserved.is_none() {
            let detail = "too many large CONNECTs are arriving";
            self.end(seat, Ending::silent(EventKind::ResourceThrottled, detail));
        }
    }

    /// Handles a complete packet that was collected in its own memory.
    fn take_large(&mut self, seat: Seat) {
        let Some(connection) = self.connection(seat) else {
            return;
        };
        let mut packet = std::mem::take(&mut connection.tail).freeze();
        connection.tail_packet = 0;
        let Ok(Some(frame)) = peek(&packet) else {
            return;
        };
        packet.advance(frame.header_len);
        self.arrived_ms = None;
        self.heard(seat);
        self.handle(seat, frame, Body::Owned(packet));
    }

    /// Handles whole packets until the connection pauses or ends, or its turn is over.
    fn consume(&mut self, seat: Seat, buffer: &[u8]) -> Consumed {
        let mut used = 0;
        self.arrived_ms = None;
        for _ in 0..PACKETS_PER_TURN {
            if self.work >= self.packets_until {
                break;
            }
            let Some(connection) = self.connection(seat) else {
                return Consumed {
                    used,
                    stop: Stop::Ended,
                };
            };
            let stop = if matches!(connection.phase, Phase::Closing(_)) {
                Stop::Ended
            } else if !connection.pauses.is_empty() {
                Stop::Held
            } else {
                match next_frame(connection, &buffer[used..]) {
                    Ok(Next::Whole(frame)) => {
                        let start = used + frame.header_len;
                        used += frame.total_len();
                        self.heard(seat);
                        self.work += PACKET_WORK;
                        let body = &buffer[start..used];
                        if !self.take_shortcut(seat, frame.first, body) {
                            self.handle(seat, frame, Body::Borrowed(body));
                        }
                        continue;
                    }
                    Ok(Next::Part(total)) => Stop::Incomplete(total),
                    Err(ending) => {
                        self.end(seat, ending);
                        Stop::Ended
                    }
                }
            };
            return Consumed { used, stop };
        }
        Consumed {
            used,
            stop: Stop::Held,
        }
    }

    /// Notes that a complete packet has arrived (3.1.2.10).
    fn heard(&mut self, seat: Seat) {
        let now_ms = self.now_ms;
        if let Some(connection) = self.connection(seat) {
            connection.heard_ms = now_ms;
            connection.partial = 0;
        }
    }

    fn handle(&mut self, seat: Seat, frame: Frame, body: Body<'_>) {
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
            Packet::Connect(_) => Err(super::protocol_error("a second CONNECT")),
            Packet::Auth(auth) => self.handle_auth(seat, auth),
            Packet::Connack(_) | Packet::Suback(_) | Packet::Unsuback(_) | Packet::Pingresp => {
                Err(super::protocol_error("a packet only servers send"))
            }
        }
    }

    /// Reads and discards what a peer sends after its connection has ended.
    fn discard(&mut self, seat: Seat) {
        let mut buffer = std::mem::take(&mut self.read_buffer);
        let max = buffer.len();
        for turn in 0.. {
            if turn == DISCARDS_PER_TURN {
                // Let other connections run, then continue with this one.
                self.wake(seat.slot);
                break;
            }
            let transport = match self.connection(seat) {
                Some(connection) => connection.transport.as_mut(),
                None => None,
            };
            let Some(transport) = transport else {
                break;
            };
            if transport.unwritten() > ANSWERS_MAX {
                break; // The peer sends requests and reads no answers: wait until the socket is closed.
            }
            match transport.read(&mut buffer, max) {
                Some(Ok(Read::Bytes(_) | Read::Refused(_))) => {}
                Some(Ok(Read::End) | Err(_)) => {
                    self.leave_socket(seat);
                    break;
                }
                None => break,
            }
        }
        self.read_buffer = buffer;
    }
}

enum Body<'a> {
    Borrowed(&'a [u8]),
    Owned(Bytes),
}

impl Body<'_> {
    fn as_slice(&self) -> &[u8] {
        match self {
            Self::Borrowed(body) => body,
            Self::Owned(body) => body,
        }
    }
}

enum Next {
    Whole(Frame),
    /// The packet is incomplete. Its length, or 0 if the header is incomplete too.
    Part(usize),
}

/// Reads the header of the packet at the start of `buffer`. Its size is checked before its body
/// arrives.
fn next_frame(connection: &Connection, buffer: &[u8]) -> Result<Next, Ending> {
    let Some(frame) = peek(buffer).map_err(|error| malformed(&error))? else {
        if matches!(connection.phase, Phase::Fresh(_)) && !starts_connect(buffer) {
            return Err(not_connect());
        }
        return Ok(Next::Part(0));
    };
    if matches!(connection.phase, Phase::Fresh(_)) && !starts_connect(buffer) {
        return Err(not_connect());
    }
    let total = frame.total_len();
    if total > connection.packet_max as usize {
        let detail = format!("{total} bytes, {} are allowed", connection.packet_max);
        return Err(Ending::violation(ReasonCode::PACKET_TOO_LARGE, detail));
    }
    if buffer.len() < total {
        return Ok(Next::Part(total));
    }
    Ok(Next::Whole(frame))
}

/// MQTT-3.1.0-1: the first packet must be CONNECT. Its first byte is enough to tell.
fn starts_connect(buffer: &[u8]) -> bool {
    buffer
        .first()
        .is_none_or(|first| first >> 4 == PacketType::Connect as u8)
}

fn not_connect() -> Ending {
    Ending::violation(
        ReasonCode::PROTOCOL_ERROR,
        "the first packet is not CONNECT",
    )
}

pub(super) fn malformed(error: &DecodeError) -> Ending {
    Ending::bad_packet(error.reason(), error.to_string())
}

/// Counts the bytes of an incomplete packet, so that slow transfers count as signs of life.
fn count_partial(connection: &mut Connection, n: usize, now_ms: u64) {
    let partial = connection
        .partial
        .saturating_add(u32::try_from(n).unwrap_or(u32::MAX));
    if partial >= SIGN_OF_LIFE {
        connection.heard_ms = now_ms;
        connection.partial = 0;
    } else {
        connection.partial = partial;
    }
}
