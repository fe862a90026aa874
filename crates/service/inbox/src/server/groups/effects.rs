//! Acts on the effects of commands to groups: pushes loans, plans tasks, and reports drops.

use std::collections::BTreeMap;
use std::sync::Arc;

use bifrust_model::{Event, EventKind, NodeRef, Qos, TenantNumber, Topic};
use bifrust_planted::{planted, ranges::Fault};

use crate::server::losses::dropped_kind;
use crate::server::{Hub, Task};
use crate::store::group::{Cause, GroupEffect};
use crate::store::{Overflow, encode_loans};
use crate::{GroupNews, LoanPush, Loss, Lost, PartitionKey};

/// A frame of loans ends when its messages have this many bytes, so that a link can carry it.
const FRAME_BYTES: usize = 1 << 20;

/// Milliseconds before a pass through the records of publishers. Passes are rare, because each record costs a query.
const FORGET_DELAY_MS: u64 = 300_000;

const MAY_BE_RECEIVED: &str =
    "a member may have received the message, so no other member may get it";

/// The loans of a batch of commands.
#[derive(Default)]
pub(crate) struct Lending {
    here: Vec<LoanPush>,
    elsewhere: BTreeMap<(NodeRef, TenantNumber), Vec<LoanPush>>,
}

impl Hub {
    pub(crate) fn handle_group_effect(
        self: &Arc<Self>,
        effect: GroupEffect,
        lending: &mut Lending,
    ) {
        match effect {
            GroupEffect::Lent(push) => {
                let list = if self.is_elsewhere(&push.to) {
                    lending
                        .elsewhere
                        .entry((push.to.node, push.partition.tenant))
                        .or_default()
                } else {
                    &mut lending.here
                };
                add(list, push);
            }
            GroupEffect::Dropped {
                key,
                cause,
                count,
                message,
            } => self.dropped_by_group(&key, cause, count, message),
            GroupEffect::SetAside => self.reporting.metrics.set_aside.add(1),
            GroupEffect::Declared(key) => self.watch_partition(key.detached()),
            GroupEffect::Bypassed(key, message) => self.queue_ended(key, message),
            GroupEffect::Active(key) => self.note_active(&key),
            GroupEffect::Deserted(key) => self.timer.add_now(Task::ReviewGroup(key)),
            GroupEffect::Missing(key) => self.timer.add_now(Task::SettleGroup(key.with_number(0))),
            GroupEffect::TendDue { key, at_ms } => self
                .timer
                .add_urgent(at_ms, Task::TendGroup(key.detached())),
            GroupEffect::MarksDue { key, at_ms } => self
                .timer
                .add_urgent(at_ms, Task::MarkMembers(key.detached())),
            GroupEffect::TrimDue(key) => self.timer.add_now(Task::TrimGroup(key)),
            GroupEffect::ForgetDue(key) => self.timer.add(
                self.clock.now_ms() + FORGET_DELAY_MS,
                Task::ForgetInGroup(key.detached()),
            ),
        }
    }

    pub(crate) fn push_loans(&self, Lending { here, elsewhere }: Lending) {
        self.lend_here(here);
        let Some(others) = self.others.get() else {
            return;
        };
        for ((node, tenant), pushes) in elsewhere {
            frames(pushes)
                .iter()
                .for_each(|frame| others.push(node, tenant, encode_loans(frame), 0));
        }
    }

    pub(crate) fn lend_here(&self, pushes: Vec<LoanPush>) {
        if let Some(owner) = self.owner.get().filter(|_| !pushes.is_empty()) {
            owner.lend(pushes);
        }
    }

    pub(crate) fn tell_members(&self, news: GroupNews) {
        if let Some(owner) = self.owner.get().filter(|_| !planted(Fault::GroupNewsLost)) {
            owner.tell_members(news);
        }
    }

    pub(crate) fn dropped_by_group(
        &self,
        key: &PartitionKey,
        cause: Cause,
        count: u64,
        message: Option<(Topic, Qos)>,
    ) {
        let metrics = &self.reporting.metrics;
        let (topic, qos) =
            message.map_or((None, Qos::AtLeastOnce), |(topic, qos)| (Some(topic), qos));
        match cause {
            Cause::Full => metrics.overflowed(qos, Overflow::Newest),
            Cause::Refused => metrics.refused_by_member.add(count),
            Cause::Displaced | Cause::Oldest => metrics.overflowed(qos, Overflow::Oldest),
            Cause::Expired | Cause::Damaged => metrics.expired.add(count),
            Cause::Unfinished | Cause::Abandoned => metrics.unfinished.add(count),
            Cause::TransientEnded => metrics.transient_ended.add(count),
            Cause::Purged | Cause::Deleted => metrics.group_purged.add(count),
        }
        if matches!(cause, Cause::Full | Cause::Displaced | Cause::Oldest) {
            self.note_full_partition(key.tenant, &key.filter);
        }
        let (full, lost) = (Some(EventKind::Overflowed), Some(dropped_kind(qos)));
        let (reason, kind, why) = match cause {
            Cause::Full => (
                "persistent_full",
                full,
                "the group's queue is full and refused the newest message",
            ),
            Cause::Displaced => (
                "persistent_oldest",
                full,
                "the group's queue is full and removed a withheld or set-aside message",
            ),
            Cause::Oldest => (
                "persistent_oldest",
                full,
                "the group's queue is full and removed its oldest waiting message",
            ),
            Cause::Refused => (
                "refused",
                lost,
                "a member answered with a reason code of 0x80 or above",
            ),
            Cause::Expired => ("expired", None, "the message expired in the group's queue"),
            Cause::Damaged => ("expired", None, "the message was lost with damaged data"),
            Cause::Unfinished => ("member_ended", lost, MAY_BE_RECEIVED),
            Cause::TransientEnded => ("unfinished", lost, MAY_BE_RECEIVED),
            Cause::Abandoned if topic.is_none() => (
                "member_ended",
                lost,
                "the group's queue has ended with the sessions of its members",
            ),
            Cause::Abandoned => ("member_ended", lost, "no other member is left"),
            Cause::Purged => ("group_purged", lost, "an operator purged the group's queue"),
            Cause::Deleted => ("group_purged", lost, "an operator deleted the group"),
        };
        let (Some(tenant), group) = (self.tenants.tenant(key.tenant), &key.filter) else {
            return;
        };
        self.observe(Loss {
            tenant: &tenant.name,
            client: None,
            group: Some(group),
            kind,
            topic: topic.as_ref().map(Topic::as_str),
            why: format_args!("{group}: {why}"),
            lost: Lost::Messages { reason, count },
        });
        if let Some(kind) = kind {
            self.reporting.events.emit(kind, || {
                let mut event = Event::new(kind, self.clock.event_stamp()).tenant(&tenant.name);
                event.topic = topic;
                event.detail(match count {
                    1 => format!("{group}: {why}"),
                    _ => format!("{group}: {why}; {count} messages are dropped"),
                })
            });
        }
    }
}

/// Adds a push to an earlier one for the same seat. The search ends early, because a large group has few repetitions.
fn add(list: &mut Vec<LoanPush>, mut push: LoanPush) {
    const SEARCHED: usize = 16;
    let is_same = |other: &&mut LoanPush| {
        other.to == push.to && other.epoch == push.epoch && other.partition == push.partition
    };
    match list.iter_mut().rev().take(SEARCHED).find(is_same) {
        Some(earlier) => {
            earlier.loans.append(&mut push.loans);
            earlier.has_backlog = push.has_backlog;
        }
        None => list.push(push),
    }
}

/// Divides pushes among frames. A frame exceeds [`FRAME_BYTES`] only if it has a single message.
fn frames(pushes: Vec<LoanPush>) -> Vec<Vec<LoanPush>> {
    let (mut frames, mut frame, mut bytes) = (Vec::new(), Vec::new(), 0);
    for mut push in pushes {
        for loan in std::mem::take(&mut push.loans) {
            let weight = loan.message.weight();
            if bytes > 0 && bytes + weight > FRAME_BYTES {
                let loans = std::mem::take(&mut push.loans);
                // A push without loans tells the connection that it has lost its seat.
                if !loans.is_empty() {
                    frame.push(LoanPush {
                        loans,
                        ..push.clone()
                    });
                }
                frames.push(std::mem::take(&mut frame));
                bytes = 0;
            }
            bytes += weight;
            push.loans.push(loan);
        }
        frame.push(push);
    }
    frames.push(frame);
    frames
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, Hlc, Incarnation, Message, NodeId, TopicFilter};
    use bifrust_session_dict::ConnectionRef;

    use super::*;
    use crate::Loan;

    fn large_push(slot: u32) -> LoanPush {
        let message = Arc::new(Message {
            topic: Topic::new("t".into()).unwrap(),
            payload: vec![0_u8; FRAME_BYTES].into(),
            qos: Qos::AtLeastOnce,
            retain: false,
            stamp: Hlc::from_millis(1_000),
            expiry_seconds: None,
            properties: bytes::Bytes::new(),
            publisher: ClientId::new("p").unwrap(),
        });
        let filter = TopicFilter::new("$share/g/#".into()).unwrap();
        LoanPush {
            partition: PartitionKey::first(TenantNumber(7), filter),
            to: ConnectionRef {
                node: NodeRef {
                    id: NodeId(1),
                    incarnation: Incarnation(1),
                },
                shard: 0,
                slot,
                generation: 0,
            },
            epoch: 1,
            loans: vec![Loan {
                number: slot.into(),
                previous: 0,
                packet_id: 16,
                qos: Qos::AtLeastOnce,
                is_suspect: false,
                message,
            }],
            has_backlog: false,
        }
    }

    #[test]
    fn a_frame_that_ends_between_two_seats_has_no_push_without_loans() {
        let frames = frames(vec![large_push(1), large_push(2)]);
        let sizes = frames
            .iter()
            .flatten()
            .map(|it| (it.to.slot, it.loans.len()));
        assert_eq!(
            (frames.len(), Vec::from_iter(sizes)),
            (2, vec![(1, 1), (2, 1)])
        );
    }
}
