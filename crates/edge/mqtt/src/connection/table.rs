//! The connections of a shard.

use slab::Slab;

use super::Connection;
use crate::id::ConnectionId;
use crate::session::Session;

/// Connections by their slots. A slot is used again, with a new generation.
#[derive(Default)]
pub(crate) struct Connections {
    /// Boxed, because moving many large slots would make growth expensive.
    slots: Slab<Box<Connection>>,
    last_generation: u32,
}

impl Connections {
    /// The slot that the next connection gets.
    pub(crate) fn vacant_slot(&self) -> u32 {
        u32::try_from(self.slots.vacant_key()).unwrap_or(u32::MAX)
    }

    /// Adds the connection that `create` returns for its generation.
    pub(crate) fn insert(&mut self, create: impl FnOnce(u32) -> Connection) -> ConnectionId {
        self.last_generation = self.last_generation.wrapping_add(1);
        let (slot, generation) = (self.vacant_slot(), self.last_generation);
        self.slots.insert(Box::new(create(generation)));
        ConnectionId { slot, generation }
    }

    pub(crate) fn remove(&mut self, id: ConnectionId) -> Option<Box<Connection>> {
        self.get(id)?;
        self.slots.try_remove(id.slot as usize)
    }

    #[inline]
    pub(crate) fn get(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.at(id.slot)
            .filter(|connection| connection.generation == id.generation)
    }

    /// The connection that has this slot now.
    #[inline]
    pub(crate) fn at(&mut self, slot: u32) -> Option<&mut Connection> {
        self.slots
            .get_mut(slot as usize)
            .map(|connection| &mut **connection)
    }

    #[inline]
    pub(crate) fn session(&mut self, id: ConnectionId) -> Option<&mut Session> {
        self.get(id)?.session()
    }

    #[inline]
    pub(crate) fn id_at(&self, slot: usize) -> Option<ConnectionId> {
        let generation = self.slots.get(slot)?.generation;
        let slot = u32::try_from(slot).ok()?;
        Some(ConnectionId { slot, generation })
    }

    pub(crate) fn ids(&self) -> Vec<ConnectionId> {
        self.slots
            .iter()
            .filter_map(|(slot, _)| self.id_at(slot))
            .collect()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Connection> {
        self.slots.iter().map(|(_, connection)| &**connection)
    }

    /// A number above all slots that are in use.
    pub(crate) fn slots(&self) -> usize {
        self.slots.capacity()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}
