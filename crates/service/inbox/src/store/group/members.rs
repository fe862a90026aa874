//! The persistent members of a group, which give an automatic queue its limits and its lifetime.

use bifrust_dist::Order;
use bifrust_model::FilterScope;

use super::{Declared, GroupEffect, GroupReply, MemberRow, MemberTotals, Membership, Work};
use crate::schema::GROUP;
use crate::store::head::readable;
use crate::store::limits::RESERVE_MIN;
use crate::store::wire::Row;
use crate::{Declaration, GroupOptions, SeatKey};

impl MemberTotals {
    /// Adds a row with the `sign` 1, and subtracts it with -1.
    fn count(&mut self, row: &MemberRow, sign: i32) {
        self.rows = self.rows.saturating_add_signed(sign);
        if row.left_at.is_none() {
            let add = |sum: u64, part: u64| {
                sum.saturating_add_signed(i64::from(sign).saturating_mul(part.cast_signed()))
            };
            self.subscribed = self.subscribed.saturating_add_signed(sign);
            self.refusing = self
                .refusing
                .saturating_add_signed(sign * i32::from(row.refuses_publishers));
            (self.messages, self.bytes) =
                (add(self.messages, row.messages), add(self.bytes, row.bytes));
        }
    }

    /// The options of a queue that holds what the members' own queues would hold, including their reserves.
    fn declaration(&self, order: Order, partitions: u8) -> Declaration {
        let refuses_publishers = self.refusing > 0;
        let reserve = match self.subscribed > 1 && order == Order::None && !refuses_publishers {
            true => (
                self.messages
                    .max(u64::from(self.subscribed) * u64::from(RESERVE_MIN)),
                self.bytes,
            ),
            false => (0, 0),
        };
        Declaration {
            messages: self.messages.saturating_add(reserve.0),
            bytes: self.bytes.saturating_add(reserve.1),
            refuses_publishers,
            order,
            partitions,
            max_inflight: None,
            max_returns: None,
            is_automatic: true,
            options: GroupOptions::NONE,
        }
    }
}

impl Work<'_, '_> {
    pub(super) fn enroll(
        &mut self,
        member: &SeatKey,
        membership: Membership,
        partitions: u8,
        stamp: u64,
    ) -> GroupReply {
        let key = self.queue.prefix.member(member);
        let before = self
            .rows
            .get(GROUP, &key)
            .map(|row| readable(MemberRow::from_row(row)));
        let after = match membership {
            Membership::Subscribed(row) => Some(row),
            // A declared queue does not wait for former members.
            Membership::Unsubscribed if !self.queue.declaration().is_automatic => None,
            Membership::Unsubscribed => before.map(|row| MemberRow {
                left_at: row.left_at.or(Some(stamp)),
                ..row
            }),
            Membership::Ended => None,
            // The session may have subscribed again since.
            Membership::Finished(left_at) => before.filter(|row| row.left_at != Some(left_at)),
        };
        if before != after {
            let totals = &mut self.queue.head.members;
            before.inspect(|row| totals.count(row, -1));
            after.inspect(|row| totals.count(row, 1));
            match after {
                Some(row) => self.rows.put(GROUP, key, row.to_row()),
                None => self.rows.delete(GROUP, key),
            }
        }
        let declared = self.queue.head.declared;
        let is_subscribed = matches!(membership, Membership::Subscribed(_));
        if declared.is_deleted && is_subscribed {
            self.declare(self.automatic_declaration(partitions), stamp);
        } else if !declared.is_deleted && declared.declaration.is_automatic {
            self.resize(stamp);
        }
        let now = self.queue.head.declared;
        if now.is_deleted {
            return GroupReply::Missing;
        }
        let is_opened = declared.is_deleted || declared.is_closed != now.is_closed;
        GroupReply::Enrolled {
            declaration: now.declaration,
            is_changed: is_opened || now != declared && now.declaration.partitions > 1,
        }
    }

    /// The options of a new automatic queue.
    fn automatic_declaration(&self, partitions: u8) -> Declaration {
        let order = match self.key.filter.scope() {
            FilterScope::OrderedShare(_) => Order::Publisher,
            _ => Order::None,
        };
        self.queue.head.members.declaration(order, partitions)
    }

    /// One command deletes the old queue and creates the new one. Otherwise the group would have no route to a queue for
    /// a moment, and its messages would go into the sessions of members.
    pub(super) fn delete_or_replace(
        &mut self,
        created: u64,
        partitions: u8,
        stamp: u64,
    ) -> GroupReply {
        let before = self.queue.head.declared;
        // A repeated command must not empty the new queue.
        if before.is_deleted || before.created != created {
            return GroupReply::Missing;
        }
        if self.queue.head.members.subscribed == 0 {
            return self.delete(stamp);
        }
        let changed = stamp.max(before.changed + 1);
        self.follow(Declared {
            declaration: self.automatic_declaration(partitions),
            created: changed,
            changed,
            is_deleted: false,
            is_closed: false,
        })
    }

    /// Makes an automatic queue follow its members. Without any, it keeps its limits for members with clean sessions.
    fn resize(&mut self, stamp: u64) {
        let (declared, totals) = (self.queue.head.declared, self.queue.head.members);
        let Declaration {
            order, partitions, ..
        } = declared.declaration;
        let declaration = match totals.subscribed {
            0 => Declaration {
                refuses_publishers: false,
                ..declared.declaration
            },
            _ => totals.declaration(order, partitions),
        };
        if declaration != declared.declaration || declared.is_closed && totals.subscribed > 0 {
            self.declare(declaration, stamp);
        }
        if totals.subscribed > 0 {
            self.queue.head.kept_until_ms = 0;
        } else if totals.rows == 0 {
            self.note(GroupEffect::Deserted(self.key.clone()));
        }
    }

    pub(super) fn close(&mut self, stamp: u64) -> GroupReply {
        let head = self.queue.head;
        if !head.declared.declaration.is_automatic
            || head.members.rows > 0
            || head.kept_until_ms > self.now_ms
        {
            return GroupReply::Refused;
        }
        if head.declared.is_closed {
            return GroupReply::Done;
        }
        self.follow(Declared {
            changed: stamp.max(head.declared.changed + 1),
            is_closed: true,
            ..head.declared
        })
    }

    pub(super) fn end(&mut self, stamp: u64) -> GroupReply {
        match self.queue.head.declared.is_closed {
            true => self.delete(stamp),
            false => GroupReply::Refused,
        }
    }

    pub(super) fn restore(
        &mut self,
        declaration: Declaration,
        stamp: u64,
        from: u64,
        kept_until_ms: u64,
    ) -> GroupReply {
        let declared = self.queue.head.declared;
        if declared.is_deleted {
            self.declare(declaration, stamp);
        } else if declared.is_closed {
            self.declare(declared.declaration, stamp);
        }
        let head = &mut self.queue.head;
        head.restored_from = from;
        if head.members.subscribed == 0 {
            head.kept_until_ms = kept_until_ms;
        }
        GroupReply::Done
    }
}
