//! Gives connections their turns to read, and passes their packets on one by one.

use bifrust_transport::Transport;
use bytes::Buf;

use super::Shard;
use crate::client::input::{Body, Next, Stop, next_frame};
use crate::connection::ending::Ending;
use crate::connection::{Pause, Phase};
use crate::context::turns::{Allowance, Owner, PACKET_WORK, SOCKET_WORK};
use crate::fault::{Fault, planted};
use crate::id::Seat;

/// Maximum number of packets handled from one buffer per turn.
const PACKETS_PER_TURN: usize = 2048;

/// How much of a buffer was consumed, and why consumption stopped.
pub(crate) struct Consumed {
    pub(crate) used: usize,
    pub(crate) stop: Stop,
}

impl Shard {
    /// Serves a connection that was woken.
    pub(super) fn serve_connection(&mut self, slot: u32) {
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

    fn wait_for_turn(&mut self, owner: Owner, seat: Seat) {
        // When thousands of connections end at once, their tenant's other clients must not wait behind them.
        let transport = self.connection(seat).and_then(|it| it.transport.as_ref());
        let owner = owner.filter(|_| !transport.is_some_and(|it| it.readiness().is_ended()));
        self.pause(seat, Pause::Turn);
        self.turns.wait(owner, seat);
    }

    /// Reads for a connection that has waited for its turn.
    fn take_turn(&mut self, owner: Owner, seat: Seat) {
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

    /// Handles whole packets until the connection pauses or ends, or its turn is over.
    pub(crate) fn consume(&mut self, seat: Seat, buffer: &[u8]) -> Consumed {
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

    /// Gives the waiting connections their turns.
    pub(super) fn run_round(&mut self) {
        self.refresh_clock();
        self.turns.begin_round(self.work, self.now_ms);
        while let Some((owner, seat)) = self.turns.next(self.work) {
            let before = self.work;
            self.take_turn(owner, seat);
            self.turns.charge(self.work - before);
        }
    }

    /// A newer connection claims the session. One that is being let in is let in first: clients
    /// that fight for a session would starve each other otherwise.
    pub(crate) fn kicked(&mut self, seat: Seat) {
        if planted(Fault::OlderConnectionStays) {
            return;
        }
        match self.connecting(seat) {
            Some(connecting) => connecting.is_kicked = true,
            None => {
                let edge = self.edge.clone();
                self.read_last(seat);
                // One that said goodbye and came back at once is gone by now.
                if let Some(session) = self.session(seat) {
                    edge.taken_over(session.key(), &session.client);
                }
                self.end(seat, Ending::taken_over());
            }
        }
    }
}
