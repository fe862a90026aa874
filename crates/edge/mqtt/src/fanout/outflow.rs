//! Lets the connections that wait for the [memory of stored messages](crate::context::outflow) read in turn.

use super::Fanout;
use crate::client::Connected;
use crate::connection::Phase;

impl Fanout<'_> {
    /// Runs at the end of each turn.
    #[inline]
    pub(super) fn serve_readers(&mut self) {
        while self.cx.memory.outflow.has_waiting()
            && let Some((id, feed)) = self.cx.memory.outflow.next()
        {
            if let Some(mut client) = self.client::<Connected>(id) {
                client.read_in_turn(feed);
            }
            self.cx.memory.outflow.end_turn(id, feed);
        }
    }

    /// Runs at each tick.
    pub(crate) fn review_outflow(&mut self) {
        let waits = std::mem::take(&mut self.cx.memory.outflow.waits);
        self.cx.metrics.delivery_waits(waits);
        let shards = self.cx.edge.mailboxes.shards();
        let spare = self.cx.edge.services.memory.spare();
        for id in self.cx.memory.outflow.tick(spare, shards, self.cx.now_ms) {
            if let Some(mut client) = self.in_flow::<Phase>(id) {
                client.review_outflow();
            }
        }
    }
}
