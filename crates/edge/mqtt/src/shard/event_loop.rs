//! One turn of a shard: it handles its mail, reads from the sockets that are ready, and writes.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::task::Waker;
use std::time::Instant;

use bifrust_transport::epoll::Source;
use rustix::event::epoll::EventFlags;

use super::Shard;
use crate::connection::ending::Ending;
use crate::context::timer::STEP_MS;
use crate::context::{HANDSHAKES_PER_TURN, READ_BUFFER};
use crate::edge::Host;

impl Shard {
    /// Records a report of the kernel about a socket, which is then served in the next turn.
    pub(crate) fn note_ready(&mut self, slot: u32, flags: EventFlags) {
        self.reports.add(slot as usize);
        if let Some(connection) = self.connections.get_mut(slot as usize)
            && let Some(transport) = &mut connection.transport
        {
            let readiness = transport.readiness_mut();
            readiness.note(flags);
            if readiness.is_readable() || connection.is_write_blocked {
                self.wake(slot);
            }
        }
    }

    /// Registers a socket with the worker that runs the shard now. The slot may have a new connection, which does no harm.
    pub(super) fn register_again(&mut self, slot: u32) {
        let shard = self.id;
        if let Some(seat) = self.seat(slot)
            && let Some(transport) = &mut self.connections[slot as usize].transport
            && let Err(error) =
                transport.register_again(&self.epoll, Source::Socket { shard, slot })
        {
            let ending = Ending::lost(format!("cannot watch the socket: {error}"));
            self.end(seat, ending);
        }
    }

    /// Whether the shard needs a turn. If not, `waker` is woken by its next mail.
    pub(crate) fn has_work(&self, waker: &Waker) -> bool {
        self.must_flush
            || !self.woken.is_empty()
            || self.turns.has_waiting()
            || self.post.has_waiting()
            || self.edge.mailboxes.has_mail(self.id.into(), waker)
    }

    /// When the shard needs a turn although nothing arrives. Ticks come in addition.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.broadcasts.due()
    }

    /// Handles mail, ready sockets and timers. With `posts`, sends its mail to the other shards before any write.
    pub(super) fn begin_turn(&mut self, posts: bool) {
        self.is_in_turn = true;
        self.guarded(|shard| {
            shard.read_all();
            if posts {
                shard.post_all_outgoing();
            }
        });
    }

    /// Writes what the turn has collected. With a waker, first handles the mail that has arrived meanwhile.
    pub(super) fn end_turn(&mut self, waker: Option<&Waker>) {
        let has_mail = waker.is_some_and(|it| self.edge.mailboxes.has_mail(self.id.into(), it));
        if std::mem::take(&mut self.is_in_turn) || has_mail {
            self.guarded(|shard| {
                shard.end_doomed(); // First, because a connection that has caused a panic must not be used again.
                if has_mail {
                    shard.refresh_clock();
                    shard.take_mail();
                }
                shard.flush();
            });
        }
    }

    /// Runs a part of a turn. A panic that a client's packet causes ends that client's connection.
    fn guarded(&mut self, part: impl FnOnce(&mut Self)) {
        let Err(panic) = catch_unwind(AssertUnwindSafe(|| part(self))) else {
            return;
        };
        if let Host::Memory(_) = self.edge.host {
            resume_unwind(panic); // The test has to fail.
        }
        // The panic hook has printed the cause.
        let Some(seat) = self.reading.take() else {
            // Mail or timers of other clients may be lost. What was acknowledged is on disk.
            eprintln!("bifrust: fatal failure of connection shard {}", self.id);
            std::process::exit(1);
        };
        tracing::error!(
            "a client is disconnected, because the broker panicked on one of its packets"
        );
        self.read_buffer.resize(READ_BUFFER, 0);
        self.doom(
            seat,
            Ending::lost("the broker failed on a packet of this client"),
        );
    }

    fn read_all(&mut self) {
        self.refresh_clock();
        self.end_doomed();
        let is_tick = self.now_ms / STEP_MS != self.ticked_ms / STEP_MS;
        // A connection that has to wait in this turn continues in the next, after quiet ones were seen.
        let has_waiting = self.turns.has_waiting();
        self.take_mail();
        for _ in 0..self.woken.len() {
            if let Some(slot) = self.woken.pop_front() {
                self.serve_connection(slot);
            }
        }
        if has_waiting {
            self.run_round();
        }
        self.run_visits();
        if is_tick {
            self.tick();
        }
    }

    /// Whether the shard has closed its connections for a stop, or has run out of time for that.
    pub(super) fn has_ended(&self) -> bool {
        let is_late = |deadline| self.edge.time.now() >= deadline;
        self.is_stopping && (self.connections.is_empty() || self.post.stop_by.is_some_and(is_late))
    }

    /// Refuses further mail, and publishes the last figures.
    pub(crate) fn close(mut self: Box<Self>) {
        self.edge.mailboxes.close(self.id.into());
        self.metrics.publish();
        self.tallies.publish();
    }

    /// Writes to all connections that have something new, sends mail to the other shards, and writes broadcasts that
    /// are due.
    fn flush(&mut self) {
        // Connections that are marked during this loop are flushed within it, or in the next turn.
        self.must_flush = false;
        let dirty = std::mem::take(&mut self.dirty);
        for &slot in &dirty {
            self.flush_connection(slot);
        }
        if self.dirty.is_empty() {
            self.dirty = dirty;
            self.dirty.clear();
        }
        // Mail first, so that other shards can write their broadcasts while this one does.
        self.post_all_outgoing();
        self.flush_broadcasts();
        self.end_doomed();
        self.handshakes_left = HANDSHAKES_PER_TURN;
    }
}
