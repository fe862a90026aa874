//! Restores the messages of a group that is not declared. Its queue usually exists by then, because its members' sessions
//! come first in a backup.

use std::sync::Arc;

use bifrust_api::{IntakeError, Restored};
use bifrust_inbox::saved::{SavedGroupMessage, SavedPartition};
use bifrust_inbox::{Declaration, GroupError, GroupState, PartitionKey};
use bifrust_model::TenantNumber;

use super::Services;
use super::group_messages::add_to_group;
use super::session::wait;

/// An automatic queue of the backup, whose rows can continue in the next piece.
pub(super) struct RestoringQueue {
    services: Arc<Services>,
    saved: SavedPartition,
    first: PartitionKey,
    /// The options of the queue that gets the messages; `None` if that queue has had these messages already.
    target: Option<Declaration>,
    /// The partition of the next messages; `None` if that is left from a deleted queue.
    source: Option<SavedPartition>,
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
            source: Some(saved.clone()),
            saved,
            first,
            target: None,
        };
        if !is_left_out {
            queue.target = Some(queue.mark(0)?.declaration);
        }
        Ok(queue)
    }

    pub(super) fn continue_with(&mut self, next: &SavedPartition) {
        let is_own = next.key.filter == self.first.filter && next.created == self.saved.created;
        self.source = is_own.then(|| next.clone());
        self.saved.has_unmarked_losses |= is_own && next.has_unmarked_losses;
    }

    pub(super) fn queue(
        &self,
        messages: &[SavedGroupMessage],
        restored: &mut Restored,
    ) -> Result<(), IntakeError> {
        match (&self.source, &self.target) {
            (None, _) => {}
            (Some(_), None) => restored.messages_left_out += messages.len() as u64,
            (Some(source), Some(target)) => {
                add_to_group(&self.services, (&self.first, target), source, messages)?;
                restored.messages += messages.len() as u64;
            }
        }
        Ok(())
    }

    pub(super) fn complete(self) -> Result<(), IntakeError> {
        if self.target.is_some() && self.saved.has_unmarked_losses {
            wait(|done| self.services.inbox.mark_members(&self.first, done))?
                .map_err(IntakeError::unavailable)?;
        }
        self.target
            .map_or(Ok(()), |_| self.mark(self.saved.created).map(drop))
    }

    fn mark(&self, from: u64) -> Result<GroupState, IntakeError> {
        let inbox = &self.services.inbox;
        wait(|done| inbox.restore_automatic_queue(&self.first, self.saved.declaration, from, done))?
            .map_err(IntakeError::unavailable)
    }
}
