//! The only code that touches two connections: it hands out one [`Client`] after the other, and takes messages from
//! publishers to receivers.
//!
//! Two fast paths give the same packets as the full one. A [`shortcut`] copies a publish from the read buffer to its only
//! receiver. A [`series`] of broadcasts waits, and is then copied to one receiver after the other.

mod broadcast;
mod buffers;
mod close;
mod deliver;
mod groups;
mod outflow;
mod reclaim;
mod repeats;
mod routes;
mod series;
mod shortcut;
mod unreached;
mod writes;

use std::collections::VecDeque;

use crate::client::{Client, Connected, Next, PhaseType, late};
use crate::connection::Phase;
use crate::connection::ending::Ending;
use crate::connection::table::{Connections, Slot};
use crate::context::Context;
use crate::id::ConnectionId;
use crate::mailbox::Completion;
use crate::session::Session;
use crate::session::share::Shared;
use repeats::Repeats;
use series::Series;
use unreached::Unreached;
use writes::Writes;

/// Number of sessions at which their held acknowledgements are stored without waiting for the tick. More would save little.
const HELD_ACKNOWLEDGEMENTS_MAX: usize = 64;

/// The connections of a shard, while it works on them.
pub(crate) struct Fanout<'a> {
    pub(crate) connections: &'a mut Connections,
    pub(crate) cx: &'a mut Context,
    pub(crate) transit: &'a mut Transit,
}

/// Messages that have left their publishers and have not reached their receivers, and the keys of those that have.
#[derive(Default)]
pub(crate) struct Transit {
    /// The latest broadcasts, if they are not copied to their receivers yet.
    series: Option<Series>,
    /// Messages that move from one member of a group to another.
    moving: VecDeque<Shared>,
    /// Whether the first of these messages is being moved, or its members looked up.
    is_moving: bool,
    unreached: Unreached,
    repeats: Repeats,
    /// `None` unless connections wait for their turn to write.
    writes: Option<Writes>,
}

impl Transit {
    /// Whether broadcasts wait to be copied to their receivers.
    pub(crate) fn has_series(&self) -> bool {
        self.series.is_some()
    }

    /// Forgets the keys of old messages.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        self.repeats.advance(now_ms);
    }
}

impl Fanout<'_> {
    /// The client in a slot. If a series may wait for it, it gets that first, so that nothing overtakes or loses it.
    #[inline(always)]
    fn receiver<P: PhaseType>(&mut self, slot: u32) -> Option<Client<'_, P>> {
        if self.transit.has_series() {
            self.copy_series_before(slot);
        }
        self.in_flow_at(slot)
    }

    /// Like [`Self::receiver`], by the id of the connection. `None` if its slot was freed, or if it is not in the phase `P`.
    #[inline]
    pub(crate) fn client<P: PhaseType>(&mut self, id: ConnectionId) -> Option<Client<'_, P>> {
        self.receiver(id.slot).filter(|client| client.id == id)
    }

    /// A client whose series goes on waiting. Only for the flow of messages, which must not cut every series short: to
    /// read, write, pause and resume, and to handle PUBLISH and its acknowledgements.
    #[inline]
    pub(crate) fn in_flow<P: PhaseType>(&mut self, id: ConnectionId) -> Option<Client<'_, P>> {
        let Slot { connection, phase } = self.connections.get(id)?;
        Some(Client {
            id,
            connection,
            state: P::state_in(phase)?,
            cx: self.cx,
        })
    }

    /// The same for the connection that has a slot now.
    #[inline]
    pub(crate) fn in_flow_at<P: PhaseType>(&mut self, slot: u32) -> Option<Client<'_, P>> {
        let Slot { connection, phase } = self.connections.at(slot)?;
        let generation = connection.generation;
        Some(Client {
            id: ConnectionId { slot, generation },
            connection,
            state: P::state_in(phase)?,
            cx: self.cx,
        })
    }

    /// A client for a step of its publishes. The series goes on waiting, unless the step can release the answer to
    /// another request, which must not overtake it.
    #[inline]
    fn publisher<P: PhaseType>(&mut self, id: ConnectionId) -> Option<Client<'_, P>> {
        let has_asked =
            |session: &mut Session| !session.subscriptions.is_empty() && session.acks.has_request();
        if self.transit.has_series() && self.connections.session(id).is_some_and(has_asked) {
            self.copy_series();
        }
        self.in_flow(id)
    }

    /// Runs a handler if the client is in its phase, then does what the handler has left for other connections.
    #[inline]
    pub(crate) fn serve<P: PhaseType>(
        &mut self,
        id: ConnectionId,
        handler: impl FnOnce(&mut Client<'_, P>) -> Result<(), Ending>,
    ) {
        if let Some(mut client) = self.client(id) {
            let handled = handler(&mut client).map(|()| Next::Continue);
            self.conclude(id, handled);
            self.free_if_done(id);
        }
    }

    /// Passes the answer of a service to the client that has asked.
    pub(crate) fn complete(&mut self, id: ConnectionId, what: Completion) {
        if self.transit.has_series() && !what.is_for_publish() {
            self.copy_series_before(id.slot);
        }
        let Some(mut client) = self.publisher::<Phase>(id) else {
            late::complete(self.cx, id, None, what);
            return self.route_orphans(id);
        };
        let handled = client.complete(what);
        self.conclude(id, handled);
        self.free_if_done(id);
    }

    /// Routes the orphans that a handler has left, then does what it has returned.
    #[inline]
    pub(crate) fn conclude(&mut self, id: ConnectionId, handled: Result<Next, Ending>) {
        self.route_orphans(id);
        match handled {
            Ok(Next::Continue) => {}
            Ok(Next::Route(route)) => self.route(id, &route),
            Ok(Next::Advance) => self.advance(id),
            Err(ending) => self.close(id, &ending),
        }
    }

    /// Writes to all connections that have something new, sends mail to the other shards, and writes broadcasts that
    /// are due.
    pub(crate) fn flush(&mut self) {
        self.reclaim_memory();
        // Connections that are marked during this loop are flushed within it, or in the next turn.
        let dirty = self.cx.agenda.begin_flush();
        self.write_dirty(&dirty);
        self.cx.agenda.reuse(dirty);
        if self.cx.agenda.held_acknowledgements.len() >= HELD_ACKNOWLEDGEMENTS_MAX {
            self.release_acknowledgements();
        }
        // Mail first, so that other shards can write their broadcasts while this one does.
        self.cx.post_all_outgoing();
        self.flush_broadcasts();
        self.close_marked();
        self.serve_readers();
    }

    /// Stores the acknowledgements that have waited for each other.
    pub(crate) fn release_acknowledgements(&mut self) {
        for id in std::mem::take(&mut self.cx.agenda.held_acknowledgements) {
            if let Some(mut client) = self.in_flow::<Connected>(id) {
                client.release_acknowledgements();
            }
        }
    }

    /// Lets the connection in a slot write. If it has ended, the write can be the last thing that it waits for.
    #[inline]
    pub(crate) fn write(&mut self, slot: u32, write: impl FnOnce(&mut Client<'_, Phase>)) {
        let Some(mut client) = self.in_flow_at(slot) else {
            return;
        };
        write(&mut client);
        if client.state.is_closing() {
            let id = client.id;
            self.free_if_done(id);
        }
    }
}
