//! Writes a connection's collected bytes to its transport, and watches a peer that does not read them.

use std::io;
use std::num::NonZeroU64;

use bifrust_model::{EventKind, Qos};
use bifrust_mqtt_codec::{Packet, ReasonCode, encode_within};
use bifrust_transport::{Out, Transport};

use super::{Client, Connected, PhaseType};
use crate::connection::closing::{Closing, LAST_READ_MS, LINGER_MS};
use crate::connection::ending::Ending;
use crate::connection::receiver::OUT_MAX;
use crate::connection::{Pause, Phase};
use crate::context::timer::{STEP_MS, Timer};
use crate::metrics::Way;

/// Maximum bytes that wait for a client that does not read; above it, nothing more is read from the
/// client.
pub(super) const ANSWERS_MAX: usize = 256 << 10;

impl<P: PhaseType> Client<'_, P> {
    /// Marks the connection as having something to write.
    #[inline]
    pub(crate) fn mark_dirty(&mut self) {
        if !std::mem::replace(&mut self.connection.is_dirty, true) {
            self.cx.agenda.write(self.id.slot);
        }
    }

    /// Writes what `fill` puts into the buffer, until the socket is full or nothing is left. Returns false if the peer has
    /// stopped accepting bytes earlier.
    fn write_output(&mut self, fill: impl Fn(&mut Self)) -> io::Result<bool> {
        self.connection.is_dirty = false;
        if self.connection.is_deaf {
            self.connection.out = Out::default();
            return Ok(false);
        }
        let now_ms = self.cx.now_ms;
        loop {
            fill(self);
            let pending = self.connection.pending();
            let is_silent = self
                .connection
                .rate
                .as_ref()
                .is_some_and(|rate| rate.silent_until_ms > now_ms);
            if pending == 0 || self.connection.is_write_blocked || is_silent {
                break;
            }
            if self.cx.buffers.is_tight() {
                self.adjust_output(pending);
            }
            let Some(transport) = &mut self.connection.transport else {
                break;
            };
            let unsent = self.connection.out.len();
            let result = transport.write(&mut self.connection.out);
            self.cx.usage_counters.count_write(self.connection, unsent);
            let written = pending.saturating_sub(self.connection.pending());
            let silent_until = self
                .connection
                .rate
                .as_mut()
                .and_then(|rate| rate.wrote(written, now_ms));
            if let Some(until_ms) = silent_until {
                self.cx.metrics.slowed(Way::Out);
                self.cx.wheel.arm(until_ms, self.id, Timer::Rate);
            }
            self.cx.metrics.bytes_sent(written);
            self.cx.buffers.count(self.id.slot, written);
            if written > 0 {
                self.connection.stalled_ms = None;
                self.connection.is_stalled = false;
            }
            match result {
                // Queued messages may have waited for this room.
                Ok(()) => self.return_buffer(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.connection.is_write_blocked = true;
                    if let Some(transport) = &mut self.connection.transport {
                        self.cx.watch_writes(self.id, transport)?;
                    }
                    self.watch_stall();
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        if self.connection.pending() == 0 {
            self.connection.stalled_ms = None;
            self.connection.is_stalled = false;
        }
        Ok(true)
    }

    /// Tries to write to a socket that counts as full.
    pub(super) fn press(&mut self) {
        let now_ms = self.cx.now_ms;
        let rate = self.connection.rate.as_ref();
        let is_silent = rate.is_some_and(|rate| rate.silent_until_ms > now_ms);
        let (Some(transport), false) = (&mut self.connection.transport, is_silent) else {
            return;
        };
        let (unsent, mut taken) = (self.connection.out.len(), 0);
        loop {
            let more = transport.press(&mut self.connection.out);
            if more == 0 {
                break;
            }
            taken += more;
            // Encrypts or frames the next bytes; the socket still counts as full.
            let _ = transport.write(&mut self.connection.out);
        }
        if taken > 0 {
            self.connection.stalled_ms = self
                .connection
                .stalled_ms
                .and_then(|_| NonZeroU64::new(now_ms));
            self.cx.usage_counters.count_write(self.connection, unsent);
            self.cx.metrics.bytes_sent(taken);
            self.cx.buffers.count(self.id.slot, taken);
            self.mark_dirty();
        }
    }

    /// Starts the timer that checks a socket which accepts no bytes.
    fn watch_stall(&mut self) {
        let now_ms = self.cx.now_ms;
        let since = NonZeroU64::new(now_ms).unwrap_or(NonZeroU64::MIN);
        self.connection.stalled_ms.get_or_insert(since);
        if !std::mem::replace(&mut self.connection.is_stall_timed, true) {
            let due = now_ms + self.stall_after_ms();
            self.cx.wheel.arm(due, self.id, Timer::Stall);
        }
    }

    fn stall_after_ms(&self) -> u64 {
        u64::try_from(self.cx.edge.config.stall_after.as_millis()).unwrap_or(u64::MAX)
    }

    /// Writes to a connection that has not ended, and stops reading while too much stays unwritten. Returns false if the
    /// peer accepts no more bytes.
    fn flush_open(&mut self, fill: impl Fn(&mut Self)) -> bool {
        let written = self.write_output(fill);
        if !written
            .inspect_err(|error| self.write_failed(error))
            .unwrap_or(false)
        {
            return false;
        }
        let (now_ms, pending) = (self.cx.now_ms, self.connection.pending());
        if pending > ANSWERS_MAX {
            if !self.connection.pauses.has(Pause::Output) {
                self.cx.wheel.arm(now_ms + STEP_MS, self.id, Timer::Press);
            }
            self.connection.pause(Pause::Output, now_ms);
        } else if pending < ANSWERS_MAX / 2 && self.connection.unpause(Pause::Output, now_ms) {
            self.wake();
        }
        true
    }

    fn write_failed(&mut self, error: &io::Error) {
        let now_ms = self.cx.now_ms;
        tracing::debug!(%error, "cannot write to the client");
        self.connection.is_deaf = true;
        self.connection.out = Out::default();
        self.resume(Pause::Output);
        self.wake();
        self.cx
            .wheel
            .arm(now_ms + LINGER_MS, self.id, Timer::Linger);
        (self.cx.wheel).arm(now_ms + LAST_READ_MS, self.id, Timer::LastRead);
    }

    fn return_buffer(&mut self) {
        if !self.connection.out.is_empty() {
            return;
        }
        self.cx.buffers.give_back();
        (self.cx.memory).return_buffer(std::mem::take(&mut self.connection.out.tail));
    }

    /// Writes a packet of the broker, unless it has more than `max` bytes even without its reason string.
    pub(super) fn send_packet_within(&mut self, packet: &Packet, max: u32) {
        self.lend_buffer();
        let version = self.connection.version;
        let out = &mut self.connection.out.tail;
        if let Err(error) = encode_within(packet, version, max, out) {
            // MQTT-3.1.2-24. The client would wait for this packet for ever, so its connection ends.
            let ending = Ending::of(
                EventKind::OversizePacketDropped,
                ReasonCode::PACKET_TOO_LARGE,
                format!("{}: {error}", packet.packet_type()),
            );
            self.close_later(ending);
        }
        self.mark_dirty();
    }

    /// Marks the connection as having a broadcast to write. Any other write takes the broadcast along.
    #[inline]
    pub(crate) fn mark_broadcast(&mut self, qos: Qos) {
        if !std::mem::replace(&mut self.connection.has_broadcast, true) {
            self.cx.broadcasts.add(self.id.slot, qos);
        }
    }

    /// Gives the connection a buffer for outgoing packets, if it has none.
    #[inline]
    pub(crate) fn lend_buffer(&mut self) {
        if self.connection.out.tail.capacity() == 0 {
            self.take_buffer();
        }
    }

    #[inline(never)]
    fn take_buffer(&mut self) {
        self.connection.out.tail = self.cx.memory.take_buffer();
        if self.connection.out.is_empty() {
            self.connection.set_out_max(OUT_MAX);
            if !self.cx.buffers.lend() {
                self.size_buffer();
            }
        }
    }
}

impl Client<'_, Phase> {
    /// Writes if the connection still waits for a pass of broadcasts.
    pub(crate) fn flush_broadcast(&mut self) {
        if std::mem::take(&mut self.connection.has_broadcast) {
            self.flush_connection();
        }
    }

    /// Reports a subscriber whose socket has been full for `stall_after`, once until it reads
    /// again. The connection stays open, unless its keep alive or the limits of its queue end it.
    pub(super) fn check_stall(&mut self) {
        let (now_ms, after_ms) = (self.cx.now_ms, self.stall_after_ms());
        let Some(since) = self.connection.stalled_ms else {
            self.connection.is_stall_timed = false;
            return;
        };
        if since.get() + after_ms > now_ms {
            self.cx
                .wheel
                .arm(since.get() + after_ms, self.id, Timer::Stall);
            return;
        }
        let is_told = std::mem::replace(&mut self.connection.is_stalled, true);
        let pending = self.connection.pending();
        let Some(client) = self.in_phase::<Connected>() else {
            return;
        };
        let (unacknowledged, queued) = (
            client.state.window.in_flight(),
            client.state.backlog().unsent,
        );
        // The timer continues, so that the next stall is noticed too.
        client
            .cx
            .wheel
            .arm(now_ms + after_ms, client.id, Timer::Stall);
        if is_told {
            return;
        }
        client.cx.metrics.stalled();
        client.emit(EventKind::SubStalled, |event| {
            event.detail(format!(
                "{pending} bytes wait for the socket, {unacknowledged} messages are \
                 unacknowledged, {queued} queued"
            ))
        });
    }

    /// Writes what waits for the connection.
    pub(crate) fn flush_connection(&mut self) {
        if let Some(mut client) = self.in_phase::<Connected>() {
            client.flush_connection();
        } else if let Some(mut client) = self.in_phase::<Closing>() {
            client.flush_connection();
        } else {
            self.flush_open(|_| {});
        }
    }
}

impl Client<'_, Connected> {
    /// Moves messages from the queues to the socket, and asks for more.
    pub(super) fn flush_connection(&mut self) {
        let is_open = if self.state.inbound.beat.is_on() {
            self.flush_open(Self::fill_on_beat)
        } else {
            self.flush_open(Self::fill)
        };
        if is_open {
            self.follow_pace();
            self.count_unwritten();
            self.pump_persistent();
            self.pump_seats();
            self.pump_scans();
            self.state.note_load();
        }
    }

    pub(super) fn send_packet(&mut self, packet: &Packet) {
        self.send_packet_within(packet, self.state.client_packet_max);
    }
}

impl Client<'_, Closing> {
    /// Writes the last bytes.
    pub(super) fn flush_connection(&mut self) {
        match self.write_output(|_| {}) {
            Ok(true) if self.connection.pending() == 0 => self.say_no_more(),
            // The socket may have room for the rest of a large message, and for the DISCONNECT behind it.
            Ok(true)
                if (self.connection.transport.as_ref()).is_some_and(Transport::lengthen_queue) =>
            {
                self.connection.is_write_blocked = false;
                self.flush_connection();
            }
            Ok(_) => {}
            Err(_) => self.leave_socket(),
        }
    }
}
