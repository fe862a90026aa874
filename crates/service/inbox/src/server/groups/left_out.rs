//! Stores that a message has left out automatic queues because of `MaxGroupFanout`, before the message is acknowledged.
//!
//! One command stands for all losses of its queue until [`COVERED_MS`] after it was sent, because the queue's leader goes on
//! [marking the members](super::losses) for that long. So most messages need no command, and a crash of this node hides no loss.

use std::collections::BTreeSet;
use std::sync::Arc;

use ahash::RandomState;
use bifrust_dist::{Matched, MemberId, Pick, PublishError};
use bifrust_kv::{Ack, Related, Then};
use bifrust_model::{TenantNumber, TopicFilter};
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::Groups;
use crate::PartitionKey;
use crate::gather::{Start, gather};
use crate::schema::GroupPrefix;
use crate::store::Reply;
use crate::store::group::{Action, GroupReply};

/// Milliseconds of losses for which one command stands.
const COVERED_MS: u64 = 2_000;

/// The leader marks the members for this many milliseconds longer, in case its clock is ahead.
const CLOCKS_DIFFER_MS: u64 = 1_000;

/// A group's filter, and the incarnation of one of its members. A queue outlasts the sessions of its members, so a later queue
/// of the same group has another key.
type QueueKey = (TopicFilter, u64);

/// The tenants whose messages leave out queues.
#[derive(Default)]
pub(crate) struct LeftOut(Mutex<Lines>);

#[derive(Default)]
struct Lines {
    of_tenants: HashMap<TenantNumber, Line, RandomState>,
    pruned_ms: u64,
}

/// A tenant has one round of commands at a time, which serves all messages that have waited for it.
#[derive(Default)]
struct Line {
    /// The time of this node's boot clock until which each queue's losses are stored.
    covered: HashMap<QueueKey, u64, RandomState>,
    /// The limits on a tenant's unanswered publishes bound this list.
    waiting: Vec<Waiting>,
    has_round: bool,
}

struct Waiting {
    matched: Arc<Matched>,
    picks: Vec<Pick>,
    done: Then<Result<(), PublishError>>,
}

impl Lines {
    fn prune(&mut self, now_ms: u64) {
        if now_ms >= self.pruned_ms + COVERED_MS {
            self.pruned_ms = now_ms;
            self.of_tenants.retain(|_, line| {
                line.covered.retain(|_, until_ms| now_ms < *until_ms);
                line.has_round || !line.covered.is_empty()
            });
        }
    }
}

impl Line {
    /// The queues without a pick whose loss at this time is not stored. `picks` are in the order of their groups.
    fn uncovered(
        &self,
        matched: &Matched,
        picks: &[Pick],
        now_ms: u64,
    ) -> impl Iterator<Item = QueueKey> {
        let mut picked = picks.iter().map(|it| it.group as usize).peekable();
        let groups = matched.groups.iter().enumerate();
        groups
            .filter(move |(at, group)| picked.next_if_eq(at).is_none() && group.queue.is_some())
            .filter_map(|(_, group)| {
                let incarnation = group.members.iter().find_map(|member| match member.id {
                    MemberId::Inbox { incarnation, .. } => Some(incarnation),
                    MemberId::Live(_) | MemberId::Queue(_) => None,
                })?;
                Some((group.filter.clone(), incarnation))
            })
            .filter(move |key| self.covered.get(key).is_none_or(|until| *until <= now_ms))
    }
}

impl Groups {
    /// Calls `done` when the loss is durable in each queue of `matched` that has no pick.
    pub(crate) fn leave_out(
        self,
        tenant: TenantNumber,
        matched: &Arc<Matched>,
        picks: &[Pick],
        done: Then<Result<(), PublishError>>,
    ) {
        let now_ms = self.hub.clock.boot_ms();
        let mut lines = self.hub.left_out.0.lock();
        lines.prune(now_ms);
        let line = lines.of_tenants.entry(tenant).or_default();
        if line.uncovered(matched, picks, now_ms).next().is_none() {
            drop(lines);
            return done(Ok(()));
        }
        line.waiting.push(Waiting {
            matched: matched.clone(),
            picks: picks.to_vec(),
            done,
        });
        let has_round = std::mem::replace(&mut line.has_round, true);
        drop(lines);
        if !has_round {
            self.next_round(tenant);
        }
    }

    fn next_round(self, tenant: TenantNumber) {
        let now_ms = self.hub.clock.boot_ms();
        let mut lines = self.hub.left_out.0.lock();
        let line = lines.of_tenants.entry(tenant).or_default();
        let waiting = std::mem::take(&mut line.waiting);
        line.has_round = !waiting.is_empty();
        let is_alike = |one: &Waiting, next: &Waiting| {
            Arc::ptr_eq(&one.matched, &next.matched) && one.picks.len() == next.picks.len()
        };
        let mut queues = BTreeSet::new();
        for alike in waiting.chunk_by(is_alike) {
            queues.extend(line.uncovered(&alike[0].matched, &alike[0].picks, now_ms));
        }
        drop(lines);
        if waiting.is_empty() {
            return;
        }
        let groups = self.clone();
        let store: Start<QueueKey, bool> =
            Arc::new(move |queue, done| groups.store_loss(tenant, queue, done));
        let stored = move |all: Vec<bool>| {
            // The other receivers may have the message, so it cannot be refused.
            let result = match all.contains(&false) {
                true => Err(PublishError::Unknown),
                false => Ok(()),
            };
            waiting.into_iter().for_each(|it| (it.done)(result));
            self.next_round(tenant);
        };
        gather(queues.into_iter().collect(), store, Box::new(stored));
    }

    fn store_loss(&self, tenant: TenantNumber, queue: QueueKey, done: Then<bool>) {
        let (hub, first) = (
            self.hub.clone(),
            PartitionKey::first(tenant, queue.0.clone()),
        );
        let covered_ms = (hub.clock.is_settled()).then(|| hub.clock.boot_ms() + COVERED_MS);
        let until_ms = hub.clock.now_ms() + COVERED_MS + CLOCKS_DIFFER_MS;
        let key = GroupPrefix::bytes_of(&first);
        let command = hub.group_command(first, Action::LeftOut { until_ms });
        let replied = Box::new(move |reply: Result<Reply, _>| {
            if let (Ok(Reply::Group(GroupReply::Done)), Some(covered_ms)) = (&reply, covered_ms) {
                let mut lines = hub.left_out.0.lock();
                let line = lines.of_tenants.entry(tenant).or_default();
                line.covered.insert(queue, covered_ms);
            }
            done(reply.is_ok());
        });
        let alone = Related::default();
        (self.client).execute_patiently(alone, tenant, &key, command, Ack::Durable, replied);
    }
}
