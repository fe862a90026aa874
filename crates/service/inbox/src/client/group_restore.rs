//! Adds the messages of a group in a backup to a queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use bifrust_kv::Then;

use super::Inbox;
use crate::gather::{Start, gather};
use crate::saved::{SavedGroupMessage, SavedPartition};
use crate::server::lane_hash;
use crate::store::group::{Action, GroupReply, Import, ImportedMessage};
use crate::{Declaration, GroupError, GroupState, PartitionKey};

/// Milliseconds for which a restored automatic queue waits for a persistent member: a week.
const RESTORED_KEPT_MS: u64 = 7 * 86_400_000;

/// The messages for one partition, each with its index in the request.
type IndexedMessages = Vec<(usize, ImportedMessage)>;

impl Inbox {
    /// Makes sure that a group has a queue for the messages of an automatic one in a backup, and returns its options.
    /// `from` is 0 before the messages are added, and afterwards [`SavedPartition::created`].
    pub fn restore_automatic_queue(
        &self,
        first: &PartitionKey,
        saved: Declaration,
        from: u64,
        done: Then<Result<GroupState, GroupError>>,
    ) {
        let hub = self.hub();
        let action = Action::Restore {
            declaration: Declaration {
                partitions: hub.automatic_partitions(),
                ..saved
            },
            stamp: hub.clock.stamp().0,
            from,
            kept_until_ms: hub.expiry_time_ms() + RESTORED_KEPT_MS,
        };
        let (inbox, key) = (self.clone(), first.clone());
        let replied = move |reply: Result<_, _>| match reply {
            Ok(_) => {
                let (groups, first) = (inbox.groups(), key.clone());
                let settled = move |is_done| match is_done {
                    true => inbox.group(key.tenant, key.filter, done),
                    false => done(Err(GroupError::Unavailable)),
                };
                groups.settle(&first, Box::new(settled));
            }
            Err(_) => done(Err(GroupError::Unavailable)),
        };
        self.groups().execute(first, action, Box::new(replied));
    }

    /// Adds consecutive messages of one partition in a backup to a queue with the declaration `target`. The result has the
    /// indexes of those that may not be stored. The caller repeats these before it goes on with later messages.
    ///
    /// A queue stores no message of a backup twice.
    pub fn add_saved_to_group(
        &self,
        (first, target): (&PartitionKey, &Declaration),
        source: &SavedPartition,
        saved: &[SavedGroupMessage],
        done: Then<Vec<usize>>,
    ) {
        let (route, mut parts) = (target.route(), BTreeMap::<_, Vec<_>>::new());
        let keeps_place = !target.is_automatic
            && (target.partitions, target.order)
                == (source.declaration.partitions, source.declaration.order);
        for (at, saved) in saved.iter().enumerate() {
            let message = &saved.message;
            let (number, hash) = match keeps_place {
                true => (source.key.number, saved.lane.into()),
                false => (
                    route.partition(message, message.stamp.millis()),
                    lane_hash(route, message),
                ),
            };
            let imported = ImportedMessage {
                entry: saved.entry,
                hash,
                aside: saved.aside.clone(),
                message: message.clone(),
            };
            let part = parts.entry(first.with_number(number)).or_default();
            part.push((at, imported));
        }
        let source = (source.created, source.key.number);
        let groups = self.groups();
        let store: Start<(PartitionKey, IndexedMessages), Vec<usize>> =
            Arc::new(move |(key, part), done| {
                let (indexes, messages): (Vec<_>, Vec<_>) = part.into_iter().unzip();
                let action = Action::Import(Import { source, messages });
                let replied = move |reply| match reply {
                    Ok(GroupReply::Done) => done(Vec::new()),
                    _ => done(indexes),
                };
                groups.execute(&key, action, Box::new(replied));
            });
        let stored = move |failed: Vec<Vec<usize>>| {
            let mut failed = failed.concat();
            failed.sort_unstable();
            done(failed);
        };
        gather(parts.into_iter().collect(), store, Box::new(stored));
    }
}
