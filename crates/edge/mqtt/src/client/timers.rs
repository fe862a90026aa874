//! Passes each timer of a connection to its handler.

use crate::connection::Phase;
use crate::id::Seat;
use crate::shard::Shard;

impl Shard {
    /// When the client will have been silent for too long; `None` if it is not connected any more.
    pub(crate) fn keep_alive_due(&mut self, seat: Seat) -> Option<u64> {
        let now_ms = self.now_ms;
        let connection = self.connection(seat)?;
        let allowed_ms = u64::from(connection.keep_alive) * 1500;
        matches!(connection.phase, Phase::Serving(_))
            .then(|| connection.alive_ms(now_ms) + allowed_ms)
    }
}
