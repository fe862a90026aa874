//! Reads, requeues and purges the messages of a group, for operators.

use std::ops::Range;
use std::sync::Arc;

use bifrust_kv::Then;
use bifrust_model::{TenantNumber, TopicFilter};

use super::Inbox;
use crate::gather::{Start, gather};
use crate::schema::EntryId;
use crate::server::Groups;
use crate::store::group::{Action, GroupAnswer, GroupQuery, GroupReply, PartitionState};
use crate::{
    AsideMessage, AsidePosition, GroupError, PartitionKey, PeekPosition, PeekedMessage, Purged,
};

pub(super) type Counted = Result<u64, GroupError>;
type Peeked = Result<Vec<PeekedMessage>, GroupError>;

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

    /// Reads the oldest waiting and withheld messages, at most `limit`, or only the message at one position.
    pub fn peek_group(
        &self,
        tenant: TenantNumber,
        filter: TopicFilter,
        (only, limit): (Option<PeekPosition>, usize),
        done: Then<Peeked>,
    ) {
        let groups = self.groups();
        self.with_group(tenant, filter, done, move |first, declared, done| {
            let partitions = (0..declared.declaration.partitions)
                .filter(|number| only.is_none_or(|it| it.partition == *number));
            let keys = partitions.map(|number| first.with_number(number)).collect();
            let only = only.map(|PeekPosition { lane, number, .. }| EntryId { lane, number });
            let peek: Start<PartitionKey, Peeked> = Arc::new(move |key, done| {
                let answered = move |answer| match answer {
                    Ok(GroupAnswer::Peeked(found)) => done(Ok(found)),
                    _ => done(Err(GroupError::Unavailable)),
                };
                groups.query(
                    &key,
                    GroupQuery::Peek {
                        key: key.clone(),
                        only,
                        limit,
                    },
                    Box::new(answered),
                );
            });
            let merge = move |all: Vec<Peeked>| {
                done(all.into_iter().collect::<Result<Vec<_>, _>>().map(|all| {
                    let mut all = all.concat();
                    all.sort_by_key(|it| it.message.stamp);
                    all.truncate(limit);
                    all
                }))
            };
            gather(keys, peek, Box::new(merge));
        });
    }

    pub(super) fn count_in_partitions(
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
        Ok(GroupAnswer::SetAside { messages, .. }) if messages.is_empty() => {
            read_set_aside(next, first, partitions, (0, limit), done)
        }
        Ok(GroupAnswer::SetAside {
            mut messages,
            notes,
        }) => {
            messages
                .iter_mut()
                .zip(notes.0)
                .for_each(|(message, note)| message.note = note);
            done(Ok(messages));
        }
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
