//! Reads, requeues and purges the messages of a group, for operators.

use std::ops::Range;
use std::sync::Arc;

use bifrust_kv::{ExecuteError, Then};
use bifrust_model::{TenantNumber, TopicFilter};

use super::Inbox;
use crate::gather::{Start, gather};
use crate::saved::SavedGroupMessage;
use crate::server::{Groups, lane_hash};
use crate::store::group::{
    Action, GroupAnswer, GroupInsert, GroupQuery, GroupReply, PartitionState,
};
use crate::{
    AsideMessage, AsidePosition, Declaration, GroupError, GroupState, InboxError, PartitionKey,
    Purged,
};

/// Milliseconds for which a restored automatic queue waits for a persistent member: a week.
const RESTORED_KEPT_MS: u64 = 7 * 86_400_000;

type Counted = Result<u64, GroupError>;

impl Inbox {
    /// Deletes messages of a group, and returns their number. Their disk space is freed afterwards.
    pub fn purge_group(
        &self,
        tenant: TenantNumber,
        filter: TopicFilter,
        which: Purged,
        done: Then<Counted>,
    ) {
        let groups = self.groups();
        let purge: Start<PartitionKey, Counted> = Arc::new(move |key, done| {
            let replied = move |reply| match reply {
                Ok(GroupReply::Counted { messages, .. }) => done(Ok(messages)),
                Ok(GroupReply::Missing) => done(Ok(0)),
                _ => done(Err(GroupError::Unavailable)),
            };
            groups.execute(&key, Action::Purge(which), Box::new(replied));
        });
        self.count_in_partitions(tenant, filter, purge, done);
    }

    /// Puts one set-aside message back into its queue, or all that are set aside now. Returns their number.
    pub fn requeue(
        &self,
        tenant: TenantNumber,
        filter: TopicFilter,
        only: Option<AsidePosition>,
        done: Then<Counted>,
    ) {
        let groups = self.groups();
        let requeue: Start<PartitionKey, Counted> = Arc::new(move |key, done| match only {
            Some(only) if only.partition != key.number => done(Ok(0)),
            Some(AsidePosition { number, .. }) => requeue(
                groups.clone(),
                key,
                number..number.saturating_add(1),
                0,
                done,
            ),
            None => {
                let (next, read) = (groups.clone(), key.clone());
                let answered = move |state: Result<Option<Box<PartitionState>>, _>| match state {
                    Ok(state) => requeue(
                        next,
                        key,
                        0..state.map_or(0, |it| it.set_aside_end),
                        0,
                        done,
                    ),
                    Err(_) => done(Err(GroupError::Unavailable)),
                };
                groups.state(&read, false, Box::new(answered));
            }
        });
        self.count_in_partitions(tenant, filter, requeue, done);
    }

    /// Reads up to `limit` set-aside messages from a position on. Only an empty result means that there are no more.
    pub fn set_aside(
        &self,
        tenant: TenantNumber,
        filter: TopicFilter,
        (from, limit): (AsidePosition, usize),
        done: Then<Result<Vec<AsideMessage>, GroupError>>,
    ) {
        let groups = self.groups();
        self.with_group(tenant, filter, done, move |first, declared, done| {
            let partitions = from.partition..declared.declaration.partitions;
            read_set_aside(groups, first, partitions, (from.number, limit), done);
        });
    }

    /// Adds a message from a backup to the end of a partition. A set-aside message stays set aside, in the partition
    /// that the order of `declaration` requires.
    pub fn insert_saved_in_group(
        &self,
        key: &PartitionKey,
        declaration: &Declaration,
        saved: SavedGroupMessage,
        done: Then<Result<(), InboxError>>,
    ) {
        let (message, route) = (saved.message, declaration.route());
        let (number, action) = match saved.set_aside_after {
            Some(returns) => (
                route.partition(&message, key.number.into()),
                Action::SetAside {
                    hash: lane_hash(route, &message),
                    returns,
                    message,
                },
            ),
            None => (
                key.number,
                Action::Insert(GroupInsert {
                    message,
                    key: None,
                    hash: saved.lane.into(),
                    is_beyond_quota: false,
                }),
            ),
        };
        let replied = move |reply: Result<_, ExecuteError>| {
            done(match reply {
                Ok(GroupReply::Missing) => Err(InboxError::Fenced),
                reply => reply.map(drop).map_err(InboxError::from),
            });
        };
        self.groups()
            .execute(&key.with_number(number), action, Box::new(replied));
    }

    /// Makes sure that a group has a queue for the messages of an automatic one in a backup, and returns its options.
    /// `from` is 0 before the messages are added, and afterwards [`SavedPartition::created`](crate::saved::SavedPartition).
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

    /// Adds messages from a backup to the partitions that their publishes would reach now. The result has the indexes of
    /// those that may not be stored.
    pub fn add_saved_to_group(
        &self,
        first: &PartitionKey,
        declaration: &Declaration,
        saved: &[SavedGroupMessage],
        done: Then<Vec<usize>>,
    ) {
        let messages = saved.iter().map(|it| it.message.clone()).collect();
        self.groups().adopt(first, declaration, messages, done);
    }

    fn count_in_partitions(
        &self,
        tenant: TenantNumber,
        filter: TopicFilter,
        count: Start<PartitionKey, Counted>,
        done: Then<Counted>,
    ) {
        self.with_group(tenant, filter, done, move |first, declared, done| {
            let keys = (0..declared.declaration.partitions).map(|number| first.with_number(number));
            gather(
                keys.collect(),
                count,
                Box::new(move |counts| done(counts.into_iter().sum())),
            );
        });
    }
}

fn requeue(
    groups: Groups,
    key: PartitionKey,
    numbers: Range<u64>,
    count: u64,
    done: Then<Counted>,
) {
    let (first, changed) = (groups.clone(), key.clone());
    let action = Action::Requeue {
        from: numbers.start,
        before: numbers.end,
    };
    let replied = move |reply| match reply {
        Ok(GroupReply::Counted {
            messages,
            more: true,
        }) => requeue(groups, key, numbers, count + messages, done),
        Ok(GroupReply::Counted { messages, .. }) => done(Ok(count + messages)),
        Ok(_) => done(Ok(count)),
        Err(_) => done(Err(GroupError::Unavailable)),
    };
    first.execute(&changed, action, Box::new(replied));
}

/// Reads from the first of these partitions that has set-aside messages.
fn read_set_aside(
    groups: Groups,
    first: PartitionKey,
    mut partitions: Range<u8>,
    (from, limit): (u64, usize),
    done: Then<Result<Vec<AsideMessage>, GroupError>>,
) {
    let Some(key) = partitions.next().map(|number| first.with_number(number)) else {
        return done(Ok(Vec::new()));
    };
    let next = groups.clone();
    let answered = move |answer| match answer {
        Ok(GroupAnswer::SetAside(found)) if found.is_empty() => {
            read_set_aside(next, first, partitions, (0, limit), done)
        }
        Ok(GroupAnswer::SetAside(found)) => done(Ok(found)),
        _ => done(Err(GroupError::Unavailable)),
    };
    groups.query(
        &key,
        GroupQuery::SetAside {
            key: key.clone(),
            from,
            limit,
        },
        Box::new(answered),
    );
}
