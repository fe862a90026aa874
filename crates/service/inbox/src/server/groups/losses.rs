//! Marks the persistent members of an automatic queue for what one of its partitions has lost.

use std::sync::Arc;

use bifrust_kv::{Ack, Then};
use bifrust_model::SessionKey;

use super::Groups;
use crate::gather::{Start, gather};
use crate::schema::Prefix;
use crate::server::{Hub, Outcome, Task};
use crate::store::group::{Action, GroupAnswer, GroupQuery, HeadRow, Losses};
use crate::store::{Command, MarkLoss};
use crate::{PartitionKey, SeatKey};

/// Milliseconds for which the messages that leave out a group are collected for one command.
const LEFT_OUT_MS: u64 = 250;

impl Hub {
    /// Has an automatic queue mark its persistent members, because a message has left the group out.
    pub(crate) fn left_out(&self, first: PartitionKey) {
        if self.marks_losses() {
            (self.timer).add(self.clock.now_ms() + LEFT_OUT_MS, Task::LeaveOut(first));
        }
    }
}

impl Groups {
    /// The task ends at once, because the schedule would drop that of a further message while this one runs.
    pub(crate) fn leave_out(&self, first: PartitionKey, done: Then<Outcome>) {
        done(Outcome::Done);
        let (hub, key) = (self.hub.clone(), first.clone());
        let replied = move |reply: Result<_, _>| {
            if reply.is_err() {
                hub.left_out(first);
            }
        };
        self.execute(&key, Action::Missed, Box::new(replied));
    }

    /// A failed step ends the task, and the schedule repeats all of it.
    pub(crate) fn mark_members(&self, key: PartitionKey, done: Then<Outcome>) {
        let (groups, asked) = (self.clone(), key.clone());
        let read = move |head: Result<Option<HeadRow>, _>| match head {
            Ok(Some(head)) if head.losses.are_unmarked() => {
                groups.mark_page(key, head.losses, None, done);
            }
            other => done(Outcome::of(other.is_ok())),
        };
        self.head(&asked, Box::new(read));
    }

    fn mark_page(
        self,
        key: PartitionKey,
        losses: Losses,
        after: Option<SeatKey>,
        done: Then<Outcome>,
    ) {
        let (groups, first) = (self.clone(), key.with_number(0));
        let answered = move |answer| {
            let Ok(GroupAnswer::Members(rows)) = answer else {
                return done(Outcome::Failed);
            };
            let Some(last) = rows.last().map(|(member, _)| member.clone()) else {
                let replied = move |reply: Result<_, _>| done(Outcome::of(reply.is_ok()));
                let action = Action::MembersMarked(losses.counted);
                return self.execute(&key, action, Box::new(replied));
            };
            let subscribed = rows.into_iter().filter(|(_, row)| row.left_at.is_none());
            let members = subscribed.map(|(member, _)| member).collect();
            let mark = self.marking(&key, losses);
            let marked = move |all: Vec<bool>| match all.contains(&false) {
                true => done(Outcome::Failed),
                false => self.mark_page(key, losses, Some(last), done),
            };
            gather(members, mark, Box::new(marked));
        };
        let query = GroupQuery::Members {
            key: first.clone(),
            after,
        };
        groups.query(&first, query, Box::new(answered));
    }

    /// Marks one member. A session that has ended counts as marked.
    fn marking(&self, key: &PartitionKey, losses: Losses) -> Start<SeatKey, bool> {
        let (client, tenant, now_ms) = (self.client.clone(), key.tenant, self.hub.clock.now_ms());
        let (counted, marked) = (losses.counted, losses.marked);
        Arc::new(move |member: SeatKey, done: Then<bool>| {
            let session = SessionKey {
                tenant,
                client: member.client,
            };
            let prefix = Prefix::new(&session);
            let command = Command::MarkLoss(MarkLoss {
                session,
                incarnation: member.incarnation,
                lost_ms: (counted.messages > marked.messages).then_some(now_ms),
                closes: counted.closings > marked.closings,
            });
            let replied = Box::new(move |result: Result<_, _>| done(result.is_ok()));
            client.execute(tenant, prefix.as_bytes(), command, Ack::Durable, replied);
        })
    }
}
