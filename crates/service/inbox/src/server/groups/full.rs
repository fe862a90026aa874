//! The partitions for which this node refuses publishers. As with [sessions](crate::server::full), the reply to an
//! insert tells the node, which then asks until the partition has room again.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use bifrust_kv::Then;
use parking_lot::RwLock;

use super::Groups;
use crate::PartitionKey;
use crate::server::{Hub, Outcome, Task};
use crate::store::group::PartitionState;

/// Milliseconds between two questions about a full partition.
const CHECK_EVERY_MS: u64 = 500;

/// Each entry has one [`Task::CheckGroupRoom`], which removes it.
#[derive(Default)]
pub(crate) struct FullGroups {
    /// Saves publishers the lock while no partition is full.
    has_any: AtomicBool,
    keys: RwLock<BTreeSet<PartitionKey>>,
}

impl FullGroups {
    /// The first full partition among these.
    #[inline]
    pub(crate) fn find(
        &self,
        mut keys: impl Iterator<Item = PartitionKey>,
    ) -> Option<PartitionKey> {
        if !self.has_any.load(Ordering::Acquire) {
            return None;
        }
        let full = self.keys.read();
        keys.find(|key| full.contains(key))
    }

    fn change(&self, change: impl FnOnce(&mut BTreeSet<PartitionKey>) -> bool) -> bool {
        let mut keys = self.keys.write();
        let has_changed = change(&mut keys);
        self.has_any.store(!keys.is_empty(), Ordering::Release);
        has_changed
    }
}

impl Hub {
    pub(crate) fn note_full_group(&self, key: PartitionKey) {
        if self.full_groups.change(|keys| keys.insert(key.clone())) {
            self.check_group_room_later(key);
        }
    }

    fn check_group_room_later(&self, key: PartitionKey) {
        self.note_full_partition(key.tenant, &key.filter);
        self.timer.add_urgent(
            self.clock.now_ms() + CHECK_EVERY_MS,
            Task::CheckGroupRoom(key),
        );
    }
}

impl Groups {
    pub(crate) fn check_room(&self, key: &PartitionKey, done: Then<Outcome>) {
        let (hub, asked) = (self.hub.clone(), key.clone());
        let answered = move |state: Result<Option<Box<PartitionState>>, _>| {
            // First, because the schedule drops a task that is still running.
            done(Outcome::Done);
            let room = hub.room(asked.tenant);
            let refuses = |state: Box<PartitionState>| {
                let is_connected = || state.seats.iter().any(|it| it.row.connection.is_some());
                !state.head.declared.is_deleted
                    && state.head.refuses_publishers(room.as_deref(), is_connected)
            };
            if state.is_ok_and(|state| !state.is_some_and(refuses)) {
                hub.full_groups.change(|keys| keys.remove(&asked));
            } else {
                hub.check_group_room_later(asked);
            }
        };
        self.state(key, false, Box::new(answered));
    }
}
