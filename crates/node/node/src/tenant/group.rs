//! Restores a declared group: declares it without limits, fills its partitions, and then sets its limits.

use std::sync::Arc;

use bifrust_api::{IntakeError, Restored};
use bifrust_inbox::saved::{SavedGroupMessage, SavedPartition};
use bifrust_inbox::{Declaration, GroupError, PartitionKey};
use bifrust_model::TenantNumber;

use super::Services;
use super::group_messages::add_to_group;
use super::session::wait;

/// The limits of a group until it is complete. No operator can declare them, so they also tell a repeated restore that
/// an earlier one was interrupted.
const UNLIMITED: u64 = u64::MAX;

/// A group of the backup, whose rows can continue in the next piece.
pub(super) struct RestoringGroup {
    services: Arc<Services>,
    /// Partition 0, which has the valid declaration.
    first: SavedPartition,
    /// That declaration, with the partitions of the existing queue if it has more.
    declaration: Declaration,
    tenant: TenantNumber,
    /// The partition of the next messages; `None` if they are left out.
    source: Option<SavedPartition>,
    /// Whether the cluster has this group already, which then stays as it is.
    is_left_out: bool,
}

impl RestoringGroup {
    pub(super) fn begin(
        services: &Arc<Services>,
        tenant: TenantNumber,
        first: SavedPartition,
    ) -> Result<Self, IntakeError> {
        let filter = first.key.filter.clone();
        let existing = match wait(|done| services.inbox.group(tenant, filter, done))? {
            Ok(state) => Some(state.declaration),
            Err(GroupError::NoQueue) => None,
            Err(error) => return Err(IntakeError::unavailable(error)),
        };
        // The restored sessions of its members may have given the group an automatic queue.
        let is_left_out = existing.is_some_and(|it| it.messages != UNLIMITED && !it.is_automatic);
        let partitions = existing
            .map_or(1, |it| it.partitions)
            .max(first.declaration.partitions);
        let group = Self {
            services: services.clone(),
            declaration: Declaration {
                partitions,
                ..first.declaration
            },
            source: (!is_left_out).then(|| first.clone()),
            first,
            tenant,
            is_left_out,
        };
        group.declare(Declaration {
            messages: UNLIMITED,
            bytes: UNLIMITED,
            ..group.declaration
        })?;
        Ok(group)
    }

    /// Goes on with a later partition. The backup may have one that is left from a deleted group.
    pub(super) fn continue_with(&mut self, next: &SavedPartition) {
        let is_own = next.key.filter == self.first.key.filter
            && next.created == self.first.created
            && next.key.number < self.first.declaration.partitions;
        self.source = (is_own && !self.is_left_out).then(|| next.clone());
    }

    pub(super) fn queue(
        &self,
        messages: &[SavedGroupMessage],
        restored: &mut Restored,
    ) -> Result<(), IntakeError> {
        let Some(source) = &self.source else {
            restored.messages_left_out += if self.is_left_out {
                messages.len() as u64
            } else {
                0
            };
            return Ok(());
        };
        let first = PartitionKey::first(self.tenant, self.first.key.filter.clone());
        add_to_group(
            &self.services,
            (&first, &self.declaration),
            source,
            messages,
        )?;
        restored.messages += messages.len() as u64;
        Ok(())
    }

    pub(super) fn complete(self) -> Result<(), IntakeError> {
        self.declare(self.declaration)
    }

    fn declare(&self, declaration: Declaration) -> Result<(), IntakeError> {
        if self.is_left_out {
            return Ok(());
        }
        let (inbox, filter) = (&self.services.inbox, self.first.key.filter.clone());
        wait(|done| inbox.declare_group(self.tenant, filter, declaration, done))?
            .map_err(IntakeError::unavailable)
    }
}
