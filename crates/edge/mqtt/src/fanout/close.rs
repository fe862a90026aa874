//! Closes connections and frees their slots.

use super::Fanout;
use crate::connection::ending::Ending;
use crate::id::ConnectionId;

impl Fanout<'_> {
    /// Ends a connection. Sends the last bytes, informs the services, and frees the slot when all have answered.
    pub(crate) fn close(&mut self, id: ConnectionId, ending: &Ending) {
        let Some(mut client) = self.client(id) else {
            return;
        };
        if !client.connection.is_closing() {
            let mut session = client.begin_close(ending);
            if let Some(session) = &mut session {
                self.leave_groups(id, session);
            }
            self.with(id, |client| client.finish_close(session, ending));
        }
        // Publishes may have waited behind the one that has ended the connection.
        self.advance(id);
        self.free_if_done(id);
    }

    /// Closes the connections that [`Client::close_later`](crate::client::Client::close_later) has marked.
    #[inline]
    pub(crate) fn close_marked(&mut self) {
        while let Some((id, ending)) = self.cx.to_close.pop() {
            self.close(id, &ending);
        }
    }

    /// Releases the session of a closed connection, although some of its publishes still wait.
    pub(crate) fn leave_at_last(&mut self, id: ConnectionId) {
        if let Some(leaving) = self.with(id, |client| client.drop_publishes()) {
            self.route_orphans(id);
            self.with(id, |client| client.leave(leaving));
            self.free_if_done(id);
        }
    }

    /// For a closed connection: releases its session once its publishes are delivered, and frees its slot once its
    /// socket is closed and every service has answered.
    #[inline]
    pub(crate) fn free_if_done(&mut self, id: ConnectionId) {
        if self.connections.get(id).is_some_and(|it| it.is_closing()) {
            self.free_closed(id);
        }
    }

    fn free_closed(&mut self, id: ConnectionId) {
        let is_done = self.with(id, |client| {
            client.leave_if_done();
            client.cx.count_input(id, client.connection);
            client.connection.is_done()
        });
        if is_done && let Some(connection) = self.connections.remove(id) {
            self.cx.usage_counters.release(connection.counter);
            self.cx.paused_by_quota.remove(&id);
            self.cx.metrics.connections(-1);
            self.cx.uncount_connection(connection.listener.into());
        }
    }
}
