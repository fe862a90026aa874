//! Writes a connection's collected bytes to its transport, and watches a peer that does not read them.

use std::io;
use std::num::NonZeroU64;

use bifrust_model::{EventKind, Qos};
use bifrust_mqtt_codec::{Packet, ReasonCode, encode_within};
use bifrust_transport::Out;
use bifrust_transport::epoll::Source;

use crate::connection::closing::LINGER_MS;
use crate::connection::ending::Ending;
use crate::connection::{Pause, Phase};
use crate::context::timer::{STEP_MS, Timer};
use crate::id::Seat;
use crate::metrics::Way;
use crate::shard::Shard;

/// Maximum number of buffers kept for reuse.
const BUFFERS_MAX: usize = 1024;

/// Maximum size in bytes of a buffer that is kept.
const BUFFER_KEPT: usize = 32 << 10;

/// Maximum bytes that wait for a client that does not read; above it, nothing more is read from the
/// client.
pub(super) const ANSWERS_MAX: usize = 256 << 10;

impl Shard {
    /// Marks a connection that has something to write.
    pub(crate) fn mark_dirty(&mut self, slot: u32) {
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return;
        };
        if connection.is_dirty {
            return;
        }
        connection.is_dirty = true;
        self.dirty.push(slot);
        self.request_flush();
    }

    /// Moves messages from the queues to the socket, until the socket is full or nothing is left.
    pub(crate) fn flush_connection(&mut self, slot: u32) {
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return;
        };
        connection.is_dirty = false;
        if connection.is_deaf {
            connection.out = Out::default();
            return;
        }
        let now_ms = self.now_ms;
        loop {
            self.fill(slot);
            let Some(connection) = self.connections.get_mut(slot as usize) else {
                return;
            };
            let pending = connection.pending();
            let is_silent = connection
                .rate
                .as_ref()
                .is_some_and(|rate| rate.silent_until_ms > now_ms);
            if pending == 0 || connection.is_write_blocked || is_silent {
                break;
            }
            let Some(transport) = &mut connection.transport else {
                break;
            };
            let unsent = connection.out.len();
            let result = transport.write(&mut connection.out);
            self.tallies.count_write(connection, unsent);
            let written = pending.saturating_sub(connection.pending());
            let silent_until = connection
                .rate
                .as_mut()
                .and_then(|rate| rate.wrote(written, now_ms));
            if let Some(until_ms) = silent_until {
                let generation = connection.generation;
                self.metrics.slowed(Way::Out);
                self.wheel
                    .arm(until_ms, Seat { slot, generation }, Timer::Rate);
            }
            self.metrics.bytes_sent(written);
            if written > 0 {
                connection.stalled_ms = None;
                connection.is_stalled = false;
            }
            match result {
                // Queued messages may have waited for this room.
                Ok(()) => self.return_buffer(slot),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    connection.is_write_blocked = true;
                    let shard = self.id;
                    if let Some(transport) = &mut connection.transport
                        && let Err(error) =
                            transport.watch_writes(&self.epoll, Source::Socket { shard, slot })
                    {
                        return self.write_failed(slot, &error);
                    }
                    self.watch_stall(slot);
                    break;
                }
                Err(error) => {
                    self.write_failed(slot, &error);
                    return;
                }
            }
        }
        self.after_flush(slot);
    }

    /// Tries to write to a socket that counts as full.
    pub(crate) fn press(&mut self, seat: Seat) {
        let now_ms = self.now_ms;
        let Some(connection) = self.connection(seat) else {
            return;
        };
        let rate = connection.rate.as_ref();
        let is_silent = rate.is_some_and(|rate| rate.silent_until_ms > now_ms);
        let (Some(transport), false) = (&mut connection.transport, is_silent) else {
            return;
        };
        let (unsent, mut taken) = (connection.out.len(), 0);
        loop {
            let more = transport.press(&mut connection.out);
            if more == 0 {
                break;
            }
            taken += more;
            // Encrypts or frames the next bytes; the socket still counts as full.
            let _ = transport.write(&mut connection.out);
        }
        if taken > 0 {
            connection.stalled_ms = connection.stalled_ms.and_then(|_| NonZeroU64::new(now_ms));
            if let Some(connection) = self.connections.get_mut(seat.slot as usize) {
                self.tallies.count_write(connection, unsent);
            }
            self.metrics.bytes_sent(taken);
            self.mark_dirty(seat.slot);
        }
    }

    /// Starts the timer that checks a socket which accepts no bytes.
    fn watch_stall(&mut self, slot: u32) {
        let now_ms = self.now_ms;
        let Some(seat) = self.seat(slot) else {
            return;
        };
        let Some(connection) = self.connection(seat) else {
            return;
        };
        let since = NonZeroU64::new(now_ms).unwrap_or(NonZeroU64::MIN);
        connection.stalled_ms.get_or_insert(since);
        if !std::mem::replace(&mut connection.is_stall_timed, true) {
            let due = now_ms + self.stall_after_ms();
            self.wheel.arm(due, seat, Timer::Stall);
        }
    }

    /// Reports a subscriber whose socket has been full for `stall_after`, once until it reads
    /// again. The connection stays open, unless its keep alive or the limits of its queue end it.
    pub(crate) fn check_stall(&mut self, seat: Seat) {
        let (now_ms, after_ms) = (self.now_ms, self.stall_after_ms());
        let Some(connection) = self.connection(seat) else {
            return;
        };
        let Some(since) = connection.stalled_ms else {
            connection.is_stall_timed = false;
            return;
        };
        if since.get() + after_ms > now_ms {
            self.wheel.arm(since.get() + after_ms, seat, Timer::Stall);
            return;
        }
        let is_told = std::mem::replace(&mut connection.is_stalled, true);
        let pending = connection.pending();
        let Some(session) = connection.session() else {
            return;
        };
        let (unacknowledged, queued) = (session.window.in_flight(), session.queue.len());
        // The timer continues, so that the next stall is noticed too.
        self.wheel.arm(now_ms + after_ms, seat, Timer::Stall);
        if is_told {
            return;
        }
        self.metrics.stalled();
        self.emit(seat, EventKind::SubStalled, |event| {
            event.detail(format!(
                "{pending} bytes wait for the socket, {unacknowledged} messages are \
                 unacknowledged, {queued} queued"
            ))
        });
    }

    fn stall_after_ms(&self) -> u64 {
        u64::try_from(self.edge.config.stall_after.as_millis()).unwrap_or(u64::MAX)
    }

    fn after_flush(&mut self, slot: u32) {
        let now_ms = self.now_ms;
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return;
        };
        let pending = connection.pending();
        if pending == 0 {
            connection.stalled_ms = None;
            connection.is_stalled = false;
        }
        if let Phase::Closing(_) = connection.phase {
            if pending == 0 {
                self.say_no_more(slot);
            }
            return;
        }
        if pending > ANSWERS_MAX {
            if !connection.pauses.has(Pause::Output) {
                let generation = connection.generation;
                let seat = Seat { slot, generation };
                self.wheel.arm(now_ms + STEP_MS, seat, Timer::Press);
            }
            connection.pause(Pause::Output, now_ms);
        } else if pending < ANSWERS_MAX / 2 && connection.unpause(Pause::Output, now_ms) {
            self.wake(slot);
        }
        self.pump_durable(slot);
        self.pump_scans(slot);
        self.note_load(slot);
    }

    fn write_failed(&mut self, slot: u32, error: &io::Error) {
        let now_ms = self.now_ms;
        let Some(seat) = self.seat(slot) else {
            return;
        };
        let Some(connection) = self.connection(seat) else {
            return;
        };
        if let Phase::Closing(_) = connection.phase {
            self.leave_socket(seat);
            return;
        }
        tracing::debug!(%error, "cannot write to the client");
        connection.is_deaf = true;
        connection.out = Out::default();
        self.resume(seat, Pause::Output);
        self.wake(slot);
        self.wheel.arm(now_ms + LINGER_MS, seat, Timer::Linger);
    }

    fn return_buffer(&mut self, slot: u32) {
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return;
        };
        if !connection.out.is_empty() {
            return;
        }
        let mut buffer = std::mem::take(&mut connection.out.tail);
        buffer.clear();
        if buffer.capacity() > 0
            && buffer.capacity() <= BUFFER_KEPT
            && self.buffers.len() < BUFFERS_MAX
        {
            self.buffers.push(buffer);
        }
    }

    /// Writes a packet of the broker. If it is too large for the client even without its reason
    /// string, it is not sent.
    pub(super) fn send_packet(&mut self, seat: Seat, packet: &Packet) {
        if let Some(connection) = self.connection(seat) {
            let max = connection.client_packet_max();
            self.send_packet_within(seat, packet, max);
        }
    }

    /// The same with a given size limit, for clients whose session has ended already.
    pub(super) fn send_packet_within(&mut self, seat: Seat, packet: &Packet, max: u32) {
        self.lend_buffer(seat.slot);
        let Some(connection) = self.connection(seat) else {
            return;
        };
        let version = connection.version;
        let out = &mut connection.out.tail;
        if let Err(error) = encode_within(packet, version, max, out) {
            // MQTT-3.1.2-24. The client would wait for this packet for ever, so its connection ends.
            let ending = Ending::of(
                EventKind::OversizePacketDropped,
                ReasonCode::PACKET_TOO_LARGE,
                format!("{}: {error}", packet.packet_type()),
            );
            self.doom(seat, ending);
        }
        self.mark_dirty(seat.slot);
    }

    /// Marks a connection that has a broadcast to write. Any other write takes the broadcast along.
    pub(crate) fn mark_broadcast(&mut self, slot: u32, qos: Qos) {
        if let Some(connection) = self.connections.get_mut(slot as usize)
            && !std::mem::replace(&mut connection.has_broadcast, true)
        {
            self.broadcasts.add(slot, qos);
        }
    }

    /// Writes to a connection if it still waits for a pass. The slot may have a new connection by now.
    pub(crate) fn flush_broadcast(&mut self, slot: u32) {
        if let Some(connection) = self.connections.get_mut(slot as usize)
            && std::mem::take(&mut connection.has_broadcast)
        {
            self.flush_connection(slot);
        }
    }

    /// Gives the connection a buffer for outgoing packets, if it has none.
    pub(crate) fn lend_buffer(&mut self, slot: u32) {
        let Some(connection) = self.connections.get_mut(slot as usize) else {
            return;
        };
        if connection.out.tail.capacity() == 0 {
            connection.out.tail = self.buffers.pop().unwrap_or_default();
        }
    }

    /// Reports a member's load to publishers.
    pub(super) fn note_load(&mut self, slot: u32) {
        if let Some(session) = self.session_at(slot) {
            session.note_load();
        }
    }
}
