//! Ends connections and frees their slots.

use crate::id::Seat;
use crate::shard::Shard;

impl Shard {
    pub(crate) fn remove_connection(&mut self, seat: Seat) {
        if self.connection(seat).is_none() {
            return;
        }
        let connection = self.connections.remove(seat.slot as usize);
        self.tallies.release(connection.tally);
        self.paused_by_quota.remove(&seat);
        self.metrics.connections(-1);
        let mailboxes = &self.edge.mailboxes;
        mailboxes.count_connections(usize::from(self.id), -1);
    }

    /// Ends the connections that [`Self::doom`] has marked.
    pub(crate) fn end_doomed(&mut self) {
        while let Some((seat, ending)) = self.doomed.pop() {
            self.end(seat, ending);
        }
    }
}
