//! Reads a connection's bytes and splits them into packets.
//!
//! Bytes are read into the shard's buffer, and complete packets are handled there. Only an incomplete packet, or what
//! arrived before a pause, is kept with the connection.

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Frame, PacketType, ReasonCode, peek};
use bifrust_transport::Read;
use bytes::{Buf, Bytes, BytesMut};

use super::output::ANSWERS_MAX;
use crate::connection::ending::{Ending, malformed};
use crate::connection::{Connection, Pause, Phase};
use crate::context::timer::Timer;
use crate::id::Seat;
use crate::metrics::Way;
use crate::shard::Shard;

/// Maximum number of reads per turn from a closing connection, whose bytes are discarded.
const DISCARDS_PER_TURN: usize = 8;

/// Packets above this size in bytes are collected in their own memory, so that their payload is not
/// copied again.
const LARGE: usize = 16 << 10;

/// A CONNECT above this size in bytes needs reserved memory while it arrives.
const CONNECT_SMALL: usize = 4 << 10;

/// This many bytes of an incomplete packet count as a sign of life.
const SIGN_OF_LIFE: u32 = 1000;

pub(crate) enum Stop {
    /// The rest is an incomplete packet of this length; 0 if the length is unknown.
    Incomplete(usize),
    /// The connection is paused or its turn is over; the rest may contain whole packets.
    Held,
    /// The connection accepts no more packets.
    Ended,
}

pub(crate) enum Body<'a> {
    Borrowed(&'a [u8]),
    Owned(Bytes),
}

impl Body<'_> {
    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Borrowed(body) => body,
            Self::Owned(body) => body,
        }
    }
}

pub(crate) enum Next {
    Whole(Frame),
    /// The packet is incomplete. Its length, or 0 if the header is incomplete too.
    Part(usize),
}

impl Shard {
    /// Whether a TLS handshake may continue now. If not, its connection is woken in the next turn.
    pub(crate) fn may_shake_hands(&mut self, slot: u32) -> bool {
        match self.handshakes_left.checked_sub(1) {
            Some(left) => {
                self.handshakes_left = left;
                true
            }
            None => {
                self.wake(slot);
                false
            }
        }
    }

    pub(crate) fn read_into(&mut self, seat: Seat, buffer: &mut [u8]) -> Option<usize> {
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

    /// Keeps the bytes that could not be handled yet.
    pub(crate) fn keep_rest(&mut self, seat: Seat, rest: &[u8], stop: Stop) {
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

    /// Notes that a complete packet has arrived (3.1.2.10).
    pub(crate) fn heard(&mut self, seat: Seat) {
        let now_ms = self.now_ms;
        if let Some(connection) = self.connection(seat) {
            connection.heard_ms = now_ms;
            connection.partial = 0;
        }
    }

    /// Reads and discards what a peer sends after its connection has ended.
    pub(crate) fn discard(&mut self, seat: Seat) {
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

/// Reads the header of the packet at the start of `buffer`. Its size is checked before its body
/// arrives.
pub(crate) fn next_frame(connection: &Connection, buffer: &[u8]) -> Result<Next, Ending> {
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
