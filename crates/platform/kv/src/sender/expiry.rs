//! Decides which commands of a queue are given up.

use std::collections::BTreeSet;
use std::time::Instant;

use bifrust_model::TenantNumber;

use super::Command;

/// One pass over the commands of a queue, in their order.
///
/// The later commands of a tenant fail with one whose deadline has passed. Otherwise they would be applied before the
/// client has repeated the failed one, and its messages would arrive out of order.
pub(super) struct Expiry<'a> {
    now: Instant,
    /// The earliest deadline of the commands that stay.
    next: &'a mut Option<Instant>,
    failed: BTreeSet<TenantNumber>,
}

impl<'a> Expiry<'a> {
    pub(super) fn new(now: Instant, next: &'a mut Option<Instant>) -> Self {
        let failed = BTreeSet::new();
        Self { now, next, failed }
    }

    /// Whether the next command is given up. One that `is_applied` only lacks its reply.
    pub(super) fn is_over(&mut self, command: &Command, is_applied: bool) -> bool {
        let Command {
            deadline, tenant, ..
        } = *command;
        let is_over = deadline <= self.now || self.failed.contains(&tenant);
        if !is_over {
            *self.next = Some(self.next.map_or(deadline, |next| next.min(deadline)));
        } else if !is_applied {
            self.failed.insert(tenant);
        }
        is_over
    }
}
