//! Quotas on traffic. They slow down the tenant's clients, so that no subscriber misses a message.
//!
//! Use is charged after the fact. The client that caused an excess is not read until the tenant is within its rate
//! again. `rates.rs` has the exceptions at the start and the end of a connection. `connect/quotas.rs` and
//! `subscribe/quotas.rs` have the quotas that refuse.

use bifrust_model::{Message, TopicFilter};
use bifrust_mqtt_codec::PacketType;
use bifrust_registry::Quota;

use super::{Client, Connected, PhaseType, WithSession};
use crate::connection::{Pause, Phase};
use crate::context::timer::Timer;
use crate::context::usage_counters::Limited;

impl<P: WithSession> Client<'_, P> {
    /// Charges a rate of the client's tenant, and stops reading from the client while the rate is exceeded.
    #[cold]
    pub(crate) fn charge(&mut self, quota: Quota, amount: usize) {
        if let Some(limited) = self.limited() {
            self.charge_to(&limited, quota, amount);
        }
    }

    pub(super) fn charge_to(&mut self, limited: &Limited, quota: Quota, amount: usize) {
        if let Some(wait_ms) = limited.spend(quota, amount)
            && let Some(mut client) = self.connected()
        {
            client.pause_for_quota(quota, wait_ms);
        }
    }
}

impl Client<'_, Phase> {
    /// Charges `bytes` that were read from a client. `packets` are all its unhandled bytes, unless they belong to a large
    /// packet. Acknowledgements cause no pause: the queue of a subscriber would overflow while its publishers go on.
    #[cold]
    pub(super) fn charge_read(&mut self, bytes: usize, packets: Option<&[u8]>) {
        let quota = Quota::TotalInboundBytesPerSecond;
        match self.in_phase::<Connected>() {
            Some(mut client) if !packets.is_some_and(are_acknowledgements) => {
                client.charge(quota, bytes)
            }
            _ => self.spend(quota, bytes),
        }
    }
}

impl<P: PhaseType> Client<'_, P> {
    /// Reads from the client again, unless its pause has become longer.
    pub(super) fn check_pause(&mut self) {
        match self.cx.rates.check_pause(self.id, self.cx.now_ms) {
            Some(until_ms) => self.cx.wheel.arm(until_ms, self.id, Timer::Quota),
            None => self.resume(Pause::Quota),
        }
    }

    /// Charges copies for this transient session and others of its tenant. The publisher may be on another
    /// shard or node; it pauses at its next message.
    #[cold]
    pub(crate) fn charge_copies(&self, copies: usize, message: &Message) {
        let bytes = copies.saturating_mul(message.weight());
        self.spend(Quota::TotalTransientFanOutBytesPerSeconds, bytes);
    }

    /// The account and limits of the client's tenant; `None` if it has no quotas.
    pub(super) fn limited(&self) -> Option<Limited> {
        self.cx.usage_counters.limited(self.connection.counter)
    }

    /// Counts subscriptions that a transient session has added or removed.
    pub(super) fn count_filters<'f>(
        &mut self,
        filters: impl IntoIterator<Item = &'f TopicFilter>,
        by: i64,
    ) {
        self.cx
            .usage_counters
            .count_filters(self.connection.counter, filters, by);
    }

    /// Charges a rate of the client's tenant without pausing the client.
    pub(super) fn spend(&self, quota: Quota, amount: usize) {
        if let Some(limited) = self.limited() {
            limited.spend(quota, amount);
        }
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
