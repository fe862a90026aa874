//! Sums up dropped messages for the event `MESSAGES_DROPPED`. Some drops are too frequent for an event each, such as those of
//! QoS 0 messages for a sleeping fleet.

use std::collections::BTreeMap;

use bifrust_model::TenantNumber;

/// Milliseconds from the first drop of a sum to its event.
const EVERY_MS: u64 = 10_000;

/// A tenant, and a label of `bifrust_messages_dropped`.
pub(super) type Cause = (TenantNumber, &'static str);

#[derive(Default)]
pub(super) struct DropSums {
    sums: BTreeMap<Cause, u64>,
    due_ms: Option<u64>,
}

impl DropSums {
    pub(super) fn add(&mut self, cause: Cause, messages: u64) {
        *self.sums.entry(cause).or_default() += messages;
    }

    /// Takes the sums if their events are due.
    pub(super) fn take_due(&mut self, now_ms: u64) -> BTreeMap<Cause, u64> {
        if self.sums.is_empty() || now_ms < *self.due_ms.get_or_insert(now_ms + EVERY_MS) {
            return BTreeMap::new();
        }
        std::mem::take(self).sums
    }
}
