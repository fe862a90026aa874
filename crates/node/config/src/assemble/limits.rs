//! The sections `[limits]` and `[storage]`.

use std::num::NonZeroUsize;

use crate::assemble::{Assembly, size};
use crate::memory::{Machine, Memory};
use crate::{Limits, Storage, keys};

/// Default size of a memtable. A larger one means fewer, larger tables and a longer restart.
const MEMTABLE_BYTES: u64 = 32 << 20;
/// With a lower ceiling, even an idle node could refuse clients.
const MEMORY_CEILING_MIN: u64 = 64 << 20;
/// With this default, the whole previous month is always there.
const METERING_DAYS: u64 = 62;

impl Assembly<'_> {
    pub(super) fn limits(&mut self, machine: Machine, shards: usize) -> Limits {
        let values = self.values;
        let (replicas, links) = machine.cluster_threads();
        let replicas = size(values.number(keys::CLUSTER_REPLICA_THREADS, replicas));
        let metering_rows = values.number(keys::LIMITS_METERING_ROWS_PER_SECOND, 0);
        Limits {
            shards,
            replica_threads: NonZeroUsize::new(replicas).unwrap_or(NonZeroUsize::MIN),
            link_threads: size(values.number(keys::CLUSTER_LINK_THREADS, links)),
            is_low_latency: values.switch(keys::LIMITS_LOW_LATENCY),
            memory_ceiling: self.memory_ceiling(),
            registry_bytes: values.number_if_given(keys::LIMITS_REGISTRY_BYTES),
            metering_days: values.number(keys::LIMITS_METERING_DAYS, METERING_DAYS),
            metering_rows_per_second: (metering_rows > 0).then_some(metering_rows),
            max_tenants: values.number(keys::LIMITS_MAX_TENANTS, 100_000),
            connect_timeout_seconds: values.number(keys::LIMITS_CONNECT_TIMEOUT_SECONDS, 10),
            publish_timeout_seconds: values.number(keys::LIMITS_PUBLISH_TIMEOUT_SECONDS, 10),
            stop_seconds: values.number(keys::LIMITS_STOP_SECONDS, 10),
        }
    }

    pub(super) fn storage(&self, memory: &Memory) -> Storage {
        let (values, most) = (self.values, memory.memtables / 2);
        let memtable_bytes = values.number(keys::STORAGE_MEMTABLE_BYTES, MEMTABLE_BYTES.min(most));
        Storage {
            cache_bytes: memory.blocks,
            memtable_bytes: memtable_bytes.min(most),
            journal_bytes: values.number(keys::STORAGE_JOURNAL_BYTES, 64 << 20),
            free_bytes_min: values.number_if_given(keys::STORAGE_FREE_BYTES_MIN),
            backup_overdue_seconds: values.number_if_given(keys::STORAGE_BACKUP_OVERDUE_SECONDS),
        }
    }

    fn memory_ceiling(&mut self) -> Option<u64> {
        let bytes = self.values.number_if_given(keys::LIMITS_MEMORY_CEILING)?;
        if (1..MEMORY_CEILING_MIN).contains(&bytes) {
            let message = format!(
                "{bytes} bytes are too few for a node; set at least \"64MiB\", or 0 to turn the memory guard off"
            );
            self.tell(keys::LIMITS_MEMORY_CEILING, message);
        }
        Some(bytes)
    }
}
