//! Messages without an acknowledgement share a later sync on a single node.
//!
//! A message adds a few hundred bytes to the journal, but each sync writes at least a page of 4 KiB. A sync for each
//! value of a few sensors would wear out a memory card.

use std::sync::Arc;
use std::time::Duration;

use bifrust_kv::Ack;
use bifrust_model::{Durability, Hlc, Message, Tenant};
use bifrust_registry::MEMORY_SYNC_DELAY;
use bifrust_storage::Store;
use parking_lot::Mutex;

use super::Retain;
use crate::{RetainError, Then};

/// The longest time from a message to the start of its sync, with the default `Durability`.
const SYNC_DELAY: Duration = Duration::from_secs(5);

/// Bytes that all tenants together may store in a second without waiting for a sync. Further messages wait, so a flood
/// stays within its tenant's window, and cannot pile up writes that the syncs of other tenants would have to cover.
pub(super) const BYTES_PER_SECOND: usize = 256 << 10;

/// What a message counts in addition to its weight, for its rows and its log entry.
const OVERHEAD_BYTES: usize = 256;

/// Limits the messages that wait for no sync, and has the store that syncs them later.
pub(super) struct Unsynced {
    store: Store,
    /// The second of the latest stamp, and the bytes of the messages in that second.
    counted: Mutex<(u64, usize)>,
}

impl Unsynced {
    pub(super) fn new(store: Store) -> Self {
        Self {
            store,
            counted: Mutex::default(),
        }
    }

    /// Counts the message, and returns whether it is within [`BYTES_PER_SECOND`].
    fn admits(&self, message: &Message) -> bool {
        let second = message.stamp.millis() / 1_000;
        let mut counted = self.counted.lock();
        if second > counted.0 {
            *counted = (second, 0);
        }
        counted.1 = counted.1.saturating_add(message.weight() + OVERHEAD_BYTES);
        counted.1 <= BYTES_PER_SECOND
    }
}

impl Retain {
    /// Like [`Self::store`], for a message that gets no acknowledgement. On a single node, `done` may run as soon as
    /// scans find the change, and a crash before the next sync then undoes the change.
    pub fn store_unacknowledged(
        &self,
        tenant: &Arc<Tenant>,
        message: &Message,
        done: Then<Result<Option<Hlc>, RetainError>>,
    ) {
        // A quota needs the sync: the reply frees the message's reservation, and an earlier reply can overtake the effect
        // that counts the message.
        let has_quota =
            (self.0.gate.as_ref()).is_some_and(|gate| gate.limits(tenant, message).is_some());
        let store = match &self.0.unsynced {
            Some(unsynced) if !has_quota && unsynced.admits(message) => unsynced.store.clone(),
            _ => return self.store(tenant, message, done),
        };
        let durability = tenant.settings.load().durability;
        let delay = match durability {
            Durability::QuorumFsync => SYNC_DELAY,
            Durability::QuorumMemory | Durability::LeaderMemory => MEMORY_SYNC_DELAY,
        };
        let applied = move |result: Result<Option<Hlc>, RetainError>| {
            store.sync_within(delay);
            done(result);
        };
        let message = &*self.with_expiry(tenant, message);
        self.store_unlimited(tenant, message, None, Ack::Applied, Box::new(applied));
    }
}
