//! Restores the messages of a group that is not declared. Its queue usually exists by then, because its members' sessions
//! come first in a backup.

use std::sync::Arc;
use std::thread;
use std::time::Instant;

use bifrust_api::{IntakeError, Restored};
use bifrust_inbox::saved::{SavedGroupMessage, SavedPartition};
use bifrust_inbox::{Declaration, GroupError, GroupState, PartitionKey};
use bifrust_model::TenantNumber;

use super::Services;
use super::group::{AGAIN_AFTER, AT_ONCE, TRY_FOR};
use super::session::wait;

/// The messages of one command have at most this many bytes, unless it has only one.
const BYTES_AT_ONCE: usize = 512 << 10;

/// An automatic queue of the backup, whose rows can continue in the next piece.
pub(super) struct RestoringQueue {
    services: Arc<Services>,
    saved: SavedPartition,
    first: PartitionKey,
    /// The options of the queue that gets the messages; `None` if that queue has had these messages already.
    target: Option<Declaration>,
    /// Whether the next messages are of this queue, and not left from a deleted one.
    is_own: bool,
}

impl RestoringQueue {
    pub(super) fn begin(
        services: &Arc<Services>,
        tenant: TenantNumber,
        saved: SavedPartition,
    ) -> Result<Self, IntakeError> {
        let first = PartitionKey::first(tenant, saved.key.filter.clone());
        let is_left_out =
            match wait(|done| services.inbox.group(tenant, first.filter.clone(), done))? {
                Ok(state) => [state.created, state.restored_from].contains(&saved.created),
                Err(GroupError::NoQueue) => false,
                Err(error) => return Err(IntakeError::unavailable(error)),
            };
        let mut queue = Self {
            services: services.clone(),
            saved,
            first,
            target: None,
            is_own: true,
        };
        if !is_left_out {
            queue.target = Some(queue.mark(0)?.declaration);
        }
        Ok(queue)
    }

    pub(super) fn continue_with(&mut self, next: &SavedPartition) {
        self.is_own = next.key.filter == self.first.filter && next.created == self.saved.created;
    }

    pub(super) fn queue(
        &self,
        messages: &[SavedGroupMessage],
        restored: &mut Restored,
    ) -> Result<(), IntakeError> {
        let count = if self.is_own {
            messages.len() as u64
        } else {
            0
        };
        let Some(target) = self.target.filter(|_| self.is_own) else {
            restored.messages_left_out += count;
            return Ok(());
        };
        add_by_route(&self.services, &self.first, &target, messages)?;
        restored.messages += count;
        Ok(())
    }

    pub(super) fn complete(self) -> Result<(), IntakeError> {
        self.target
            .map_or(Ok(()), |_| self.mark(self.saved.created).map(drop))
    }

    fn mark(&self, from: u64) -> Result<GroupState, IntakeError> {
        let inbox = &self.services.inbox;
        wait(|done| inbox.restore_automatic_queue(&self.first, self.saved.declaration, from, done))?
            .map_err(IntakeError::unavailable)
    }
}

/// Adds messages to the partitions that their publishes would reach now.
pub(super) fn add_by_route(
    services: &Services,
    first: &PartitionKey,
    target: &Declaration,
    mut messages: &[SavedGroupMessage],
) -> Result<(), IntakeError> {
    while !messages.is_empty() {
        let mut bytes = 0;
        let fitting = messages.iter().take(AT_ONCE).take_while(|it| {
            bytes += it.message.weight();
            bytes <= BYTES_AT_ONCE
        });
        let (part, rest) = messages.split_at(fitting.count().max(1));
        let (mut part, until) = (part.to_vec(), Instant::now() + TRY_FOR);
        loop {
            let failed = wait(|done| {
                services
                    .inbox
                    .add_saved_to_group(first, target, &part, done)
            })?;
            if failed.is_empty() {
                break;
            }
            part = failed.into_iter().map(|at| part[at].clone()).collect();
            if Instant::now() > until {
                let filter = first.filter.as_str();
                return Err(IntakeError::unavailable(format!(
                    "the group {filter:?} cannot store more now"
                )));
            }
            thread::sleep(AGAIN_AFTER);
        }
        messages = rest;
    }
    Ok(())
}
