//! Marks the persistent members of an automatic queue for what one of its partitions has lost.

use std::sync::Arc;

use bifrust_kv::{Ack, Then};
use bifrust_model::SessionKey;

use super::Groups;
use crate::gather::{Start, gather};
use crate::schema::Prefix;
use crate::server::Outcome;
use crate::store::group::{Action, GroupAnswer, GroupQuery, HeadRow, LossCount, Losses};
use crate::store::{Command, MarkLoss};
use crate::{PartitionKey, SeatKey};

impl Groups {
    /// A failed step ends the task, and the schedule repeats all of it.
    pub(crate) fn mark_members(&self, key: PartitionKey, done: Then<Outcome>) {
        let (groups, asked) = (self.clone(), key.clone());
        let read = move |head: Result<Option<HeadRow>, _>| match head {
            Ok(Some(head)) if head.losses.are_unmarked() => {
                let mut finished = head.losses.counted;
                // Messages are still left out without a command, so a later round has to mark the members again.
                if head.losses.expects_more(groups.hub.clock.now_ms()) {
                    finished.messages = finished.messages.saturating_sub(1);
                }
                groups.mark_page(key, (head.losses, finished), None, done);
            }
            other => done(Outcome::of(other.is_ok())),
        };
        self.head(&asked, Box::new(read));
    }

    fn mark_page(
        self,
        key: PartitionKey,
        (losses, finished): (Losses, LossCount),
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
                let action = Action::MembersMarked(finished);
                return self.execute(&key, action, Box::new(replied));
            };
            let subscribed = rows.into_iter().filter(|(_, row)| row.left_at.is_none());
            let members = subscribed.map(|(member, _)| member).collect();
            let mark = self.marking(&key, losses);
            let marked = move |all: Vec<bool>| match all.contains(&false) {
                true => done(Outcome::Failed),
                false => self.mark_page(key, (losses, finished), Some(last), done),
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
