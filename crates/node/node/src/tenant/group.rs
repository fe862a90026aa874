//! Restores a declared group: declares it without limits, fills its partitions, and then sets its limits.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_api::{IntakeError, Restored};
use bifrust_inbox::saved::{SavedGroupMessage, SavedPartition};
use bifrust_inbox::{Declaration, GroupError, InboxError, PartitionKey};
use bifrust_model::TenantNumber;

use super::Services;
use super::automatic_group::add_by_route;
use super::session::wait;

/// The limits of a group until it is complete. No operator can declare them, so they also tell a repeated restore that
/// an earlier one was interrupted.
const UNLIMITED: u64 = u64::MAX;

/// Number of messages that are stored at once.
pub(super) const AT_ONCE: usize = 256;

/// How long the node tries to store a message before the restore ends with an error.
pub(super) const TRY_FOR: Duration = Duration::from_secs(20);

pub(super) const AGAIN_AFTER: Duration = Duration::from_millis(100);

/// A group of the backup, whose rows can continue in the next piece.
pub(super) struct RestoringGroup {
    services: Arc<Services>,
    /// Partition 0, which has the valid declaration.
    first: SavedPartition,
    /// That declaration, with the partitions of the existing queue if it has more.
    declaration: Declaration,
    tenant: TenantNumber,
    /// The partition that gets the next messages; `None` if they are left out.
    partition: Option<u8>,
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
            first,
            tenant,
            partition: (!is_left_out).then_some(0),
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
        self.partition = (is_own && !self.is_left_out).then_some(next.key.number);
    }

    pub(super) fn queue(
        &self,
        messages: &[SavedGroupMessage],
        restored: &mut Restored,
    ) -> Result<(), IntakeError> {
        let Some(number) = self.partition else {
            restored.messages_left_out += if self.is_left_out {
                messages.len() as u64
            } else {
                0
            };
            return Ok(());
        };
        let key =
            PartitionKey::first(self.tenant, self.first.key.filter.clone()).with_number(number);
        let is_redivided = self.declaration.partitions != self.first.declaration.partitions;
        let (routed, inserted): (Vec<_>, Vec<_>) = messages
            .iter()
            .cloned()
            .partition(|it| is_redivided && it.set_aside_after.is_none());
        add_by_route(
            &self.services,
            &key.with_number(0),
            &self.declaration,
            &routed,
        )?;
        restored.messages += routed.len() as u64;
        for mut rest in inserted.chunks(AT_ONCE) {
            let (count, until) = (rest.len(), Instant::now() + TRY_FOR);
            // Everything from the first failure on is stored again, so that first deliveries keep their order.
            while let Some((index, error)) = self.first_failure(&key, rest) {
                if !matches!(error, InboxError::Refused | InboxError::Unknown)
                    || Instant::now() > until
                {
                    return Err(IntakeError::unavailable(format!(
                        "the group {:?} cannot store more now: {error}",
                        key.filter.as_str()
                    )));
                }
                rest = &rest[index..];
                thread::sleep(AGAIN_AFTER);
            }
            restored.messages += count as u64;
        }
        Ok(())
    }

    /// Stores the messages, and returns the first one that may not be stored.
    fn first_failure(
        &self,
        key: &PartitionKey,
        messages: &[SavedGroupMessage],
    ) -> Option<(usize, InboxError)> {
        let answers = messages.iter().map(|message| {
            let (tell, told) = mpsc::channel();
            let done = Box::new(move |result| {
                let _ = tell.send(result); // The receiver waits below.
            });
            self.services.inbox.insert_saved_in_group(
                key,
                &self.declaration,
                message.clone(),
                done,
            );
            told
        });
        let answers = Vec::from_iter(answers).into_iter();
        let results =
            Vec::from_iter(answers.map(|told| told.recv().unwrap_or(Err(InboxError::Unknown))));
        results
            .into_iter()
            .enumerate()
            .find_map(|(index, result)| Some((index, result.err()?)))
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
