//! Keeps rate limits and rate quotas in force at the start and the end of a connection.
//!
//! In between, a publish is charged after the fact, and pauses the packets behind it. That alone would let a client
//! exceed every rate by reconnecting. So the first publish of a connection waits for the rates, the last ones may exceed
//! them only a little, and a client's own limits continue on its next connection.
//!
//! A fleet that reconnects sends a will and a first publish for each device, which can be minutes of its rate. So these two
//! cause only a short wait, and the rest is forgiven unless the connection is short-lived. [`bifrust_usage::Churn`] counts
//! those connections.

use std::time::Duration;

use bifrust_inbox::Cause;
use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Frame, PacketType, Publish};
use bifrust_registry::Quota;

use super::{Client, Connected};
use crate::connection::Pause;
use crate::connection::closing::Closing;
use crate::connection::connecting::Accepted;
use crate::context::timer::Timer;
use crate::metrics::Drop;
use crate::session::Session;
use crate::session::rate::{Beginning, Rate, RateCheck};

/// Milliseconds of a rate that the last publishes of connections may use in advance.
const ADVANCE_MAX_MS: u64 = 10_000;

/// A connection that ends sooner is short-lived. This equals the longest pause, so reconnecting gains a client nothing.
const SHORT_LIVED_MS: u64 = 60_000;

const MESSAGES: Quota = Quota::TotalInboundMessagesPerSecond;

/// The quotas that can pause a publisher.
fn quotas_of(is_retained: bool) -> impl Iterator<Item = Quota> {
    let of_all = [
        MESSAGES,
        Quota::TotalInboundBytesPerSecond,
        Quota::TotalTransientFanOutBytesPerSeconds,
        Quota::TotalPersistentFanOutBytesPerSeconds,
    ];
    let of_retained = [
        Quota::TotalRetainedMessagesPerSeconds,
        Quota::TotalRetainedBytesPerSecond,
    ];
    let of_retained = of_retained.into_iter().filter(move |_| is_retained);
    of_all.into_iter().chain(of_retained)
}

impl Client<'_, Connected> {
    /// Sets the limits of a connection whose session has just been opened.
    pub(super) fn begin_rates(&mut self, accepted: &Accepted, is_resumed: bool) {
        let key = accepted.key();
        let returned = self
            .cx
            .usage_counters
            .churn(self.connection.counter, |churn, now| {
                churn.note_return(&key.client, is_resumed, now)
            });
        if returned.is_some() {
            let beginning = Beginning {
                at_ms: self.cx.now_ms,
                will_delay: accepted.has_will.then_some(accepted.will_delay),
                owes_publish: false,
            };
            self.cx.rates.beginnings.insert(self.id, beginning);
        }
        if let Some(mut rate) = Rate::of(&accepted.settings) {
            let now_ms = self.cx.now_ms;
            self.cx.edge.used_rates().restore(&key, &mut rate, now_ms);
            // These bytes were read with the CONNECT. The first publish waits for them.
            rate.read(self.connection.tail.len(), now_ms);
            self.connection.rate = Some(Box::new(rate));
        }
        if self.has_rates() {
            self.connection.rate_check = RateCheck::Before;
        }
    }

    /// Applies a changed rate limit of the tenant's settings.
    pub(crate) fn follow_rate(&mut self) {
        let rate = Rate::of(&self.state.tenant.settings.load()).map(Box::new);
        // A change for another tenant must not give this connection a new budget.
        if self.connection.rate.as_deref().map(Rate::limits) != rate.as_deref().map(Rate::limits) {
            self.connection.rate = rate;
            self.resume(Pause::Rate);
            self.mark_dirty();
        }
    }

    fn has_rates(&self) -> bool {
        self.connection.rate.is_some() || self.cx.usage_counters.is_limited(self.connection.counter)
    }

    /// Stops reading from the client because its tenant exceeds this quota.
    pub(super) fn pause_for_quota(&mut self, quota: Quota, wait_ms: u64) {
        if self.connection.rate_check.is_closing() {
            return;
        }
        let until_ms = self.cx.now_ms + wait_ms;
        if !self.cx.rates.pause(self.id, until_ms) {
            return;
        }
        self.pause(Pause::Quota);
        self.cx.wheel.arm(until_ms, self.id, Timer::Quota);
        let exceeded = self.cx.edge.services.usage.exceeded(quota);
        self.emit(EventKind::OutOfTenantResource, |event| {
            event.detail(format!("{exceeded}; reading pauses for {wait_ms} ms"))
        });
    }

    /// Whether this packet is the connection's first PUBLISH, and has to wait. Other packets do not wait, so that a client
    /// can subscribe while its tenant publishes too much.
    #[cold]
    pub(super) fn delays_first_publish(&mut self, frame: Frame) -> bool {
        if frame.first >> 4 != PacketType::Publish as u8 {
            return false;
        }
        if self.connection.rate_check == RateCheck::Before {
            self.connection.rate_check = RateCheck::Waited;
            self.wait_for_earlier_use(frame.first & 1 != 0);
        }
        if self.connection.pauses.is_empty() {
            self.connection.rate_check = RateCheck::Paid;
            self.pay_first_publish();
        }
        !self.connection.pauses.is_empty()
    }

    /// Pauses until the client, its tenant's short-lived connections and its tenant's other rates are within their limits.
    /// Charges nothing, because the publish is dropped if the client gives up.
    fn wait_for_earlier_use(&mut self, is_retained: bool) {
        let rate = self.connection.rate.as_ref();
        let until_ms = rate.map_or(0, |rate| rate.publishes_wait_ms());
        if until_ms > self.cx.now_ms {
            self.slow_down(until_ms);
            self.emit(EventKind::ExceedPubRate, |event| event);
        }
        if let Some(limited) = self.limited() {
            for quota in quotas_of(is_retained).filter(|quota| *quota != MESSAGES) {
                self.charge_to(&limited, quota, 0);
            }
        }
        if let Some(wait) = self
            .cx
            .usage_counters
            .churn(self.connection.counter, |churn, now| {
                churn.count_publishes(0, now)
            })
        {
            self.wait_for_messages(wait);
        }
    }

    /// Charges the first publish before it is routed, so that new connections go on one after the other.
    fn pay_first_publish(&mut self) {
        if let Some(limited) = self.limited()
            && let Some(limit) = limited.limits.get(MESSAGES)
        {
            let (wait, is_charged) = limited.account.spend_in_wave(MESSAGES, 1, limit);
            if let Some(beginning) = self.cx.rates.beginnings.get_mut(&self.id) {
                beginning.owes_publish = !is_charged;
            }
            self.wait_for_messages(wait);
        }
    }

    fn wait_for_messages(&mut self, wait: Duration) {
        if let Ok(wait_ms @ 1..) = u64::try_from(wait.as_millis()) {
            self.pause_for_quota(MESSAGES, wait_ms);
        }
    }

    /// Lets the broker read the last packets of a connection that it is about to close. One of them may be a DISCONNECT.
    pub(crate) fn end_rate_pauses(&mut self) {
        let check = self.connection.rate_check;
        if self.has_rates() && !check.is_closing() {
            self.connection.rate_check = RateCheck::Closing {
                is_first: true,
                is_paid: check.is_paid(),
            };
        }
        self.resume(Pause::Quota);
        self.resume(Pause::Rate);
    }

    /// Whether the first publish of a connection, or one of its last, is handled. If not, it is dropped without an
    /// acknowledgement.
    #[cold]
    pub(super) fn admit_first_or_last(&mut self, publish: &Publish) -> bool {
        let check = self.connection.rate_check;
        self.connection.rate_check = match check {
            RateCheck::Closing { is_first, .. } if self.may_exceed_rates(publish, is_first) => {
                RateCheck::Closing {
                    is_first: false,
                    is_paid: false,
                }
            }
            RateCheck::Closing { .. } | RateCheck::Dropping => {
                let why = "the publish exceeded a rate when its connection was closed";
                self.cx
                    .count_drop(&self.state.client, &publish.topic, Drop::Refused, why);
                RateCheck::Dropping
            }
            RateCheck::Afterwards | RateCheck::Before | RateCheck::Waited | RateCheck::Paid => {
                RateCheck::Afterwards
            }
        };
        self.connection.rate_check != RateCheck::Dropping
    }

    /// Whether one of a connection's last publishes may be routed. Reports the reason if not.
    fn may_exceed_rates(&mut self, publish: &Publish, is_first: bool) -> bool {
        const DROPPED: &str =
            "the last publishes of the connection are dropped without an acknowledgement";
        // The node accepts no new connection then, so no client can repeat this.
        if self.cx.is_stopping || self.cx.edge.services.drain.clients_per_second().is_some() {
            return true;
        }
        let rate = self.connection.rate.as_ref();
        if rate.is_some_and(|rate| rate.publishes_wait_ms() > self.cx.now_ms + ADVANCE_MAX_MS) {
            self.emit(EventKind::ExceedPubRate, |event| {
                event.detail(format!(
                    "the client exceeds MsgPubPerSec or InBoundBandWidth; {DROPPED}"
                ))
            });
            return false;
        }
        let Some(limited) = self.limited() else {
            return true;
        };
        let is_far_exceeded = |quota: &Quota| limited.spend(*quota, 0) > Some(ADVANCE_MAX_MS);
        let is_paid = self.connection.rate_check.is_paid();
        let mut unpaid = quotas_of(publish.retain).filter(|quota| !is_paid || *quota != MESSAGES);
        let Some(quota) = unpaid.find(is_far_exceeded) else {
            return true;
        };
        // Other clients may have caused the excess, while this one has published a single message.
        let bytes = publish.topic.len() + publish.payload.len() + publish.properties.forward.len();
        if is_first && limited.account.take_reserve(bytes as u64) {
            return true;
        }
        let exceeded = self.cx.edge.services.usage.exceeded(quota);
        self.emit(EventKind::OutOfTenantResource, |event| {
            event.detail(format!("{exceeded}; {DROPPED}"))
        });
        false
    }
}

impl Client<'_, Closing> {
    /// Keeps what the client has used of its limits for its next connection, and counts a short-lived connection. Another
    /// node may send the will, but this one gets the client's CONNECTs, and can refuse them.
    pub(super) fn end_rates(&mut self, session: &Session, cause: Cause, expiry_seconds: u32) {
        if let Some(rate) = self.connection.rate.as_deref() {
            (self.cx.edge.used_rates()).save(&session.key(), rate.clone());
        }
        let Some(beginning) = self.cx.rates.beginnings.remove(&self.id) else {
            return;
        };
        if self.cx.now_ms >= beginning.at_ms + SHORT_LIVED_MS {
            return;
        }
        self.cx
            .usage_counters
            .churn(self.connection.counter, |churn, now| {
                churn.count_publishes(beginning.owes_publish.into(), now);
                if let Some(delay) = beginning.will_delay.filter(|_| cause != Cause::Normal) {
                    let delay = Duration::from_secs(delay.min(expiry_seconds).into());
                    churn.count_will(&session.key().client, delay, now);
                }
            });
    }
}
