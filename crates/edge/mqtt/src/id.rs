//! Numbers that name things within a shard.

use bifrust_dist::LiveMember;

/// The index of a counter. Connections whose tenant is not known yet have the default one, whose counts are discarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CounterId(pub(crate) u32);

/// Names a connection. If its slot has a new generation, mail for the old one is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ConnectionId {
    pub(crate) slot: u32,
    pub(crate) generation: u32,
}

pub(crate) fn id_of(live: LiveMember) -> ConnectionId {
    ConnectionId {
        slot: live.slot,
        generation: live.generation,
    }
}
