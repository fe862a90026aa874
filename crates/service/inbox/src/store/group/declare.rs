//! Declares and deletes a partition.

use super::{Cause, Declared, GroupEffect, GroupReply, Work};
use crate::{Declaration, GroupOptions, LoanPush};

impl Work<'_, '_> {
    pub(super) fn declare_for_operator(
        &mut self,
        mut declaration: Declaration,
        stamp: u64,
    ) -> GroupReply {
        let before = self.queue.head.declared;
        // An old log entry knows no options, and must not turn them off.
        if !self.has_safeguards && !before.is_deleted {
            declaration.options = GroupOptions {
                has_old_defaults: declaration.options.has_old_defaults,
                ..before.declaration.options
            };
        }
        self.declare(declaration, stamp)
    }

    pub(super) fn upgrade(&mut self, stamp: u64) -> GroupReply {
        let before = *self.queue.declaration();
        if !before.options.has_old_defaults {
            return GroupReply::Done;
        }
        self.declare(before.upgraded(), stamp)
    }

    pub(super) fn declare(&mut self, declaration: Declaration, stamp: u64) -> GroupReply {
        let before = self.queue.head.declared;
        if !before.is_deleted && !before.declaration.allows(&declaration) {
            return GroupReply::Refused;
        }
        let changed = stamp.max(before.changed + 1);
        let created = if before.is_deleted {
            changed
        } else {
            before.created
        };
        self.follow(Declared {
            declaration,
            created,
            changed,
            is_deleted: false,
            is_closed: false,
        })
    }

    pub(super) fn delete(&mut self, stamp: u64) -> GroupReply {
        let before = self.queue.head.declared;
        if before.is_deleted {
            return GroupReply::Missing;
        }
        self.follow(Declared {
            changed: stamp.max(before.changed + 1),
            is_deleted: true,
            is_closed: false,
            ..before
        })
    }

    pub(super) fn follow(&mut self, declared: Declared) -> GroupReply {
        let before = self.queue.head.declared;
        if declared.changed > before.changed {
            // The partition may have missed the deletion of an earlier group.
            let is_new =
                before.is_deleted || declared.is_deleted || declared.created != before.created;
            let (had_history, options) = (
                self.queue.head.keeps_history(),
                declared.declaration.options,
            );
            if had_history && (is_new || options.keep_seconds == 0) {
                self.stop_keeping();
            }
            if is_new || options.ack_timeout_seconds == 0 {
                self.end_demotions(u64::MAX);
            }
            if is_new && !before.is_deleted {
                if !declared.is_deleted {
                    self.wake_members();
                }
                self.clear();
            }
            let (head, new) = (&mut self.queue.head, declared.declaration);
            // When members leave, the others need time for the backlog.
            head.kept_limits = if new.is_automatic && head.messages > 0 {
                head.limits()
            } else {
                (0, 0)
            };
            head.declared = declared;
            if head.keeps_history() && (is_new || !had_history) {
                self.start_keeping(is_new);
            }
            if new.order != before.declaration.order {
                self.queue.reorder();
            }
            let is_only_resized = new.is_automatic
                && (before.created, before.is_deleted, before.is_closed)
                    == (declared.created, declared.is_deleted, declared.is_closed);
            if !is_only_resized {
                self.note(GroupEffect::Declared(self.key.clone()));
            }
        }
        GroupReply::Done
    }

    /// Has the connected members report, so that they notice the loss of their seats. The new queue may have the route of
    /// the old one, and then no change of a route tells them.
    fn wake_members(&mut self) {
        for seat in self.queue.seats.values() {
            if let Some(to) = seat.row.connection {
                let push = LoanPush {
                    partition: self.key.clone(),
                    to,
                    epoch: seat.row.turn.epoch,
                    loans: Vec::new(),
                    has_backlog: false,
                };
                self.effects.push(GroupEffect::Lent(push).into());
            }
        }
    }

    /// Deletes all messages and seats.
    fn clear(&mut self) {
        let mut count = 0;
        for number in Vec::from_iter(self.queue.loans.numbers_from(0)) {
            count += u64::from(self.finish_loan(number));
        }
        for lane in Vec::from_iter(self.queue.lanes.keys().copied()) {
            count += self.purge_lane(lane);
        }
        for seat in Vec::from_iter(self.queue.seats.keys().copied()) {
            self.vacate(seat, true);
        }
        let head = &mut self.queue.head;
        (
            head.messages,
            head.bytes,
            head.restored_from,
            head.kept_until_ms,
        ) = (0, 0, 0, 0);
        let cause = if head.declared.is_closed {
            Cause::Abandoned
        } else {
            Cause::Deleted
        };
        self.note_drops(cause, count);
        self.plan(0);
    }
}
