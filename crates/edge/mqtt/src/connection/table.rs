//! The connections of a shard.

use slab::Slab;

use super::{Connection, Phase};
use crate::id::ConnectionId;
use crate::session::Session;

/// A connection and its phase. They are separate, so that a handler can borrow the connection together with its session.
pub(crate) struct Slot {
    pub(crate) connection: Connection,
    pub(crate) phase: Phase,
}

/// Connections by their slots. A slot is used again, with a new generation.
#[derive(Default)]
pub(crate) struct Connections {
    /// Boxed, because moving many large slots would make growth expensive.
    slots: Slab<Box<Slot>>,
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
        let (connection, phase) = (create(generation), Phase::Fresh(None));
        self.slots.insert(Box::new(Slot { connection, phase }));
        ConnectionId { slot, generation }
    }

    pub(crate) fn remove(&mut self, id: ConnectionId) -> Option<Box<Slot>> {
        self.get(id)?;
        self.slots.try_remove(id.slot as usize)
    }

    #[inline]
    pub(crate) fn get(&mut self, id: ConnectionId) -> Option<&mut Slot> {
        self.at(id.slot)
            .filter(|slot| slot.connection.generation == id.generation)
    }

    /// The connection that has this slot now.
    #[inline]
    pub(crate) fn at(&mut self, slot: u32) -> Option<&mut Slot> {
        self.slots.get_mut(slot as usize).map(|slot| &mut **slot)
    }

    #[inline]
    pub(crate) fn session(&mut self, id: ConnectionId) -> Option<&mut Session> {
        self.get(id)?.phase.session()
    }

    #[inline]
    pub(crate) fn id_at(&self, slot: usize) -> Option<ConnectionId> {
        let generation = self.slots.get(slot)?.connection.generation;
        let slot = u32::try_from(slot).ok()?;
        Some(ConnectionId { slot, generation })
    }

    pub(crate) fn ids(&self) -> Vec<ConnectionId> {
        self.slots
            .iter()
            .filter_map(|(slot, _)| self.id_at(slot))
            .collect()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Slot> {
        self.slots.iter().map(|(_, slot)| &**slot)
    }

    /// A number above all slots that are in use.
    pub(crate) fn slots(&self) -> usize {
        self.slots.capacity()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}
