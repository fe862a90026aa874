//! Closes connections and frees their slots.

use super::Fanout;
use crate::connection::Phase;
use crate::connection::closing::Closing;
use crate::connection::ending::Ending;
use crate::id::ConnectionId;

impl Fanout<'_> {
    /// Ends a connection. Sends the last bytes, informs the services, and frees the slot when all have answered.
    pub(crate) fn close(&mut self, id: ConnectionId, ending: &Ending) {
        let Some(mut client) = self.client::<Phase>(id) else {
            return;
        };
        if !client.state.is_closing() {
            let mut session = client.begin_close(ending);
            if let Some(session) = &mut session {
                self.leave_groups(id, session, ending);
            }
            if let Some(mut client) = self.in_flow::<Closing>(id) {
                client.finish_close(session, ending);
            }
        }
        // Publishes may have waited behind the one that has ended the connection.
        self.advance(id);
        self.free_if_done(id);
    }

    /// Closes the connections that [`Client::close_later`](crate::client::Client::close_later) has marked.
    #[inline]
    pub(crate) fn close_marked(&mut self) {
        while let Some((id, ending)) = self.cx.agenda.next_to_close() {
            self.close(id, &ending);
        }
    }

    /// Releases the session of a closed connection, although some of its publishes still wait.
    pub(crate) fn leave_at_last(&mut self, id: ConnectionId) {
        if let Some(mut client) = self.in_flow::<Closing>(id)
            && let Some(leaving) = client.drop_publishes()
        {
            self.route_orphans(id);
            if let Some(mut client) = self.in_flow::<Closing>(id) {
                client.leave(leaving);
            }
            self.free_if_done(id);
        }
    }

    /// For a closed connection: releases its session once its publishes are delivered, and frees its slot once its
    /// socket is closed and every service has answered.
    #[inline]
    pub(crate) fn free_if_done(&mut self, id: ConnectionId) {
        if self
            .connections
            .get(id)
            .is_some_and(|it| it.phase.is_closing())
        {
            self.free_closed(id);
        }
    }

    fn free_closed(&mut self, id: ConnectionId) {
        let Some(mut client) = self.in_flow::<Closing>(id) else {
            return;
        };
        client.leave_if_done();
        if client.state.leaving.is_none() {
            client.cx.forget_input(id);
        }
        if client.is_done()
            && let Some(slot) = self.connections.remove(id)
        {
            let connection = &slot.connection;
            self.cx.usage_counters.release(connection.counter);
            self.cx.rates.end_pause(id);
            self.cx.memory.outflow.forget(id);
            self.cx.metrics.connections(-1);
            self.cx.uncount_connection(connection.listener.into());
        }
    }
}
