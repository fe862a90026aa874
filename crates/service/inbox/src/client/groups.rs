//! Declares, reads and deletes groups, for operators.

use std::collections::BTreeMap;

use bifrust_dist::{Order, QueueRoute};
use bifrust_kv::Then;
use bifrust_model::{FilterScope, TenantNumber, TopicFilter};
use bytes::Bytes;

use super::{FILTER_BYTES_MAX, Inbox};

use crate::schema::GroupPrefix;
use crate::server::Groups;
use crate::store::group::{
    Action, Declared, GroupAnswer, GroupQuery, GroupReply, HeadRow, PartitionState,
};
use crate::store::{Answer, Query};
use crate::{
    Declaration, FullQueue, GroupError, GroupHistory, GroupMember, GroupQueue, GroupSize,
    GroupState, MeasuredPartition, PartitionKey,
};

type Listed = Result<Vec<GroupQueue>, GroupError>;

impl Inbox {
    pub(super) fn groups(&self) -> Groups {
        Groups {
            hub: self.inner.hub.clone(),
            client: self.inner.client.clone(),
        }
    }

    /// Gives a group a queue, or changes its declaration. When `done` runs, all nodes store the group's messages there.
    pub fn declare_group(
        &self,
        tenant: TenantNumber,
        filter: TopicFilter,
        mut declaration: Declaration,
        done: Then<Result<(), GroupError>>,
    ) {
        if !fits(&filter, &declaration) {
            return done(Err(GroupError::Invalid));
        }
        if self.hub().marks_losses() {
            declaration = declaration.upgraded();
        } else {
            // Nodes of the previous release read only this kind.
            declaration.options.has_old_defaults = true;
        }
        let (groups, key) = (self.groups(), PartitionKey::first(tenant, filter));
        let (first, stamp) = (key.clone(), self.hub().clock.stamp().0);
        let declared = move |reply| match reply {
            Ok(GroupReply::Refused) => done(Err(GroupError::Conflict)),
            Ok(_) => groups.settle(&first, completed(done)),
            Err(_) => done(Err(GroupError::Unavailable)),
        };
        self.groups().execute(
            &key,
            Action::Declare { declaration, stamp },
            Box::new(declared),
        );
    }

    /// Deletes a group's declaration and all its messages. Its members stay subscribed, and persistent ones
    /// get an empty automatic queue.
    pub fn delete_group(
        &self,
        tenant: TenantNumber,
        filter: TopicFilter,
        done: Then<Result<(), GroupError>>,
    ) {
        let groups = self.groups();
        self.with_group(tenant, filter, done, move |first, declared, done| {
            let (next, key) = (groups.clone(), first.clone());
            let enrolled = move |is_done| match is_done {
                true => delete(&next, &key, declared, completed(done)),
                false => done(Err(GroupError::Unavailable)),
            };
            groups.enroll_all(&first, Box::new(enrolled));
        });
    }

    /// Reads the queue of a group with all its partitions.
    pub fn group(
        &self,
        tenant: TenantNumber,
        filter: TopicFilter,
        done: Then<Result<GroupState, GroupError>>,
    ) {
        let groups = self.groups();
        self.with_group(
            tenant,
            filter,
            done,
            move |first, Declared { declaration, .. }, done| {
                let (filter, outlook) = (first.filter.clone(), groups.hub.outlook(tenant));
                let read = move |states: Result<Vec<_>, _>| {
                    done(
                        states
                            .map_err(|_| GroupError::Unavailable)
                            .and_then(|states| {
                                combined(filter, states, outlook).ok_or(GroupError::NoQueue)
                            }),
                    )
                };
                groups.states(&first, declaration.partitions, true, Box::new(read));
            },
        );
    }

    /// Reads the groups with a queue of a tenant, or of all tenants.
    pub fn group_queues(&self, tenant: Option<TenantNumber>, done: Then<Listed>) {
        let from = tenant.map_or_else(Bytes::new, GroupPrefix::of_tenant);
        self.clone().list_groups(
            (from, tenant.map(GroupPrefix::after_tenant)),
            Vec::new(),
            done,
        );
    }

    /// Adds the groups between two keys to `groups`, a page at a time.
    fn list_groups(
        self,
        (from, until): (Bytes, Option<Bytes>),
        mut groups: Vec<GroupQueue>,
        done: Then<Listed>,
    ) {
        let client = self.inner.client.clone();
        let query = Query::Group(GroupQuery::Partitions {
            from: from.clone(),
            until: until.clone(),
        });
        let answered = move |answer| {
            let Ok((Answer::Group(GroupAnswer::Partitions { found, next }), end)) = answer else {
                return done(Err(GroupError::Unavailable));
            };
            let declared = found
                .into_iter()
                .filter(|(key, declared)| key.number == 0 && !declared.is_deleted);
            groups.extend(declared.map(|(key, declared)| GroupQueue {
                tenant: key.tenant,
                filter: key.filter,
                declaration: declared.declaration,
            }));
            match next
                .or(end)
                .filter(|next| until.as_ref().is_none_or(|until| next < until))
            {
                Some(next) => self.list_groups((next, until), groups, done),
                None => done(Ok(groups)),
            }
        };
        client.query_range(&from, query, Box::new(answered));
    }

    /// The partitions that this node leads, of one tenant or of all, as they were at most some seconds ago.
    pub fn measured_partitions(&self, tenant: Option<TenantNumber>) -> Vec<MeasuredPartition> {
        self.hub().measured_partitions(tenant)
    }

    /// The waiting and lent messages in the partitions of a group that this node leads, in each of the last
    /// [`BACKLOG_STEPS`](crate::BACKLOG_STEPS). A step is `None` if this node did not lead all these partitions then.
    pub fn backlog_steps(&self, tenant: TenantNumber, filter: TopicFilter) -> Vec<Option<u64>> {
        self.hub()
            .backlog_steps(&PartitionKey::first(tenant, filter))
    }

    /// Some of the queues for which this node has dropped or refused a message in the last minute, because they were full.
    pub fn full_queues(&self) -> Vec<(TenantNumber, FullQueue)> {
        self.hub().full_queues()
    }

    /// What uses up its room among the data that this node leads, as it was some seconds ago.
    pub fn room_warnings(&self) -> crate::RoomWarnings {
        self.hub().room_watch.warnings.lock().clone()
    }

    /// Reads a group's declaration, and passes it to `then` with the group's first partition.
    pub(super) fn with_group<T: 'static>(
        &self,
        tenant: TenantNumber,
        filter: TopicFilter,
        done: Then<Result<T, GroupError>>,
        then: impl FnOnce(PartitionKey, Declared, Then<Result<T, GroupError>>) + Send + 'static,
    ) {
        if filter.as_str().len() > FILTER_BYTES_MAX {
            return done(Err(GroupError::NoQueue));
        }
        let key = PartitionKey::first(tenant, filter);
        let first = key.clone();
        let read = move |head: Result<Option<HeadRow>, _>| match head {
            Ok(Some(head)) => then(first, head.declared, done),
            Ok(None) => done(Err(GroupError::NoQueue)),
            Err(_) => done(Err(GroupError::Unavailable)),
        };
        self.groups().head(&key, Box::new(read));
    }
}

/// Deletes partition 0, changes the route, and then deletes the further partitions. Those that an automatic queue has
/// taken over have a later declaration, and stay.
fn delete(groups: &Groups, first: &PartitionKey, declared: Declared, done: Then<bool>) {
    let action = Action::Delete {
        created: declared.created,
        partitions: groups.hub.automatic_partitions(),
        stamp: groups.hub.clock.stamp().0,
    };
    let (next, key) = (groups.clone(), first.clone());
    let deleted = move |reply: Result<_, _>| {
        if reply.is_err() {
            return done(false);
        }
        let (last, first) = (next.clone(), key.clone());
        let routed = move |is_done| match is_done {
            true => last.spread(&first, declared.deleted(), done),
            false => done(false),
        };
        next.settle(&key, Box::new(routed));
    };
    groups.execute(first, action, Box::new(deleted));
}

/// The key of a record has a group's filter and a client identifier, and the engine limits keys to 64 KiB.
fn fits(filter: &TopicFilter, declaration: &Declaration) -> bool {
    let is_ordered = matches!(filter.scope(), FilterScope::OrderedShare(_));
    filter.is_shared()
        && filter.as_str().len() <= FILTER_BYTES_MAX
        && (1..=QueueRoute::PARTITIONS_MAX).contains(&declaration.partitions)
        && !(is_ordered && declaration.order == Order::None)
}

fn completed(done: Then<Result<(), GroupError>>) -> Then<bool> {
    Box::new(move |is_done| {
        done(if is_done {
            Ok(())
        } else {
            Err(GroupError::Unavailable)
        })
    })
}

fn combined(
    filter: TopicFilter,
    partitions: Vec<PartitionState>,
    outlook: crate::server::Outlook,
) -> Option<GroupState> {
    let head = partitions.first()?.head;
    let mut declaration = head.declared.declaration;
    let (mut size, mut members) = (GroupSize::default(), BTreeMap::new());
    let (mut parts, mut history) = (Vec::new(), GroupHistory::default());
    for (number, partition) in (0..).zip(partitions) {
        size.add(&partition.size);
        parts.push(partition.partition(number, outlook.bytes_of_full(partition.holding())));
        let own = partition.head.history;
        (history.messages, history.bytes) = (
            history.messages + own.kept.messages,
            history.bytes + own.kept.bytes,
        );
        if own.since_ms > history.since_ms {
            (history.since_ms, history.cut_by) = (own.since_ms, own.cut_by);
        }
        let (messages, bytes) = partition.head.kept_limits;
        (declaration.messages, declaration.bytes) = (
            declaration.messages.max(messages),
            declaration.bytes.max(bytes),
        );
        for seat in partition.seats {
            let client = seat.row.key.client;
            let member = members.entry(client.clone()).or_insert(GroupMember {
                client,
                node: None,
                lent: 0,
                qos: None,
                is_demoted: false,
            });
            member.node = member
                .node
                .or_else(|| seat.row.connection.map(|it| it.node));
            member.lent += seat.loans;
            member.qos = member.qos.or_else(|| seat.row.offer.map(|it| it.qos));
            member.is_demoted |= partition.extension.0.demoted.contains(&member.client);
        }
    }
    Some(GroupState {
        filter,
        declaration,
        size,
        partitions: parts,
        history: head.keeps_history().then_some(history),
        members: members.into_values().collect(),
        subscribers: head.members.subscribed,
        created: head.declared.created,
        restored_from: head.restored_from,
    })
}
