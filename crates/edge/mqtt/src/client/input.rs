//! Reads a connection's bytes and splits them into packets.
//!
//! Bytes are read into the shard's buffer, and complete packets are handled there. Only an incomplete packet, or what
//! arrived before a pause, is kept with the connection.

use bifrust_mqtt_codec::{Frame, PacketType, ReasonCode, peek};
use bifrust_transport::Read;
use bytes::{Buf, Bytes, BytesMut};

use super::output::ANSWERS_MAX;
use super::{Client, Connected, PhaseType};
use crate::connection::closing::Closing;
use crate::connection::ending::{Ending, malformed, protocol_error};
use crate::connection::{Connection, Pause, Phase, Unread};
use crate::context::scheduler::PACKET_WORK;
use crate::context::timer::Timer;
use crate::metrics::Way;
use crate::session::rate::RateCheck;

/// Maximum number of reads per turn from a closing connection, whose bytes are discarded.
const DISCARDS_PER_TURN: usize = 8;

/// Packets above this size in bytes are collected in their own memory, so that their payload is not
/// copied again.
const LARGE: usize = 16 << 10;

/// This many bytes of an incomplete packet count as a sign of life.
const SIGN_OF_LIFE: u16 = 1000;

/// Why no further packet is handled now.
pub(crate) enum Stop {
    /// The rest is an incomplete packet of this length; 0 if the length is unknown.
    Incomplete(usize),
    /// The connection is paused or its quantum is used up; the rest may contain whole packets.
    Held,
    /// The connection accepts no more packets.
    Ended,
}

/// What one read has brought.
pub(crate) enum Received {
    /// The buffer has this many unhandled bytes, with those of earlier reads.
    InBuffer(usize),
    /// The last bytes of a large packet, which was collected in its own memory.
    Large(Frame, Bytes),
    /// Further bytes of a large packet.
    Part,
}

/// The bytes of a packet behind its fixed header.
pub(crate) enum PacketBody<'a> {
    Borrowed(&'a [u8]),
    Owned(Bytes),
}

impl PacketBody<'_> {
    pub(super) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Borrowed(body) => body,
            Self::Owned(body) => body,
        }
    }
}

/// What a buffer begins with.
pub(crate) enum Framed {
    Whole(Frame),
    Stopped(Stop),
}

impl Client<'_, Phase> {
    /// Reads once from the transport. Returns the number of new bytes too; `None` if there are none.
    #[inline]
    pub(crate) fn read_into(
        &mut self,
        mut buffer: &mut [u8],
    ) -> Result<Option<(usize, Received)>, Ending> {
        let counter = self.connection.counter;
        let read_max = self.cx.usage_counters.get(counter).read_max;
        let tail_packet = self.connection.tail_packet as usize;
        let is_large = tail_packet > LARGE;
        if let Some(session) = self.state.session()
            && (is_large || !session.inbound.is_clear())
            && !self.cx.has_input_room(self.id, self.connection, session)
        {
            self.hold_publisher();
            return Ok(None);
        }
        let (from, to) = if is_large {
            // Reads exactly to the end of the packet, so that its memory contains nothing else.
            let missing = tail_packet.saturating_sub(self.connection.tail.len());
            (0, missing.min(buffer.len()))
        } else {
            let held = self.connection.tail.len();
            buffer[..held].copy_from_slice(&self.connection.tail);
            // TLS and WebSocket fill all of the slice that they get.
            let to = held + self.cx.throttle.limit_read(buffer.len() - held);
            buffer = &mut buffer[..to];
            (held, to)
        };
        let Some(transport) = &mut self.connection.transport else {
            return Ok(None);
        };
        let max = read_max.map_or(to - from, |max| max.min(to - from));
        let max = (self.connection.rate.as_ref()).map_or(max, |rate| max.min(rate.read_max()));
        let n = match transport.read(&mut buffer[from..], max) {
            Some(Ok(Read::Bytes(n))) => n,
            Some(Ok(Read::End)) => {
                // TLS and WebSocket may have closing messages to send.
                self.mark_dirty();
                return Err(Ending::lost("the client closed the connection"));
            }
            Some(Ok(Read::Refused(refusal))) => {
                self.cx.metrics.refused(refusal.why);
                return Err(Ending::silent(refusal.event, refusal.detail));
            }
            Some(Err(error)) => return Err(Ending::lost(error.to_string())),
            None => {
                if self.connection.unread == Unread::Behind {
                    self.connection.unread = Unread::CaughtUp;
                }
                return Ok(None);
            }
        };
        if transport.unwritten() > 0 {
            self.mark_dirty();
        }
        if n > 0
            && let Some(mut client) = self.in_phase::<Connected>()
        {
            client.tell_by_input();
        }
        self.cx.metrics.bytes_received(n);
        self.connection.intake.bytes += n as u32;
        self.cx.usage_counters.get(counter).traffic.bytes_in += n as u64;
        // The client sends dropped publishes again. Charging them twice could keep it from ever catching up.
        let is_charged = self.connection.rate_check != RateCheck::Dropping;
        if read_max.is_some() && is_charged {
            self.charge_read(n, (!is_large).then(|| &buffer[..from + n]));
        }
        let now_ms = self.cx.now_ms;
        count_partial(self.connection, n, now_ms);
        let rate = self.connection.rate.as_mut().filter(|_| is_charged);
        if let Some(until_ms) = rate.and_then(|rate| rate.read(n, now_ms)) {
            self.cx.metrics.slowed(Way::In);
            self.slow_down(until_ms);
        }
        if is_large {
            let received = self.collect_large(&buffer[..n]);
            self.charge_connect()?;
            return Ok(Some((n, received)));
        }
        self.connection.tail = BytesMut::new();
        Ok(Some((n, Received::InBuffer(from + n))))
    }

    /// Adds bytes to a packet that is collected in its own memory.
    fn collect_large(&mut self, bytes: &[u8]) -> Received {
        let (tail, total) = (
            &mut self.connection.tail,
            self.connection.tail_packet as usize,
        );
        let len = tail.len() + bytes.len();
        if len > tail.capacity() {
            // The message keeps this memory, so it must not grow beyond the packet.
            let mut larger = Vec::from(std::mem::take(tail));
            larger.reserve_exact(total.min(2 * len).saturating_sub(larger.len()));
            *tail = Bytes::from(larger).into();
        }
        tail.extend_from_slice(bytes);
        if self.connection.tail.len() < self.connection.tail_packet as usize {
            return Received::Part;
        }
        let mut packet = std::mem::take(&mut self.connection.tail).freeze();
        self.connection.tail_packet = 0;
        if let Some(session) = self.state.session() {
            self.cx.count_input(self.id, self.connection, session);
        }
        let Ok(Some(frame)) = peek(&packet) else {
            return Received::Part;
        };
        packet.advance(frame.header_len);
        self.heard();
        Received::Large(frame, packet)
    }

    /// The packet at the start of `buffer`, if it is whole and may be handled now. Its size is checked before its body
    /// arrives.
    #[inline]
    pub(crate) fn next_frame(&mut self, buffer: &[u8]) -> Result<Framed, Ending> {
        if self.state.is_closing() {
            return Ok(Framed::Stopped(Stop::Ended));
        }
        if !self.connection.pauses.is_empty() {
            return Ok(Framed::Stopped(Stop::Held));
        }
        let frame = peek(buffer).map_err(|error| malformed(&error, &[]))?;
        if matches!(self.state, Phase::Fresh(_)) && !starts_connect(buffer) {
            return Err(protocol_error("the first packet is not CONNECT"));
        }
        let Some(frame) = frame else {
            return Ok(Framed::Stopped(Stop::Incomplete(0)));
        };
        (frame.check_length(self.connection.version)).or_else(|error| match self.state {
            // The version is not known before CONNECT is decoded.
            Phase::Fresh(_) => Ok(()),
            _ => Err(malformed(&error, &[])),
        })?;
        let (total, max) = (frame.total_len(), self.connection.packet_max);
        if total > max as usize {
            return Err(too_large(total, max, self.state));
        }
        if matches!(
            self.connection.rate_check,
            RateCheck::Before | RateCheck::Waited
        ) && let Some(mut client) = self.in_phase::<Connected>()
            && client.delays_first_publish(frame)
        {
            return Ok(Framed::Stopped(Stop::Held));
        }
        if self.cx.throttle.restrictions.is_low
            && let Some(mut client) = self.in_phase::<Connected>()
            && client.waits_for_memory(frame)
        {
            self.heard();
            return Ok(Framed::Stopped(Stop::Held));
        }
        if buffer.len() < total {
            return Ok(Framed::Stopped(Stop::Incomplete(total)));
        }
        self.heard();
        self.cx.work += PACKET_WORK;
        Ok(Framed::Whole(frame))
    }

    /// Keeps the bytes that could not be handled yet.
    #[inline]
    pub(crate) fn keep_rest(&mut self, rest: &[u8], stop: Stop) -> Result<(), Ending> {
        match stop {
            Stop::Ended => {}
            Stop::Held => {
                self.connection.is_held = true;
                self.connection.tail = BytesMut::from(rest);
            }
            Stop::Incomplete(total) => {
                self.connection.tail_packet = u32::try_from(total).unwrap_or(u32::MAX);
                if !rest.is_empty() {
                    self.connection.tail = BytesMut::from(rest);
                    self.charge_connect()?;
                }
            }
        }
        Ok(())
    }

    /// Notes that a complete packet has arrived (3.1.2.10).
    #[inline]
    fn heard(&mut self) {
        self.connection.heard_ms = self.cx.now_ms;
        self.connection.partial = 0;
    }
}

impl<P: PhaseType> Client<'_, P> {
    /// Stops reading until the given time.
    pub(super) fn slow_down(&mut self, until_ms: u64) {
        if self.connection.rate_check.is_closing() {
            return;
        }
        self.pause(Pause::Rate);
        self.cx.wheel.arm(until_ms, self.id, Timer::Rate);
    }
}

impl Client<'_, Closing> {
    /// Reads and discards what a peer sends after its connection has ended.
    pub(crate) fn discard(&mut self) {
        for _ in 0..DISCARDS_PER_TURN {
            let Some(transport) = &mut self.connection.transport else {
                return;
            };
            if transport.unwritten() > ANSWERS_MAX {
                return; // The peer sends requests and reads no answers: wait until the socket is closed.
            }
            let buffer = &mut self.cx.reads.buffer[..];
            let max = buffer.len();
            match transport.read(buffer, max) {
                Some(Ok(Read::Bytes(_) | Read::Refused(_))) => {}
                Some(Ok(Read::End) | Err(_)) => return self.leave_socket(),
                None => return,
            }
        }
        // Let other connections run, then continue with this one.
        self.wake();
    }
}

/// MQTT-3.1.0-1: the first packet must be CONNECT. Its first byte is enough to tell.
fn starts_connect(buffer: &[u8]) -> bool {
    buffer
        .first()
        .is_none_or(|first| first >> 4 == PacketType::Connect as u8)
}

/// Counts the bytes of an incomplete packet, so that slow transfers count as signs of life.
fn count_partial(connection: &mut Connection, n: usize, now_ms: u64) {
    let partial = connection
        .partial
        .saturating_add(u16::try_from(n).unwrap_or(u16::MAX));
    if partial >= SIGN_OF_LIFE {
        connection.heard_ms = now_ms;
        connection.partial = 0;
    } else {
        connection.partial = partial;
    }
}

#[cold]
fn too_large(total: usize, max: u32, phase: &Phase) -> Ending {
    let limit = match phase {
        Phase::Serving(_) => "by the setting MaxUserPayloadBytes",
        _ => "before CONNACK",
    };
    let detail = format!("{total} bytes, {max} are allowed {limit}");
    Ending::violation(ReasonCode::PACKET_TOO_LARGE, detail)
}
