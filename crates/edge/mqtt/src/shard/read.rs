//! Gives connections their quanta to read, and passes their packets on one by one.

use bifrust_mqtt_codec::{Frame, PacketType};
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;
use bifrust_transport::Transport;
use bytes::Buf;

use crate::client::input::{Framed, PacketBody, Received, Stop};
use crate::client::{Client, Connected};
use crate::connection::closing::Closing;
use crate::connection::ending::Ending;
use crate::connection::table::Slot;
use crate::connection::{Pause, Phase};
use crate::context::scheduler::{Allowance, Owner};
use crate::fanout::Fanout;
use crate::id::ConnectionId;

/// Maximum number of packets handled from one buffer at a time.
const PACKETS_PER_BUFFER: usize = 2048;

/// Reads from the connections of a shard.
pub(crate) struct Reader<'a> {
    pub(super) fanout: Fanout<'a>,
}

impl Reader<'_> {
    /// Serves a connection that was woken.
    pub(super) fn serve_connection(&mut self, slot: u32) {
        self.fanout.cx.refresh_clock();
        let Some(mut client) = self.fanout.in_flow_at::<Phase>(slot) else {
            return;
        };
        let (id, connection) = (client.id, &mut *client.connection);
        connection.is_woken = false;
        let is_writable = |transport: &Transport| transport.readiness().is_writable();
        if connection.is_write_blocked && connection.transport.as_ref().is_some_and(is_writable) {
            connection.is_write_blocked = false;
            client.flush_connection();
        }
        self.read_or_wait(id);
        self.fanout.close_marked();
    }

    /// Gives the waiting connections their quanta.
    pub(super) fn run_round(&mut self) {
        let cx = &mut *self.fanout.cx;
        cx.refresh_clock();
        cx.scheduler.begin_round(cx.work, cx.now_ms);
        while let Some((owner, id)) = self.fanout.cx.scheduler.next(self.fanout.cx.work) {
            let before = self.fanout.cx.work;
            self.take_quantum(owner, id);
            self.fanout
                .cx
                .scheduler
                .charge(self.fanout.cx.work - before);
        }
    }

    /// Handles what has arrived before the broker ends the connection. Acknowledgements in it save
    /// repeated messages later.
    pub(crate) fn read_last(&mut self, id: ConnectionId) {
        if let Some(mut client) = self.fanout.in_flow::<Connected>(id) {
            client.end_rate_pauses();
            client.resume(Pause::Memory);
        }
        self.fanout.cx.throttle.closing = Some(id);
        self.read_now(id);
        self.fanout.cx.throttle.closing = None;
    }

    /// Handles what has arrived, without waiting for a report of the kernel or for a quantum.
    pub(super) fn read_now(&mut self, id: ConnectionId) {
        let Some(mut client) = self.fanout.in_flow::<Phase>(id) else {
            return;
        };
        // The report of the last bytes may still be on its way from another worker.
        if let Some(transport) = &mut client.connection.transport {
            transport.readiness_mut().assume_readable();
        }
        client.resume(Pause::Quantum);
        if self.read_within(id, Allowance::LAST)
            && let Some(mut client) = self.fanout.in_flow::<Phase>(id)
        {
            client.wake();
        }
    }

    /// A newer connection claims the session. One that is being let in is let in first, and `Shard::complete` calls
    /// this again. Clients that fight for a session would starve each other otherwise.
    pub(super) fn kicked(&mut self, id: ConnectionId) {
        if planted(Fault::OlderConnectionStays) {
            return;
        }
        if let Some(connecting) = self
            .fanout
            .connections
            .get(id)
            .and_then(|it| it.phase.connecting())
        {
            connecting.is_kicked = true;
            return;
        }
        self.read_last(id);
        // One that said goodbye and came back at once is gone by now.
        if let Some(session) = self.fanout.connections.session(id) {
            self.fanout
                .cx
                .edge
                .taken_over(session.key(), &session.client);
        }
        self.fanout.close(id, &Ending::taken_over());
    }

    /// Reads from the connection now, or queues it for a quantum.
    fn read_or_wait(&mut self, id: ConnectionId) {
        let Some(Client {
            connection,
            state,
            cx,
            ..
        }) = self.fanout.in_flow::<Phase>(id)
        else {
            return;
        };
        let owner = match state {
            Phase::Closing(_) => return self.discard(id),
            Phase::Connecting(connecting)
                if (connection.transport.as_ref()).is_some_and(|it| it.readiness().is_ended())
                    && connecting.is_given_up(cx.edge.services.clock.boot_ms()) =>
            {
                let ending = Ending::lost(
                    "the client closed the connection while its credentials were being checked",
                );
                return self.fanout.close(id, &ending);
            }
            _ if !connection.pauses.is_empty() => return cx.buffers.count_unread(id.slot),
            Phase::Serving(session) => Some(session.tenant.number),
            _ => cx.owner_of_listener(connection.listener.into()),
        };
        cx.scheduler.note(owner, cx.now_ms);
        let allowance = cx.scheduler.allowance(cx.now_ms);
        if !cx.scheduler.is_free(cx.work) || self.read_some(id, allowance) {
            self.wait_for_quantum(owner, id);
        }
    }

    fn wait_for_quantum(&mut self, owner: Owner, id: ConnectionId) {
        let Some(mut client) = self.fanout.in_flow::<Phase>(id) else {
            return;
        };
        let transport = client.connection.transport.as_ref();
        let is_ended = transport.is_some_and(|it| it.readiness().is_ended());
        client.pause(Pause::Quantum);
        if is_ended {
            client.cx.scheduler.wait_ended(id);
        } else {
            client.cx.scheduler.wait(owner, id);
        }
    }

    /// Reads for a connection that has waited for its quantum.
    fn take_quantum(&mut self, owner: Owner, id: ConnectionId) {
        let cx = &mut *self.fanout.cx;
        cx.scheduler.note(owner, cx.now_ms);
        let (now_ms, allowance) = (cx.now_ms, cx.scheduler.allowance(cx.now_ms));
        let connection = self.fanout.connections.get(id);
        if !connection.is_some_and(|it| it.connection.unpause(Pause::Quantum, now_ms)) {
            return;
        }
        if self.read_some(id, allowance) {
            self.wait_for_quantum(owner, id);
        }
        self.fanout.close_marked();
    }

    /// Reads until the connection has to wait. Returns true if it stopped because the allowance is used up.
    fn read_some(&mut self, id: ConnectionId, allowance: Allowance) -> bool {
        self.fanout.cx.reads.current = Some(id);
        let is_used_up = self.read_within(id, allowance);
        self.fanout.cx.reads.current = None;
        is_used_up
    }

    /// The same where the shard could not continue after a panic: amid its mail or timers.
    fn read_within(&mut self, id: ConnectionId, allowance: Allowance) -> bool {
        let begun = self.fanout.cx.work;
        self.fanout.cx.work += allowance.socket;
        let packets_until = begun.saturating_add(allowance.packets);
        while let Some(mut client) = self.fanout.in_flow::<Phase>(id) {
            match client.state {
                Phase::Closing(_) => {
                    self.discard(id);
                    break;
                }
                _ if !client.connection.pauses.is_empty() => break,
                _ if client.cx.work - begun >= allowance.reads => return true,
                _ => {}
            }
            if std::mem::take(&mut client.connection.has_overdue_input) {
                client.mark_dirty();
            }
            if client.connection.is_held {
                client.cx.work += 1;
                self.consume_held(id, packets_until);
                continue;
            }
            let transport = client.connection.transport.as_ref();
            if transport.is_some_and(Transport::is_handshaking)
                && !client.cx.reads.take_handshake_step()
            {
                client.wake();
                break;
            }
            let mut buffer = std::mem::take(&mut client.cx.reads.buffer);
            let read = self.read_once(id, &mut buffer, packets_until);
            self.fanout.cx.reads.buffer = buffer;
            match read {
                Some(n) => self.fanout.cx.work += n.max(1) as u64,
                None => break,
            }
        }
        false
    }

    /// Reads into the shard's buffer and handles the packets. Returns the number of bytes; `None` if nothing could be read.
    fn read_once(
        &mut self,
        id: ConnectionId,
        buffer: &mut [u8],
        packets_until: u64,
    ) -> Option<usize> {
        let (n, received) = match self.fanout.in_flow::<Phase>(id)?.read_into(buffer) {
            Ok(read) => read?,
            Err(ending) => {
                self.fanout.close(id, &ending);
                return None;
            }
        };
        match received {
            Received::InBuffer(len) => {
                let (used, stop) = self.consume(id, &buffer[..len], packets_until);
                self.keep_rest(id, &buffer[used..len], stop);
            }
            Received::Large(frame, body) => {
                self.fanout.cx.reads.arrived_ms = None;
                self.handle(id, frame, PacketBody::Owned(body));
            }
            Received::Part => {}
        }
        Some(n)
    }

    /// Handles the packets that were read before a pause.
    fn consume_held(&mut self, id: ConnectionId, packets_until: u64) {
        let Some(Slot { connection, .. }) = self.fanout.connections.get(id) else {
            return;
        };
        connection.is_held = false;
        let mut tail = std::mem::take(&mut connection.tail);
        let (used, stop) = self.consume(id, &tail, packets_until);
        match (stop, self.fanout.connections.get(id)) {
            (Stop::Held, Some(Slot { connection, .. })) => {
                tail.advance(used);
                connection.tail = tail;
                connection.is_held = true;
            }
            (stop, _) => self.keep_rest(id, &tail[used..], stop),
        }
    }

    #[inline]
    fn keep_rest(&mut self, id: ConnectionId, rest: &[u8], stop: Stop) {
        if let Some(Err(ending)) = self
            .fanout
            .in_flow::<Phase>(id)
            .map(|mut client| client.keep_rest(rest, stop))
        {
            self.fanout.close(id, &ending);
        }
    }

    /// Handles whole packets until the connection pauses or ends, or the shard's work reaches `packets_until`. Returns
    /// the number of bytes that are handled.
    fn consume(&mut self, id: ConnectionId, buffer: &[u8], packets_until: u64) -> (usize, Stop) {
        let mut used = 0;
        self.fanout.cx.reads.arrived_ms = None;
        for _ in 0..PACKETS_PER_BUFFER {
            if self.fanout.cx.work >= packets_until {
                break;
            }
            let Some(mut client) = self.fanout.in_flow::<Phase>(id) else {
                return (used, Stop::Ended);
            };
            let frame = match client.next_frame(&buffer[used..]) {
                Ok(Framed::Whole(frame)) => frame,
                Ok(Framed::Stopped(stop)) => return (used, stop),
                Err(ending) => {
                    self.fanout.close(id, &ending);
                    return (used, Stop::Ended);
                }
            };
            let body = &buffer[used + frame.header_len..used + frame.total_len()];
            used += frame.total_len();
            if !self.fanout.take_shortcut(id, frame.first, body) {
                self.handle(id, frame, PacketBody::Borrowed(body));
            }
        }
        (used, Stop::Held)
    }

    fn handle(&mut self, id: ConnectionId, frame: Frame, body: PacketBody<'_>) {
        let flow = PacketType::Publish as u8..=PacketType::Pubcomp as u8;
        let client = if flow.contains(&(frame.first >> 4)) {
            self.fanout.in_flow::<Phase>(id)
        } else {
            self.fanout.client(id)
        };
        if let Some(mut client) = client {
            let handled = client.handle(frame, body);
            self.fanout.conclude(id, handled);
        }
    }

    fn discard(&mut self, id: ConnectionId) {
        if let Some(mut client) = self.fanout.in_flow::<Closing>(id) {
            client.discard();
        }
        self.fanout.free_if_done(id);
    }
}
