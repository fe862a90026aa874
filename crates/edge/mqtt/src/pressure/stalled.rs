//! Chooses the stalled connections that a node resets before it runs out of memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bifrust_model::TenantNumber;

use crate::id::ConnectionId;

/// What the connections of one shard hold, in bytes.
#[derive(Default)]
pub(crate) struct Holdings {
    /// By tenant; `None` for connections without one.
    pub(crate) tenants: Vec<(Option<TenantNumber>, usize)>,
    pub(crate) stalled: Vec<Stalled>,
}

/// A connection whose output has not moved since the last measurement.
#[derive(Clone, Copy)]
pub(crate) struct Stalled {
    pub(crate) id: ConnectionId,
    pub(crate) tenant: Option<TenantNumber>,
    pub(crate) bytes: usize,
    pub(crate) for_ms: u64,
}

/// Chooses connections that hold `bytes` together, and have been stalled for at least `min_ms`. Returns them with their
/// shards.
///
/// The tenant that holds the most loses a connection first, and a tenant below an equal share loses none (C11).
pub(super) fn choose(shards: &[Holdings], bytes: usize, min_ms: u64) -> Vec<(usize, ConnectionId)> {
    let mut held = BTreeMap::<_, usize>::new();
    for (tenant, bytes) in shards.iter().flat_map(|shard| &shard.tenants) {
        *held.entry(*tenant).or_default() += bytes;
    }
    held.retain(|_, bytes| *bytes > 0);
    let equal_share = held.values().sum::<usize>() / held.len().max(1);
    held.retain(|_, bytes| *bytes >= equal_share);
    let mut stalled: Vec<_> = (shards.iter().enumerate())
        .flat_map(|(shard, it)| it.stalled.iter().map(move |it| (shard, *it)))
        .filter(|(_, it)| it.for_ms >= min_ms)
        .collect();
    stalled.sort_by_key(|(_, it)| Reverse(it.for_ms));
    // A connection's rank is what its tenant still holds after losing the connections that stalled earlier.
    let mut ranked = Vec::with_capacity(stalled.len());
    for (shard, connection) in stalled {
        if let Some(left) = held.get_mut(&connection.tenant) {
            ranked.push((*left, shard, connection));
            *left = left.saturating_sub(connection.bytes);
        }
    }
    ranked.sort_by_key(|(rank, ..)| Reverse(*rank));
    let mut freed = 0;
    let needed = ranked.into_iter().take_while(|(.., connection)| {
        freed += connection.bytes;
        freed - connection.bytes < bytes
    });
    needed.map(|(_, shard, it)| (shard, it.id)).collect()
}
