//! How much of their session expiry the members of an automatic queue have used.
//!
//! Only a [review](super::review) reads the sessions. An expiry can be shorter than the time between two regular reviews,
//! so the leader keeps the expiries, and asks for reviews when the last member has disconnected.

use crate::server::Hub;
use crate::store::group::PartitionState;

/// Reviews after a change of the members. The first one can read a session before its disconnect is stored.
const REVIEWS_AFTER_CHANGE: u8 = 2;

/// Per cent of the expiry between two reviews that look for messages in the further partitions.
const REVIEW_EVERY_PERCENT: u64 = 10;

/// What a review has found.
#[derive(Default)]
pub(super) struct Expiries {
    /// The [expiry](crate::store::group::MemberSession::expiry) of each member.
    pub(super) sessions: Vec<Option<(u32, u64)>>,
    /// Whether any partition had messages.
    pub(super) has_messages: bool,
}

/// What the leader of partition 0 remembers between two reads.
#[derive(Default)]
pub(super) struct ExpiryWatch {
    found: Expiries,
    /// Changes when a member connects or is added: the next seat, the sum of the seats' epochs, the rows of members.
    members: (u64, u64, u32),
    reviews_left: u8,
    reviewed_ms: u64,
    reviewed_percent: u64,
}

impl ExpiryWatch {
    /// The queue lasts until the last of the sessions ends.
    fn least_percent(&self, hub: &Hub) -> u64 {
        let all = self.found.sessions.iter();
        all.map(|it| hub.expiry_percent(*it)).min().unwrap_or(0)
    }

    /// See [`MeasuredPartition::expiry_percent`](crate::MeasuredPartition::expiry_percent).
    pub(super) fn percent(&self, hub: &Hub) -> u64 {
        match self.found.has_messages {
            true => self.least_percent(hub),
            false => 0,
        }
    }

    pub(super) fn take_review(&mut self, hub: &Hub, found: Expiries) {
        self.found = found;
        (self.reviewed_ms, self.reviewed_percent) = (hub.clock.now_ms(), self.least_percent(hub));
    }

    /// Takes a read of partition 0. Returns whether a review is due, which is at least `pause_ms` after the last one.
    pub(super) fn take_read(&mut self, hub: &Hub, state: &PartitionState, pause_ms: u64) -> bool {
        let (head, seats) = (&state.head, || state.seats.iter().map(|seat| &seat.row));
        let epochs = seats().fold(0_u64, |sum, seat| sum.wrapping_add(seat.turn.epoch));
        let members = (head.next_seat, epochs, head.members.rows);
        let is_connected = seats().any(|seat| seat.is_persistent && seat.connection.is_some());
        if std::mem::replace(&mut self.members, members) != members || is_connected {
            self.found.sessions.clear();
            self.reviews_left = REVIEWS_AFTER_CHANGE;
        }
        let (has_messages, is_divided) = (
            state.size.messages() > 0,
            head.declared.declaration.partitions > 1,
        );
        self.found.has_messages = has_messages || is_divided && self.found.has_messages;
        let is_wanted = self.reviews_left > 0 && (has_messages || is_divided)
            || is_divided
                && self.least_percent(hub) >= self.reviewed_percent + REVIEW_EVERY_PERCENT;
        let is_due =
            is_wanted && !is_connected && self.reviewed_ms + pause_ms <= hub.clock.now_ms();
        self.reviews_left = self.reviews_left.saturating_sub(is_due.into());
        is_due
    }
}
