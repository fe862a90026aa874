//! The queues of groups. A message is stored once, and lent to a member that has room.
//!
//! Each command ends by lending what it has made possible, so a message takes two commands: its insert, and the report
//! of its acknowledgement. All replicas must lend alike. The choice therefore depends only on the rows and the command,
//! and a released rule can be changed only by a new command: see [`GroupCommand::has_safeguards`].

#[cfg(any(test, feature = "testing"))]
pub(crate) mod audit;
mod blame;
mod cache;
mod command;
mod declare;
mod demotions;
mod entries;
mod history;
mod import;
mod insert;
mod lanes;
mod lend;
mod loans;
mod losses;
mod members;
mod numbered;
mod origins;
mod purge;
mod query;
mod queue;
mod rewind;
mod rows;
mod seats;
mod sweep;
mod tend;

#[cfg(test)]
mod tests;

use bifrust_kv::Rows;
use bifrust_model::{Qos, TenantNumber};
use smallvec::SmallVec;

pub(crate) use cache::Queues;
pub(crate) use command::{
    Action, Cause, GroupCommand, GroupEffect, GroupInsert, GroupReply, Import, ImportedMessage,
    Membership, Trim,
};
pub(crate) use history::{
    Amount, Checkpoint, HistoryHead, KeptPlace, LaneHistory, Position, RewindProgress,
};
pub(crate) use import::ImportRow;
pub(crate) use losses::{LossCount, Losses};
pub(crate) use origins::Origin;
pub(crate) use query::{
    GroupAnswer, GroupQuery, MemberSession, PartitionState, SeatState, StateExtension, answer,
    count,
};
pub(crate) use rows::{
    Declared, EntryNote, EntryValue, HeadRow, LaneExtension, LaneRow, LoanPage, LoanRow, MemberRow,
    MemberTotals, ReturnedRow, Returns, SET_ASIDE, SeatRow,
};
pub(crate) use sweep::{Sweep, SweepPass};

use super::{Change, Effect};
use crate::schema::EntryId;
use crate::{Loan, LoanPush, PartitionKey, SeatReply};
use queue::Queue;

/// Bytes of a message that count as one further unit of a command's work.
const WORK_BYTES: usize = 2 << 10;

/// Milliseconds between two [`GroupEffect::Active`] of a partition.
const ACTIVE_EVERY_MS: u64 = 1_000;

/// One command at work on its partition.
struct Work<'a, 'r> {
    key: &'a PartitionKey,
    queue: &'a mut Queue,
    rows: &'a mut Rows<'r>,
    effects: &'a mut Vec<Effect>,
    now_ms: u64,
    /// See [`GroupCommand::has_safeguards`].
    has_safeguards: bool,
    /// See [`GroupCommand::tracks_origins`].
    tracks_origins: bool,
    /// How many more entries the command may read or move. A later command does the rest.
    budget: usize,
    /// The message that the command has inserted, which need not be read to be lent.
    inserted: Option<(EntryId, EntryValue)>,
    /// The loans to push, by the number of their seat.
    pushes: SmallVec<(u64, Vec<Loan>), 1>,
    expired: u64,
    /// When the leader has to send [`Action::Tend`].
    due_ms: Option<u64>,
}

/// Applies a command, and sets `changed` to how the tenant's stored messages have changed.
pub(super) fn apply(
    queues: &mut Queues,
    rows: &mut Rows<'_>,
    command: GroupCommand,
    effects: &mut Vec<Effect>,
    changed: &mut Option<(TenantNumber, Change)>,
) -> GroupReply {
    let GroupCommand {
        key,
        now_ms,
        work_max,
        action,
        has_safeguards,
        tracks_origins,
    } = command;
    let Some(queue) = queues.find(rows, &key, action.creates_partition()) else {
        return without_partition(&key, action, effects);
    };
    let (before, had_messages) = (queue.head.stored(), queue.head.messages > 0);
    let mut work = Work {
        key: &key,
        queue,
        rows,
        effects,
        now_ms,
        has_safeguards,
        tracks_origins,
        budget: work_max as usize,
        inserted: None,
        pushes: SmallVec::new(),
        expired: 0,
        due_ms: None,
    };
    let reply = work.act(action);
    // Only an insert knows the room, and none may follow.
    if had_messages && work.queue.head.messages == 0 {
        work.end_draining();
    }
    work.count_history();
    let after = work.queue.head.stored();
    *changed = Some((key.tenant, Change::of_group(before, after)));
    if work.queue.noted_active_ms.abs_diff(now_ms) >= ACTIVE_EVERY_MS {
        work.queue.noted_active_ms = now_ms;
        work.note(GroupEffect::Active(key.clone()));
    }
    let is_gone = work.queue.is_gone;
    work.finish();
    queues.release(&key, is_gone);
    reply
}

/// The reply of a partition that does not exist, or is being deleted.
fn without_partition(key: &PartitionKey, action: Action, effects: &mut Vec<Effect>) -> GroupReply {
    match action {
        Action::Insert(insert) => {
            // The deleted queue may have had this publish, and QoS 2 must reach no second member.
            effects.push(match insert.message.qos {
                Qos::ExactlyOnce => {
                    GroupEffect::dropped(key, Cause::Deleted, &insert.message).into()
                }
                _ => GroupEffect::Bypassed(key.clone(), insert.message).into(),
            });
            effects.push(GroupEffect::Missing(key.clone()).into());
            GroupReply::Done
        }
        Action::Join { .. } | Action::Report { .. } | Action::Leave { .. } => {
            GroupReply::Seat(SeatReply::Gone)
        }
        _ => GroupReply::Missing,
    }
}

impl Work<'_, '_> {
    fn act(&mut self, action: Action) -> GroupReply {
        let reply = match action {
            Action::Declare { declaration, stamp } => self.declare_for_operator(declaration, stamp),
            Action::Delete {
                created,
                partitions,
                stamp,
            } => self.delete_or_replace(created, partitions, stamp),
            Action::Follow(declared) => self.follow(declared),
            Action::Tend { lost, ended } => self.tend(&lost, &ended),
            Action::Enroll {
                member,
                membership,
                partitions,
                stamp,
            } => self.enroll(&member, membership, partitions, stamp),
            Action::Restore {
                declaration,
                stamp,
                from,
                kept_until_ms,
            } => self.restore(declaration, stamp, from, kept_until_ms),
            action if self.queue.head.declared.is_deleted => {
                without_partition(self.key, action, self.effects)
            }
            Action::Insert(insert) => self.insert(insert),
            Action::Adopt(messages) => self.adopt(messages),
            Action::SetAside {
                hash,
                returns,
                message,
            } => {
                self.add_set_aside(hash, (returns, None), message);
                GroupReply::Done
            }
            Action::Import(import) => self.import(import),
            Action::Rewind { to_ms, stamp } => self.rewind(to_ms, stamp),
            Action::Trim(trim) => self.trim(trim),
            Action::PurgeBefore {
                before_ms,
                from_lane,
            } => self.purge_before(before_ms, from_lane),
            Action::Close { stamp } => self.close(stamp),
            Action::End { stamp } => self.end(stamp),
            Action::Join {
                seat,
                connection,
                is_persistent,
            } => GroupReply::Seat(self.join(seat, connection, is_persistent)),
            Action::Report { seat, report } => return GroupReply::Seat(self.report(&seat, report)),
            Action::Leave { seat, leave } => GroupReply::Seat(self.leave(&seat, leave)),
            Action::Purge(which) => self.purge(which),
            Action::Requeue { from, before } => self.requeue(from..before),
            Action::Forget(records) => self.forget(&records),
            Action::MembersMarked(count) => self.members_marked(count),
            Action::Missed => self.note_missed(),
            Action::LeftOut { until_ms } => self.note_left_out(until_ms),
            Action::Upgrade { stamp } => self.upgrade(stamp),
        };
        self.lend();
        reply
    }

    /// Counts the reading or writing of a message with this many bytes.
    fn spend(&mut self, bytes: usize) {
        self.budget = self.budget.saturating_sub(1 + bytes / WORK_BYTES);
    }

    /// Whether the command may go on. If not, the leader is asked for another one.
    fn has_budget(&mut self) -> bool {
        if self.budget == 0 {
            self.plan(0);
        }
        self.budget > 0
    }

    /// Asks the leader for [`Action::Tend`] at this time.
    fn plan(&mut self, at_ms: u64) {
        self.due_ms = Some(self.due_ms.map_or(at_ms, |due_ms| due_ms.min(at_ms)));
    }

    fn note(&mut self, effect: GroupEffect) {
        self.effects.push(effect.into());
    }

    fn note_drops(&mut self, cause: Cause, count: u64) {
        if count > 0 {
            let key = self.key.clone();
            self.note(GroupEffect::Dropped {
                key,
                cause,
                count,
                message: None,
            });
        }
    }

    fn finish(mut self) {
        let has_backlog = self.queue.waiting() > 0;
        for (seat, loans) in std::mem::take(&mut self.pushes) {
            let Some(seat) = self.queue.seats.get(&seat).map(|seat| &seat.row) else {
                continue;
            };
            if let Some(to) = seat.connection {
                let (partition, epoch) = (self.key.clone(), seat.turn.epoch);
                self.note(GroupEffect::Lent(LoanPush {
                    partition,
                    to,
                    epoch,
                    loans,
                    has_backlog,
                }));
            }
        }
        self.note_drops(Cause::Expired, self.expired);
        if let Some(at_ms) = self.due_ms {
            let key = self.key.clone();
            self.note(GroupEffect::TendDue { key, at_ms });
        }
        if self.queue.head.messages == 0 {
            self.queue.head.kept_limits = (0, 0);
        }
    }
}
