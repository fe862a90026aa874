//! Quotas on traffic. They slow down the tenant's clients, so that no subscriber misses a message.
//!
//! Use is charged after the fact. The client that caused an excess is not read until the tenant is within its rate
//! again. `connection/connect/quotas.rs` and `connection/filters/quotas.rs` have the quotas that refuse.

use bifrust_dist::{Matched, MemberId, Pick};
use bifrust_model::{EventKind, Message, Topic};
use bifrust_mqtt_codec::{PacketType, ReasonCode};
use bifrust_registry::Quota;
use bifrust_usage::{Exceeded, Level};

use super::Shard;
use super::tallies::{Limited, TallyId};
use super::timer::Timer;
use crate::connection::Pause;
use crate::mailbox::Seat;

impl Limited {
    /// Charges a rate if it has a limit. Returns how long the tenant has to wait, in milliseconds.
    pub(crate) fn spend(&self, quota: Quota, amount: usize) -> Option<u64> {
        let wait = (self.account).spend(quota, amount as u64, self.limits.get(quota)?);
        u64::try_from(wait.as_millis()).ok().filter(|ms| *ms > 0)
    }

    /// Charges one operation to a rate, unless that would exceed its limit.
    pub(crate) fn take(&self, quota: Quota) -> bool {
        let limit = self.limits.get(quota);
        limit.is_none_or(|limit| self.account.take(quota, limit))
    }
}

/// Whether the bytes are only PINGREQ and a subscriber's acknowledgements without properties. The last packet may be
/// incomplete.
fn are_acknowledgements(mut packets: &[u8]) -> bool {
    use PacketType::{Pingreq, Puback, Pubcomp, Pubrec};
    while let [first, rest @ ..] = packets {
        let length = usize::from(rest.first().copied().unwrap_or_default());
        let kind = PacketType::of(*first);
        if length > 4 || !matches!(kind, Some(Puback | Pubrec | Pubcomp | Pingreq)) {
            return false;
        }
        packets = rest.get(1 + length..).unwrap_or_default();
    }
    true
}

impl Shard {
    /// Charges a rate of the client's tenant, and stops reading from the client while the rate is exceeded.
    #[cold]
    pub(crate) fn charge(&mut self, seat: Seat, quota: Quota, amount: usize) {
        if let Some(limited) = self.limited(seat.slot) {
            self.charge_to(&limited, seat, quota, amount);
        }
    }

    /// Charges `bytes` that were read from a client. `packets` are all its unhandled bytes, unless they belong to a large
    /// packet. Acknowledgements cause no pause: the queue of a subscriber would overflow while its publishers go on.
    #[cold]
    pub(crate) fn charge_read(&mut self, seat: Seat, bytes: usize, packets: Option<&[u8]>) {
        let quota = Quota::TotalInboundBytesPerSecond;
        if !packets.is_some_and(are_acknowledgements) {
            self.charge(seat, quota, bytes);
        } else if let Some(limited) = self.limited(seat.slot) {
            limited.spend(quota, bytes);
        }
    }

    fn charge_to(&mut self, limited: &Limited, seat: Seat, quota: Quota, amount: usize) {
        let Some(wait_ms) = limited.spend(quota, amount) else {
            return;
        };
        if self.session(seat).is_none() {
            return;
        }
        let until_ms = self.now_ms + wait_ms;
        if let Some(paused) = self.paused_by_quota.get_mut(&seat) {
            *paused = until_ms.max(*paused);
            return;
        }
        self.paused_by_quota.insert(seat, until_ms);
        self.pause(seat, Pause::Quota);
        self.wheel.arm(until_ms, seat, Timer::Quota);
        let exceeded = self.edge.services.usage.exceeded(quota);
        self.emit(seat, EventKind::OutOfTenantResource, |event| {
            event.detail(format!("{exceeded}; reading pauses for {wait_ms} ms"))
        });
    }

    /// Reads from the client again, unless its pause has become longer.
    pub(super) fn check_pause(&mut self, seat: Seat) {
        match self.paused_by_quota.get(&seat) {
            Some(&until_ms) if until_ms > self.now_ms => {
                self.wheel.arm(until_ms, seat, Timer::Quota);
            }
            _ => {
                self.paused_by_quota.remove(&seat);
                self.resume(seat, Pause::Quota);
            }
        }
    }

    /// Reads from the clients of tenants whose limits have changed.
    pub(super) fn end_pauses(&mut self, changed: &[TallyId]) {
        let connections = &self.connections;
        let is_changed = |seat: &Seat, _: &mut u64| {
            (connections.get(seat.slot as usize)).is_some_and(|it| changed.contains(&it.tally))
        };
        let mut ended: Vec<_> = self.paused_by_quota.extract_if(is_changed).collect();
        ended.sort_unstable_by_key(|(seat, _)| seat.slot); // The order of the map is random.
        for (seat, _) in ended {
            self.resume(seat, Pause::Quota);
        }
    }

    /// Reports that a quota has refused a request.
    pub(crate) fn report_refusal(&mut self, seat: Seat, exceeded: Exceeded, topic: Option<&Topic>) {
        self.emit(seat, EventKind::OutOfTenantResource, |mut event| {
            event.topic = topic.cloned();
            (event.reason(ReasonCode::QUOTA_EXCEEDED.0)).detail(exceeded.to_string())
        });
    }

    /// Charges a retained message that a client publishes.
    #[cold]
    pub(crate) fn charge_retained(&mut self, seat: Seat, message: &Message) {
        self.charge(seat, Quota::TotalRetainedMessagesPerSeconds, 1);
        self.charge(seat, Quota::TotalRetainedBytesPerSecond, message.weight());
    }

    /// Charges copies for the transient session in `slot` and others of its tenant. The publisher may be on another
    /// shard or node; it pauses at its next message.
    #[cold]
    pub(crate) fn charge_copies(&self, slot: u32, copies: usize, message: &Message) {
        if let Some(limited) = self.limited(slot) {
            let bytes = copies.saturating_mul(message.weight());
            limited.spend(Quota::TotalTransientFanOutBytesPerSeconds, bytes);
        }
    }

    /// Applies the quotas on copies to a publish. Returns false if it has to be refused, because persistent sessions
    /// would store it (`is_kept`) and their queues have no room. A retained message is stored already, so it is too late
    /// to refuse it (guarantee C3).
    #[cold]
    pub(super) fn admit_copies(
        &mut self,
        seat: Seat,
        message: &Message,
        (matched, picks): (&Matched, &[Pick]),
        is_kept: impl FnOnce() -> bool,
    ) -> bool {
        let Some(limited) = self.limited(seat.slot) else {
            return true;
        };
        let members = picks.iter().filter_map(|pick| matched.picked(*pick));
        let durable = members.filter(|(_, member)| matches!(member.id, MemberId::Inbox { .. }));
        let durable_members = durable.count();
        let space = Quota::TotalPersistentSessionSpaceBytes;
        if let Some(limit) = limited.limits.get(space)
            && !limited.account.has_room(Level::QueuedBytes, 1, limit)
            && !message.retain
            && is_kept()
        {
            let exceeded = self.edge.services.usage.exceeded(space);
            self.report_refusal(seat, exceeded, Some(&message.topic));
            return false;
        }
        let copies = matched.inboxes.len() + durable_members;
        if copies > 0 {
            let bytes = copies.saturating_mul(message.weight());
            let quota = Quota::TotalPersistentFanOutBytesPerSeconds;
            self.charge_to(&limited, seat, quota, bytes);
        }
        if !matched.live.is_empty() || picks.len() > durable_members {
            let quota = Quota::TotalTransientFanOutBytesPerSeconds;
            self.charge_to(&limited, seat, quota, 0);
        }
        true
    }

    /// Whether the client's next page of retained messages has to wait for its tenant's rate.
    #[cold]
    pub(crate) fn must_delay_page(&mut self, seat: Seat) -> bool {
        let quota = Quota::TotalRetainMatchBytesPerSecond;
        let Some(limited) = self.limited(seat.slot) else {
            return false;
        };
        if limited.spend(quota, 0).is_none() {
            return false;
        }
        let exceeded = self.edge.services.usage.exceeded(quota);
        self.emit(seat, EventKind::OutOfTenantResource, |event| {
            event.detail(format!("{exceeded}; retained messages are sent later"))
        });
        true
    }
}
