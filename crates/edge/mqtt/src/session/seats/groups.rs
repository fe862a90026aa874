//! Which of a connection's groups have a queue, and the seats that follow from that.

use bifrust_dist::Order;
use bifrust_inbox::{Backlog, FoundQueue, PartitionKey};
use bifrust_model::{Qos, SubscriptionOptions, TenantNumber, TopicFilter};

use super::clock::Clock;
use super::{Seat, SeatId, Seats};

/// The window of a member that has no Receive Maximum in a declared group without `max_inflight`. Such a member would take
/// the whole backlog, and leave nothing to members that join later.
pub(crate) const MEMBER_WINDOW: u16 = 128;

/// A shared subscription of the session, or one that has ended and still has loans.
#[derive(Debug, Default)]
pub(super) struct Group {
    /// `None` after the subscription has ended.
    pub(super) options: Option<SubscriptionOptions>,
    /// Whether the persistent session has recorded that it may have seats in the group.
    pub(super) is_marked: bool,
    pub(super) is_looked_up: bool,
    /// Number of partitions; 0 if the group has no queue.
    pub(super) partitions: u8,
    /// Maximum number of the group's messages in flight to the client.
    pub(super) window: u16,
    pub(super) in_flight: u32,
    /// Whether the last loan that was sent is a suspect.
    pub(super) has_sent_suspect: bool,
    /// See [`bifrust_inbox::GroupOptions::ack_timeout_seconds`].
    pub(super) ack_timeout_seconds: u32,
    pub(super) clock: Clock,
    pub(super) is_automatic: bool,
    /// Whether the session's own queue may have earlier messages of the group, which the client has to get first.
    pub(super) follows_own_queue: bool,
    /// Set from the end of the subscription until the queue has said whether the session may take what is left.
    pub(super) awaits_backlog: bool,
    pub(super) backlog: Option<Backlog>,
    /// Set while UNSUBACK waits for the seats to take back their offers. They make none for the backlog until then.
    pub(super) withdraws: bool,
}

impl Group {
    /// The options with which the session gets messages, if it gets any.
    pub(super) fn delivery(&self) -> Option<SubscriptionOptions> {
        self.options.or_else(|| self.backlog.map(|it| it.options))
    }

    /// Whether the group is declared, and the subscription has QoS 0.
    pub(super) fn lacks_qos(&self) -> bool {
        !self.is_automatic
            && self.partitions > 0
            && self.options.is_some_and(|it| it.qos == Qos::AtMostOnce)
    }
}

impl Seats {
    fn add_group(&mut self, filter: &TopicFilter) -> &mut Group {
        self.groups.entry(filter.clone()).or_insert_with(|| {
            self.filter_bytes += filter.as_str().len();
            Group::default()
        })
    }

    /// Adds a subscription or replaces its options.
    pub(crate) fn subscribe(&mut self, filter: &TopicFilter, options: SubscriptionOptions) {
        let group = self.add_group(filter);
        (group.backlog, group.awaits_backlog) = (None, false);
        if group.options.replace(options).is_none() {
            self.unknown.insert(filter.clone());
        }
    }

    /// Ends a subscription. Its seats stay until the client has acknowledged what they have sent.
    pub(crate) fn unsubscribe(&mut self, filter: &TopicFilter) {
        if let Some(group) = self.groups.get_mut(filter) {
            group.awaits_backlog |= group.options.take().is_some() && group.is_marked;
            // The group may have no seat whose end would remove it.
            self.unknown.insert(filter.clone());
        }
    }

    /// Has the seats of a group offer nothing until [`Self::end_withdrawal`].
    pub(crate) fn withdraw(&mut self, filter: &TopicFilter) {
        if let Some(group) = self.groups.get_mut(filter) {
            group.withdraws = true;
        }
    }

    /// Whether a partition may still have an offer that was to be withdrawn, also one of an earlier connection.
    pub(crate) fn is_withdrawing(&self, filter: &TopicFilter) -> bool {
        let may_offer = |seat: &Seat| {
            seat.key.filter == *filter
                && (seat.offer.is_some() || seat.reporting.is_some() || seat.is_in_doubt)
        };
        self.groups.get(filter).is_some_and(|group| group.withdraws)
            && (self.resuming.contains(filter) || self.seats.values().any(may_offer))
    }

    pub(crate) fn end_withdrawal(&mut self, filter: &TopicFilter) {
        if let Some(group) = self.groups.get_mut(filter) {
            group.withdraws = false;
        }
    }

    /// Adds a group in which an earlier connection of the session may have left loans.
    pub(crate) fn resume(&mut self, filter: TopicFilter) {
        let group = self.add_group(&filter);
        (group.is_marked, group.awaits_backlog) = (true, group.options.is_none());
        self.unknown.insert(filter.clone());
        self.resuming.insert(filter);
    }

    /// Stops taking the backlog of a group that the session has left, because a later message has arrived.
    pub(crate) fn end_backlog(&mut self, seat: SeatId) {
        if let Some(group) = self
            .seats
            .get(&seat)
            .and_then(|seat| self.groups.get_mut(&seat.key.filter))
        {
            group.backlog = None;
        }
    }

    /// Takes note of a group's message in the session's own queue. Such a message can arrive after a seat has joined,
    /// from a node that had not learned of the group's queue, and is older than its publisher's messages in that queue.
    pub(crate) fn note_own_entry(&mut self, seq: u64) {
        for seat in self.seats.values_mut() {
            seat.own_end = seat.own_end.max(seq + 1);
        }
    }

    /// The groups that the session is in, or has left lately.
    pub(crate) fn filters(&self) -> impl Iterator<Item = &TopicFilter> {
        self.groups.keys()
    }

    /// See [`Group::lacks_qos`].
    pub(crate) fn lacks_qos(&self, filter: &TopicFilter) -> bool {
        self.groups.get(filter).is_some_and(Group::lacks_qos)
    }

    /// The most messages in flight that one of the declared groups allows; 0 without such a group.
    pub(crate) fn widest_declared(&self) -> u16 {
        let declared = (self.groups.values()).filter(|it| it.partitions > 0 && !it.is_automatic);
        declared.map(|it| it.window).max().unwrap_or(0)
    }

    /// Whether loans of earlier connections may still be unknown.
    pub(crate) fn is_resuming(&self) -> bool {
        !self.resuming.is_empty()
    }

    /// Has a group's declaration read again, if the session is in that group.
    pub(crate) fn look_again(&mut self, filter: &TopicFilter) {
        self.unknown.extend(
            self.groups
                .get_key_value(filter)
                .map(|(own, _)| own.clone()),
        );
    }

    /// Has the declarations of all groups read again.
    pub(crate) fn look_at_all(&mut self) {
        self.unknown.extend(self.groups.keys().cloned());
    }

    /// Takes a group's declaration. `window` is the most messages that the client may have in flight.
    pub(crate) fn take_declaration(
        &mut self,
        (tenant, filter): (TenantNumber, &TopicFilter),
        found: Option<FoundQueue>,
        window: u16,
    ) {
        let Some(group) = self.groups.get_mut(filter) else {
            return;
        };
        group.is_looked_up = false;
        let (backlog, found) = (
            found.and_then(|it| it.backlog),
            found.map(|it| it.declaration),
        );
        // An answer from before the end of the subscription is followed by another one.
        if !self.unknown.contains(filter) && std::mem::take(&mut group.awaits_backlog)
            || backlog.is_none()
        {
            group.backlog = backlog;
        }
        group.is_automatic = found.is_some_and(|it| it.is_automatic);
        group.follows_own_queue =
            found.is_some_and(|it| it.is_automatic && it.order != Order::None);
        group.is_marked |= found.is_some();
        group.ack_timeout_seconds = found.map_or(0, |it| it.options.ack_timeout_seconds);
        group.partitions = found.map_or(0, |it| it.partitions);
        // Consumers of a group that is not declared may acknowledge in large batches.
        let default = if window == u16::MAX && !group.is_automatic {
            MEMBER_WINDOW
        } else {
            window
        };
        group.window = found
            .and_then(|it| it.max_inflight)
            .unwrap_or(default)
            .clamp(1, window);
        let (partitions, needs_seats) = (
            group.partitions,
            group.delivery().is_some() || self.resuming.contains(filter),
        );
        // A deletion takes the seats, also if the group was declared again since. Their next report tells.
        let mut missing = Vec::from_iter((0..partitions).filter(|_| needs_seats));
        for seat in self
            .seats
            .values_mut()
            .filter(|seat| seat.key.filter == *filter)
        {
            seat.misses_loans = true;
            missing.retain(|number| *number != seat.key.number);
        }
        for number in missing {
            let key = PartitionKey {
                tenant,
                filter: filter.clone(),
                number,
            };
            self.seats.insert(self.next_seat, Seat::new(key));
            self.next_seat = self.next_seat.next();
        }
        self.end_resuming(filter);
        if !self.is_needed(filter) {
            self.unknown.insert(filter.clone());
        }
    }

    /// Records that a group's declaration could not be read.
    pub(crate) fn lookup_failed(&mut self, filter: &TopicFilter) {
        if let Some(group) = self.groups.get_mut(filter) {
            group.is_looked_up = false;
            self.is_retrying = true;
            self.look_again(filter);
        }
    }

    /// Ends the wait for a group's earlier loans once all its partitions have told theirs.
    pub(super) fn end_resuming(&mut self, filter: &TopicFilter) {
        let seats = self
            .seats
            .values()
            .filter(|seat| seat.key.filter == *filter && seat.is_joined());
        if self
            .groups
            .get(filter)
            .is_none_or(|group| seats.count() >= group.partitions.into())
        {
            self.resuming.remove(filter);
        }
    }

    /// Whether a group has a subscription or seats, or may have loans.
    pub(super) fn is_needed(&self, filter: &TopicFilter) -> bool {
        self.groups
            .get(filter)
            .is_some_and(|group| group.delivery().is_some() || group.awaits_backlog)
            || self.resuming.contains(filter)
            || self.seats.values().any(|seat| seat.key.filter == *filter)
    }
}
