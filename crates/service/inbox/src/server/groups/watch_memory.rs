//! Charges tenants for the memory with which a leader [watches](super::watch) their partitions (guarantee C11). A tenant
//! can have any number of automatic queues, and their members need not be connected.
//!
//! This is not session memory: `TotalSessionMemoryBytes` would then refuse the very clients that could unsubscribe.
//! `TotalPersistentSessions` and `MaxTopicFiltersPerInbox` limit the number of automatic queues.

use std::sync::Arc;

use ahash::RandomState;
use bifrust_model::TenantNumber;
use bifrust_usage::{Account, Level, Usage};
use hashbrown::HashMap;

use crate::PartitionKey;

/// Bytes for the figures and the tasks of a partition, without its filter.
const PARTITION_BYTES: usize = 1_024;

/// Bytes of each tenant that are not charged. A charge keeps the account open, which an idle tenant should not need.
const FREE_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct WatchMemory(HashMap<TenantNumber, Held, RandomState>);

#[derive(Default)]
struct Held {
    bytes: usize,
    /// Set while something is charged.
    account: Option<Arc<Account>>,
}

impl Held {
    fn charged(&self) -> i64 {
        self.bytes.saturating_sub(FREE_BYTES) as i64
    }
}

impl WatchMemory {
    /// Counts a partition that is watched from now on (`by` is 1), or no longer (-1).
    pub(super) fn count(&mut self, key: &PartitionKey, by: isize, usage: Option<&Usage>) {
        let Some(usage) = usage else {
            return;
        };
        let held = self.0.entry(key.tenant).or_default();
        let (before, bytes) = (held.charged(), PARTITION_BYTES + key.filter.as_str().len());
        held.bytes = held.bytes.saturating_add_signed(by * bytes as isize);
        let after = held.charged();
        if after != before {
            let account = (held.account.take()).unwrap_or_else(|| usage.account(key.tenant));
            account.change([(Level::GroupMemoryBytes, after - before)].into());
            held.account = (after > 0).then_some(account);
        }
        if held.bytes == 0 {
            self.0.remove(&key.tenant);
        }
    }
}
