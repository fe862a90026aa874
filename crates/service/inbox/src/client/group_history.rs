//! Moves a group to a time, for operators: rewinds it, purges what is older, or deletes its history.

use std::sync::Arc;

use bifrust_kv::Then;
use bifrust_model::{Hlc, TenantNumber, TopicFilter};

use super::Inbox;
use super::group_messages::Counted;
use crate::gather::Start;
use crate::schema::EntryId;
use crate::server::Groups;
use crate::store::group::{Action, GroupAnswer, GroupQuery, GroupReply, HeadRow, Trim};
use crate::{GroupError, HistoryCut, PartitionKey};

/// Milliseconds for which a history is read to count a rewind. The unread rest counts as if members would get all of it.
const COUNT_MS_MAX: u64 = 10_000;

impl Inbox {
    /// Lets the kept messages from this time on wait again, and returns the number that members will get. `stamp` names the rewind: after an
    /// error, a call with the same stamp completes it, and repeats no message a second time.
    pub fn rewind_group(
        &self,
        tenant: TenantNumber,
        filter: TopicFilter,
        (to_ms, Hlc(stamp)): (u64, Hlc),
        done: Then<Counted>,
    ) {
        let groups = self.groups();
        let start: Start<PartitionKey, Counted> = Arc::new(move |key, done| {
            rewind(groups.clone(), key, Action::Rewind { to_ms, stamp }, done)
        });
        let start = self.without_unrepeatable(to_ms, start);
        self.count_in_partitions(tenant, filter, start, done);
    }

    /// The number of messages that [`Self::rewind_group`] would bring back now.
    pub fn count_kept(
        &self,
        tenant: TenantNumber,
        filter: TopicFilter,
        since_ms: u64,
        done: Then<Counted>,
    ) {
        let groups = self.groups();
        let count: Start<PartitionKey, Counted> = Arc::new(move |key, done| {
            let answered = move |answer| match answer {
                Ok(GroupAnswer::Amount(amount)) => done(Ok(amount.messages)),
                _ => done(Err(GroupError::Unavailable)),
            };
            groups.query(
                &key,
                GroupQuery::KeptSince {
                    key: key.clone(),
                    since_ms,
                },
                Box::new(answered),
            );
        });
        let count = self.without_unrepeatable(since_ms, count);
        self.count_in_partitions(tenant, filter, count, done);
    }

    /// Corrects a `count` of the history from this time on, which includes gaps and expired messages. They are counted
    /// first, because a rewind moves them out of the history.
    fn without_unrepeatable(
        &self,
        since_ms: u64,
        count: Start<PartitionKey, Counted>,
    ) -> Start<PartitionKey, Counted> {
        let groups = self.groups();
        if !groups.hub.tracks_origins() {
            return count;
        }
        let until_ms = groups.hub.clock.now_ms() + COUNT_MS_MAX;
        Arc::new(move |key: PartitionKey, done: Then<Counted>| {
            let (count, read) = (count.clone(), key.clone());
            let counted = move |left_out: Counted| match left_out {
                Ok(left_out) => count(
                    key,
                    Box::new(move |all: Counted| done(all.map(|it| it.saturating_sub(left_out)))),
                ),
                Err(error) => done(Err(error)),
            };
            let start = (EntryId { lane: 0, number: 0 }, 0);
            let times = (since_ms, until_ms);
            count_unrepeatable(groups.clone(), read, times, start, Box::new(counted));
        })
    }

    /// Deletes the waiting and withheld messages that were published before this time, and returns their number.
    pub fn purge_group_before(
        &self,
        tenant: TenantNumber,
        filter: TopicFilter,
        before_ms: u64,
        done: Then<Counted>,
    ) {
        let groups = self.groups();
        let start =
            Arc::new(move |key, done| purge_before(groups.clone(), key, (before_ms, 0), 0, done));
        self.count_in_partitions(tenant, filter, start, done);
    }

    /// Deletes the history of a group, and returns the number of its messages. The group goes on keeping later ones.
    pub fn forget_history(&self, tenant: TenantNumber, filter: TopicFilter, done: Then<Counted>) {
        let groups = self.groups();
        let forget: Start<PartitionKey, Counted> = Arc::new(move |key, done| {
            let (next, read) = (groups.clone(), key.clone());
            let answered = move |head: Result<Option<HeadRow>, _>| match head {
                Ok(Some(head)) if head.keeps_history() => {
                    let trim = Trim {
                        before_ms: u64::MAX,
                        from_lane: 0,
                        cause: HistoryCut::Operator,
                        rewind: head.history.rewind.stamp,
                        checkpoints: None,
                    };
                    let trimmed = move |is_done: bool| {
                        done(
                            is_done
                                .then_some(head.history.kept.messages)
                                .ok_or(GroupError::Unavailable),
                        )
                    };
                    next.trim(key, trim, Box::new(trimmed));
                }
                other => done(other.map(|_| 0).map_err(|_| GroupError::Unavailable)),
            };
            groups.head(&read, Box::new(answered));
        });
        self.count_in_partitions(tenant, filter, forget, done);
    }
}

fn count_unrepeatable(
    groups: Groups,
    key: PartitionKey,
    (since_ms, until_ms): (u64, u64),
    (from, count): (EntryId, u64),
    done: Then<Counted>,
) {
    let (first, read) = (groups.clone(), key.clone());
    let query = GroupQuery::Unrepeatable {
        key: key.clone(),
        since_ms,
        now_ms: groups.hub.expiry_time_ms(),
        from,
    };
    let answered = move |answer| match answer {
        Ok(GroupAnswer::Unrepeatable {
            messages,
            next: Some(next),
        }) if groups.hub.clock.now_ms() < until_ms => {
            let rest = (next, count + messages);
            count_unrepeatable(groups, key, (since_ms, until_ms), rest, done);
        }
        Ok(GroupAnswer::Unrepeatable { messages, .. }) => done(Ok(count + messages)),
        _ => done(Err(GroupError::Unavailable)),
    };
    first.query(&read, query, Box::new(answered));
}

fn rewind(groups: Groups, key: PartitionKey, action: Action, done: Then<Counted>) {
    let (first, rewound, again) = (groups.clone(), key.clone(), action.clone());
    let replied = move |reply| match reply {
        Ok(GroupReply::Counted { more: true, .. }) => rewind(groups, key, again, done),
        Ok(GroupReply::Counted { messages, .. }) => done(Ok(messages)),
        Ok(GroupReply::Missing) => done(Ok(0)),
        _ => done(Err(GroupError::Unavailable)),
    };
    first.execute(&rewound, action, Box::new(replied));
}

fn purge_before(
    groups: Groups,
    key: PartitionKey,
    (before_ms, from_lane): (u64, u16),
    count: u64,
    done: Then<Counted>,
) {
    let (first, purged) = (groups.clone(), key.clone());
    let replied = move |reply| match reply {
        Ok(GroupReply::Advanced {
            messages,
            next_lane: Some(lane),
        }) => purge_before(groups, key, (before_ms, lane), count + messages, done),
        Ok(GroupReply::Advanced { messages, .. }) => done(Ok(count + messages)),
        Ok(GroupReply::Missing) => done(Ok(count)),
        _ => done(Err(GroupError::Unavailable)),
    };
    first.execute(
        &purged,
        Action::PurgeBefore {
            before_ms,
            from_lane,
        },
        Box::new(replied),
    );
}
