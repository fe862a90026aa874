//! Quotas on traffic. They slow down the tenant's clients, so that no subscriber misses a message.
//!
//! Use is charged after the fact. The client that caused an excess is not read until the tenant is within its rate
//! again. `connection/connect/quotas.rs` and `connection/filters/quotas.rs` have the quotas that refuse.

use bifrust_model::{EventKind, Message, Topic, TopicFilter};
use bifrust_mqtt_codec::{PacketType, ReasonCode};
use bifrust_registry::Quota;
use bifrust_usage::{Exceeded, Level};

use crate::connection::Pause;
use crate::context::tallies::{Limited, SUBSCRIPTION_BYTES};
use crate::context::timer::Timer;
use crate::id::Seat;
use crate::shard::Shard;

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
    pub(super) fn charge_read(&mut self, seat: Seat, bytes: usize, packets: Option<&[u8]>) {
        let quota = Quota::TotalInboundBytesPerSecond;
        if !packets.is_some_and(are_acknowledgements) {
            self.charge(seat, quota, bytes);
        } else if let Some(limited) = self.limited(seat.slot) {
            limited.spend(quota, bytes);
        }
    }

    pub(super) fn charge_to(&mut self, limited: &Limited, seat: Seat, quota: Quota, amount: usize) {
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
    pub(crate) fn check_pause(&mut self, seat: Seat) {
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

    /// Reports that a quota has refused a request.
    pub(super) fn report_refusal(&mut self, seat: Seat, exceeded: Exceeded, topic: Option<&Topic>) {
        self.emit(seat, EventKind::OutOfTenantResource, |mut event| {
            event.topic = topic.cloned();
            (event.reason(ReasonCode::QUOTA_EXCEEDED.0)).detail(exceeded.to_string())
        });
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

    /// The account and limits of the tenant of a connection; `None` if it has no quotas.
    pub(super) fn limited(&self, slot: u32) -> Option<Limited> {
        let connection = self.connections.get(slot as usize)?;
        let tally = &self.tallies.all[connection.tally.0 as usize];
        Some(Limited {
            limits: tally.limits.clone()?,
            account: tally.account.as_ref()?.1.clone(),
        })
    }

    /// Counts subscriptions that a transient session has added or removed.
    pub(super) fn count_filters<'f>(
        &mut self,
        seat: Seat,
        filters: impl IntoIterator<Item = &'f TopicFilter>,
        by: i64,
    ) {
        let Some(id) = self.connection(seat).map(|connection| connection.tally) else {
            return;
        };
        let (mut shared, mut plain, mut bytes) = (0, 0, 0);
        for filter in filters {
            if filter.is_shared() {
                shared += by;
            } else {
                plain += by;
            }
            bytes += by * (SUBSCRIPTION_BYTES + filter.as_str().len() as i64);
        }
        let change = [
            (Level::SharedSubscriptions, shared),
            (Level::TransientSubscriptions, plain),
            (Level::SessionMemoryBytes, bytes),
        ];
        self.tallies.get(id).change(change.into());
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
