//! The connections of a shard.

use super::Connection;
use crate::id::Seat;
use crate::session::Session;
use crate::shard::Shard;

impl Shard {
    #[inline]
    pub(crate) fn connection(&mut self, seat: Seat) -> Option<&mut Connection> {
        self.connections
            .get_mut(seat.slot as usize)
            .filter(|connection| connection.generation == seat.generation)
            .map(|connection| &mut **connection)
    }

    #[inline]
    pub(crate) fn session(&mut self, seat: Seat) -> Option<&mut Session> {
        self.connection(seat)?.session()
    }

    /// The session whose publishes are still being delivered, also after its connection has ended.
    #[inline]
    pub(crate) fn publisher(&mut self, seat: Seat) -> Option<&mut Session> {
        self.connection(seat)?.publisher()
    }

    #[inline]
    pub(crate) fn session_at(&mut self, slot: u32) -> Option<&mut Session> {
        self.connections.get_mut(slot as usize)?.session()
    }

    pub(crate) fn seat(&self, slot: u32) -> Option<Seat> {
        let connection = self.connections.get(slot as usize)?;
        Some(Seat {
            slot,
            generation: connection.generation,
        })
    }

    pub(crate) fn seats(&self) -> Vec<Seat> {
        let seats = self.connections.iter().filter_map(|(slot, connection)| {
            Some(Seat {
                slot: u32::try_from(slot).ok()?,
                generation: connection.generation,
            })
        });
        seats.collect()
    }
}
