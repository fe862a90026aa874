//! What all connections of a shard have in common.

mod events;
pub(crate) mod exchanges;
pub(crate) mod holds;
pub(crate) mod outbox;
pub(crate) mod pace;
pub(crate) mod passes;
mod replies;
mod routes;
pub(crate) mod spans;
pub(crate) mod standstill;
pub(crate) mod tallies;
pub(crate) mod timer;
pub(crate) mod times;
pub(crate) mod turns;

use bifrust_dist::LiveMember;
use bifrust_model::{Expiry, Hlc, Message, NodeRef};
use bifrust_session_dict::ConnectionRef;

use crate::connection::encode::Unsent;
use crate::fault::{Fault, planted};
use crate::id::Seat;
use crate::others::is_recent;
use crate::shard::Shard;
use timer::STEP_MS;
use turns::Owner;

/// Size in bytes of the read buffer that all connections of a shard share.
pub(crate) const READ_BUFFER: usize = 64 << 10;

/// Large CONNECTs that are still arriving may use up to 1/4 of `max_queue_bytes`, in addition to
/// it.
pub(crate) const STRANGERS_PART: usize = 4;

/// Maximum number of TLS handshake steps per turn: each takes as much time as thousands of
/// messages.
pub(crate) const HANDSHAKES_PER_TURN: u32 = 8;

/// Maximum number of outstanding lookups of receivers, over all shards.
const LOOKUPS_MAX: usize = 4096;

impl Shard {
    pub(crate) fn refresh_clock(&mut self) {
        self.now_ms = u64::try_from(self.edge.time.elapsed().as_millis()).unwrap_or(u64::MAX);
    }

    /// The reference to a connection that services use.
    pub(crate) fn reference(&self, seat: Seat) -> ConnectionRef {
        ConnectionRef {
            node: self.edge.services.node,
            shard: self.id,
            slot: seat.slot,
            generation: seat.generation,
        }
    }

    /// Whether the process stood still between then and this very moment.
    pub(crate) fn has_stood_still(&mut self, since_ms: u64) -> bool {
        self.refresh_clock();
        (self.standstill).has_interrupted(since_ms, self.ticked_ms + STEP_MS, self.now_ms)
    }

    /// The remaining message expiry interval in seconds.
    pub(crate) fn left_of(&self, message: &Message) -> Result<Option<u32>, Unsent> {
        if message.expiry_seconds.is_none() {
            return Ok(None);
        }
        match message.expiry(self.edge.services.clock.now_for(message.stamp)) {
            Expiry::Never => Ok(None),
            _ if planted(Fault::ExpiryStands) => Ok(message.expiry_seconds),
            Expiry::Left(seconds) => Ok(Some(seconds)),
            Expiry::Expired => Err(Unsent::Expired),
        }
    }

    /// Makes sure that a flush follows, also if this is called during one.
    pub(crate) fn request_flush(&mut self) {
        self.must_flush = true;
    }

    /// Maximum number of lookups for this shard: all shards share the queue of the range.
    pub(crate) fn lookups_max(&self) -> usize {
        LOOKUPS_MAX / self.outgoing.len().max(1)
    }

    /// The next seed for choosing members.
    pub(crate) fn next_seed(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(1);
        self.seed
    }

    pub(crate) fn member(&self, seat: Seat) -> LiveMember {
        LiveMember {
            node: self.edge.services.node,
            shard: self.id,
            slot: seat.slot,
            generation: seat.generation,
        }
    }

    pub(crate) fn publish_timeout_ms(&self) -> u64 {
        u64::try_from(self.edge.config.publish_timeout.as_millis()).unwrap_or(u64::MAX)
    }

    /// The tenant of a connection that has no session yet, if its listener serves only one.
    pub(crate) fn owner_of_listener(&self, listener: usize) -> Owner {
        let name = self.edge.listeners.get(listener)?.tenant.as_ref()?;
        Some(self.edge.services.registry.known(name)?.number)
    }

    /// Whether a node may still answer, and would then know if it has had a message with this stamp.
    pub(crate) fn would_recognise(&self, node: NodeRef, stamp: Hlc) -> bool {
        let services = &self.edge.services;
        let others = services.others.as_ref();
        others.is_some_and(|others| others.recognise_repeats() && others.may_return(node))
            && is_recent(stamp, services.clock.now_ms())
    }
}
