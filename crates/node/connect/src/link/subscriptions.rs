//! The SUBSCRIBE packets of a link, one at a time. No socket, no clock.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bifrust_mqtt_codec::{
    Qos, ReasonCode, RetainHandling, Suback, Subscription, SubscriptionOptions, Version,
};

use super::failure::{Failure, explained};

/// Maximum number of filters in one SUBSCRIBE. AWS IoT takes no more.
const FILTERS_MAX: usize = 8;

/// MQTT does not tell a client that a changed rule has ended its subscription, so the link subscribes again this often.
const RENEW_EVERY: Duration = Duration::from_secs(10);

/// A broker without `$oshare` takes such a filter for an ordinary one, which matches nothing. Only a broker with `$oshare`
/// refuses this filter, because it has a group and no topic.
const PROBE: &str = "$oshare/probe";

#[derive(Default)]
pub(super) struct Subscriptions {
    all: Vec<Subscription>,
    waiting: VecDeque<Subscription>,
    /// The filters of the SUBSCRIBE that has no answer yet.
    sent: Vec<Subscription>,
    needs_probe: bool,
    idle_filter: Option<String>,
    /// When the latest SUBACK arrived.
    answered: Option<Instant>,
}

impl Subscriptions {
    pub(super) fn new(all: Vec<Subscription>, idle_filter: Option<String>) -> Self {
        Self {
            needs_probe: all.iter().any(|it| it.filter.starts_with("$oshare/")),
            all,
            idle_filter,
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether a SUBSCRIBE is still to be sent or answered.
    pub(super) fn is_busy(&self) -> bool {
        !self.waiting.is_empty() || !self.sent.is_empty()
    }

    pub(super) fn answered(&self) -> Option<Instant> {
        self.answered
    }

    /// The connection has ended.
    pub(super) fn cancel(&mut self) {
        (self.waiting, self.sent) = Default::default();
    }

    /// Subscribes to all filters.
    pub(super) fn request_all(&mut self) {
        let probe = self.needs_probe.then_some(PROBE);
        let others = probe.into_iter().chain(self.idle_filter.as_deref());
        self.waiting.extend(others.map(|filter| Subscription {
            filter: filter.into(),
            options: SubscriptionOptions::with_qos(Qos::AtLeastOnce),
        }));
        self.waiting.extend(self.all.iter().cloned());
    }

    /// Subscribes to these filters again, so that the broker sends their retained messages.
    pub(super) fn request_retained(&mut self, filters: &[String]) {
        let chosen = self
            .all
            .iter()
            .filter(|it| filters.iter().any(|filter| **filter == *it.filter));
        self.waiting.extend(chosen.cloned().map(|mut it| {
            it.options.retain_handling = RetainHandling::SendAtSubscribe;
            it
        }));
    }

    /// The filters of the next SUBSCRIBE. MQTT 3 renews nothing, because it would send all retained messages again.
    pub(super) fn next(&mut self, version: Version, now: Instant) -> Option<Vec<Subscription>> {
        let is_due = self.answered.is_some_and(|at| now - at >= RENEW_EVERY);
        if is_due && version == Version::V5 && !self.is_busy() && !self.is_empty() {
            self.request_all();
        }
        if !self.sent.is_empty() || self.waiting.is_empty() {
            return None;
        }
        let count = self.waiting.len().min(FILTERS_MAX);
        self.sent = self.waiting.drain(..count).collect();
        Some(self.sent.clone())
    }

    /// Takes a SUBACK. Returns whether the broker has granted only QoS 0 for a filter that asks for QoS 1.
    pub(super) fn answer(&mut self, suback: &Suback, now: Instant) -> Result<bool, Failure> {
        self.answered = Some(now);
        let text = suback
            .properties
            .as_ref()
            .and_then(|it| it.reason_string.as_deref());
        let mut is_downgraded = false;
        for (at, Subscription { filter, options }) in
            std::mem::take(&mut self.sent).iter().enumerate()
        {
            let reason = suback
                .reasons
                .get(at)
                .copied()
                .unwrap_or(ReasonCode::UNSPECIFIED_ERROR);
            match (filter == PROBE, reason.is_error()) {
                _ if self.idle_filter.as_deref() == Some(filter) => {}
                (true, true) => self.needs_probe = false,
                (true, false) => {
                    return Err(Failure::new(
                        "the broker has no $oshare, so the route would get no messages; set share = \"$share\"",
                    ));
                }
                (false, true) => {
                    let why = explained(reason, text);
                    return Err(Failure::new(format!(
                        "the broker refused the filter {:?}: {why}",
                        &**filter
                    )));
                }
                (false, false) => {
                    is_downgraded |=
                        reason == ReasonCode::GRANTED_QOS_0 && options.qos > Qos::AtMostOnce
                }
            }
        }
        Ok(is_downgraded)
    }
}
