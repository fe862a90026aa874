//! The partitions in use, within the memory that they share with the states of sessions.

use std::sync::Arc;

use ahash::RandomState;
use bifrust_kv::Rows;
use hashbrown::HashMap;

use super::queue::Queue;
use crate::PartitionKey;
use crate::schema::GroupPrefix;
use crate::store::heads::{HeadMemory, MemoryShare};

/// Number of uses between checks of the memory bound. A check keeps the partitions that were used since the previous one.
const USES_BETWEEN_CHECKS: u64 = 256;

/// A cache of partitions. Evicted ones are read from their rows again.
#[derive(Debug)]
pub(crate) struct Queues {
    map: HashMap<PartitionKey, Used, RandomState>,
    uses: u64,
    /// The sum of [`Used::bytes`].
    bytes: usize,
    /// The partitions whose rows are out of date.
    changed: Vec<PartitionKey>,
    memory: Arc<HeadMemory>,
    /// Taken with the first partition, so that a range without groups leaves the memory to sessions.
    share: Option<MemoryShare>,
}

#[derive(Debug)]
struct Used {
    /// The value of [`Queues::uses`] at the latest use.
    at: u64,
    /// The weight of the partition at the end of that use.
    bytes: usize,
    is_changed: bool,
    queue: Box<Queue>,
}

impl Queues {
    pub(crate) fn within(memory: Arc<HeadMemory>) -> Self {
        Self {
            map: HashMap::default(),
            uses: 0,
            bytes: 0,
            changed: Vec::new(),
            memory,
            share: None,
        }
    }

    /// Returns a partition, reading it if necessary. `None` if it has no rows and is not to be created.
    pub(super) fn find(
        &mut self,
        rows: &Rows<'_>,
        key: &PartitionKey,
        creates: bool,
    ) -> Option<&mut Queue> {
        self.uses += 1;
        let used = match self.map.entry_ref(key) {
            hashbrown::hash_map::EntryRef::Occupied(entry) => entry.into_mut(),
            hashbrown::hash_map::EntryRef::Vacant(entry) => {
                let prefix = GroupPrefix::new(key);
                let queue = Queue::load(rows, &prefix)
                    .or_else(|| creates.then(|| Queue::undeclared(prefix)))?;
                // A key from a command would keep the whole log entry in memory.
                let key = GroupPrefix::parse(queue.prefix.as_bytes())?;
                entry.insert_with_key(
                    key,
                    Used {
                        at: 0,
                        bytes: 0,
                        is_changed: false,
                        queue: Box::new(queue),
                    },
                )
            }
        };
        used.at = self.uses;
        if !std::mem::replace(&mut used.is_changed, true) {
            self.changed.push(key.clone());
        }
        Some(&mut used.queue)
    }

    /// See [`Coprocessor::write_changes`](bifrust_kv::Coprocessor::write_changes).
    pub(crate) fn write_changes(&mut self, rows: &mut Rows<'_>) {
        for key in self.changed.drain(..) {
            if let Some(used) = self.map.get_mut(&key) {
                used.is_changed = false;
                used.queue.write_changes(rows);
            }
        }
        if self.bytes > self.memory.bytes_max() {
            self.evict_oldest();
        }
    }

    /// Partitions in use may exceed their share, because reading them for each batch is slow. But they must not take more
    /// than the memory of all caches. The latest one stays in any case.
    fn evict_oldest(&mut self) {
        let mut by_age = Vec::from_iter(self.map.values().map(|used| (used.at, used.bytes)));
        by_age.sort_unstable();
        by_age.pop();
        let mut until = 0;
        for (at, bytes) in by_age {
            if self.bytes > self.memory.bytes_max() / 4 * 3 {
                (self.bytes, until) = (self.bytes - bytes, at);
            }
        }
        self.map.retain(|_, used| used.at > until);
    }

    /// Ends the use of a partition.
    pub(super) fn release(&mut self, key: &PartitionKey, is_gone: bool) {
        if let Some(used) = self.map.get_mut(key) {
            let bytes = if is_gone { 0 } else { used.queue.weight() };
            self.bytes = self.bytes + bytes - std::mem::replace(&mut used.bytes, bytes);
        }
        if is_gone {
            self.map.remove(key);
        }
        if !self.uses.is_multiple_of(USES_BETWEEN_CHECKS) {
            return;
        }
        let share = self
            .share
            .get_or_insert_with(|| MemoryShare::of(self.memory.clone()));
        if share.report(self.bytes) {
            self.map
                .retain(|_, used| used.is_changed || self.uses - used.at < USES_BETWEEN_CHECKS);
            self.bytes = self.map.values().map(|used| used.bytes).sum();
            share.report(self.bytes);
        }
    }
}
