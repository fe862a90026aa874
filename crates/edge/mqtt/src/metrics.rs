//! Counters of a shard. They are collected in the shard and added to the shared meters at each
//! tick, so that shards do not share cache lines for each message.

use std::time::Duration;

use bifrust_model::{EventKind, Qos};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::{Counter, Gauge, Histogram, Meter, Meters};
use bifrust_transport::Refused;

/// A shard times the first message of each QoS in a tick, and then one in this many.
const TIMED_EVERY: u64 = 1024;

/// A login counts as slow if its CONNECT has waited this long.
pub const SLOW_LOGIN: Duration = Duration::from_secs(2);

/// A histogram of durations. Its name ends in `_seconds`, and it counts in [`Self::UNIT`].
#[derive(Clone)]
pub struct Durations(Histogram);

impl Durations {
    /// The unit of values and bucket bounds, which thus reach from 0.1 ms to 3 s.
    pub const UNIT: Duration = Duration::from_micros(100);

    /// Registers the histogram.
    pub fn new(meters: &dyn Meters, name: &'static str, help: &'static str) -> Self {
        debug_assert!(name.ends_with("_seconds"));
        Self(meters.histogram(Meter::new(name, help)))
    }

    /// Adds a duration, rounded up to the unit.
    pub fn record(&self, duration: Duration) {
        self.0.record(Self::units(duration));
    }

    /// A duration in [`Self::UNIT`], rounded up.
    pub(crate) fn units(duration: Duration) -> u64 {
        let units = duration.as_micros().div_ceil(Self::UNIT.as_micros());
        u64::try_from(units).unwrap_or(u64::MAX)
    }
}

/// Why a message was not delivered to a connected receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Drop {
    /// The receiver's queue is full.
    Full,
    /// The message expiry interval has passed.
    Expired,
    /// The message is larger than the client's Maximum Packet Size.
    Oversize,
    /// The message could not be stored for its durable receivers.
    Undelivered,
    /// The publish was not permitted or not valid, or its receiver has answered with an error.
    Refused,
    /// The message matched more groups than the tenant's settings allow.
    Fanout,
    /// The chosen member of a group is gone, and there is no other one.
    Memberless,
    /// A QoS 2 message was sent to a group member whose session ended before the exchange was
    /// complete.
    Unfinished,
    /// The receiver's connection ended before the message was sent.
    Disconnected,
    /// A will was due, and its client had no permission to publish it.
    WillRefused,
    /// The client's rules have changed since it subscribed, and forbid the message.
    Withheld,
}

const DROPS: [(Drop, &str); 11] = [
    (Drop::Full, "full"),
    (Drop::Expired, "expired"),
    (Drop::Oversize, "oversize"),
    (Drop::Undelivered, "undelivered"),
    (Drop::Refused, "refused"),
    (Drop::Fanout, "group_fanout"),
    (Drop::Memberless, "no_member"),
    (Drop::Unfinished, "unfinished"),
    (Drop::Disconnected, "disconnected"),
    (Drop::WillRefused, "will_refused"),
    (Drop::Withheld, "withheld"),
];

impl Drop {
    /// The label `reason` of the metric.
    fn label(self) -> &'static str {
        let found = DROPS.iter().find(|(drop, _)| *drop == self);
        found.map_or("", |(_, label)| *label)
    }

    /// This many messages that were dropped for this reason, for the node's diagnosis.
    pub(crate) fn of(self, count: u64) -> Dropped {
        let reason = self.label();
        Dropped { reason, count }
    }
}

/// Messages that did not reach their receivers. A message counts once for each receiver.
#[derive(Clone, Copy)]
pub(crate) struct Dropped {
    /// The label `reason` of `bifrust_messages_dropped`.
    pub(crate) reason: &'static str,
    pub(crate) count: u64,
}

/// The counter of messages that were dropped for this reason.
pub(crate) fn dropped_counter(meters: &dyn Meters, why: Drop) -> Counter {
    let meter = Meter::new(
        "bifrust_messages_dropped",
        "Messages that did not reach a receiver.",
    );
    meters.counter(meter.label("reason", why.label()))
}

const REFUSALS: [(Refused, &str); 7] = [
    (Refused::Full, "full"),
    (Refused::UntrustedProxy, "untrusted-proxy"),
    (Refused::ProxyHeader, "proxy-header"),
    (Refused::Tls, "tls"),
    (Refused::Http, "http"),
    (Refused::Forbidden, "forbidden"),
    (Refused::WebSocket, "websocket"),
];

/// The direction in which a connection exceeds its bandwidth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// From the client.
    In,
    /// To the client.
    Out,
}

/// The counter of connections that were refused below MQTT.
pub(crate) fn refused_counter(meters: &dyn Meters, why: Refused) -> Counter {
    let reason = REFUSALS.iter().find(|(refused, _)| *refused == why);
    let meter = Meter::new(
        "bifrust_connections_refused",
        "Connections refused before MQTT, by reason.",
    );
    meters.counter(meter.label("reason", reason.map_or("", |(_, reason)| reason)))
}

/// The counters of CONNECT packets that were refused or had to wait.
pub(crate) struct Logins {
    busy: Counter,
    denied: Counter,
    quota: Counter,
    other: Counter,
    slow: Counter,
}

impl Logins {
    fn new(meters: &dyn Meters) -> Self {
        let refused = |reason: &'static str| {
            let meter = Meter::new(
                "bifrust_logins_refused",
                "Refused CONNECT packets: `busy` if the node or an authenticator was overloaded or unavailable, `denied`, `quota` or `other`.",
            );
            meters.counter(meter.label("reason", reason))
        };
        Self {
            busy: refused("busy"),
            denied: refused("denied"),
            quota: refused("quota"),
            other: refused("other"),
            slow: meters.counter(Meter::new(
                "bifrust_logins_slow",
                "CONNECT packets that waited at least 2 s for their answer.",
            )),
        }
    }

    /// Counts a refusal with this event and this code in its CONNACK.
    pub(crate) fn count_refusal(&self, event: EventKind, code: ReasonCode) {
        let counter = match event {
            EventKind::UnauthenticatedClient | EventKind::NotAuthorizedClient => &self.denied,
            EventKind::OutOfTenantResource => &self.quota,
            // The registry has no room for the client's tenant. MQTT 3 has no code for a quota.
            EventKind::ServerBusy
                if code == ReasonCode::QUOTA_EXCEEDED || code == ReasonCode::NOT_AUTHORIZED =>
            {
                &self.quota
            }
            EventKind::ServerBusy
            | EventKind::AuthError
            | EventKind::ConnectTimeout
            | EventKind::InboxTransientError => &self.busy,
            _ => &self.other,
        };
        counter.add(1);
    }

    /// Notes how long a CONNECT has waited until it was accepted, refused or given up.
    pub(crate) fn note_wait(&self, waited_ms: u64) {
        if Duration::from_millis(waited_ms) >= SLOW_LOGIN {
            self.slow.add(1);
        }
    }
}

/// A counter whose increments are collected until [`BatchedCounter::publish`].
struct BatchedCounter {
    gathered: u64,
    counter: Counter,
}

impl BatchedCounter {
    fn new(counter: Counter) -> Self {
        Self {
            gathered: 0,
            counter,
        }
    }

    #[inline]
    fn count_message(&mut self) -> bool {
        let is_timed = self.times_next();
        self.gathered = self.gathered.wrapping_add(1);
        is_timed
    }

    #[inline]
    fn times_next(&self) -> bool {
        self.gathered.is_multiple_of(TIMED_EVERY)
    }

    fn publish(&mut self) {
        if self.gathered != 0 {
            self.counter.add(std::mem::take(&mut self.gathered));
        }
    }
}

/// PUBLISH packets received by all shards, by QoS.
pub(crate) fn received(meters: &dyn Meters) -> [Counter; 3] {
    let help = "PUBLISH packets received from clients.";
    by_qos(meters, "bifrust_messages_received", help)
}

/// PUBLISH packets sent by all shards, by QoS.
pub(crate) fn sent(meters: &dyn Meters) -> [Counter; 3] {
    let help = "PUBLISH packets sent to clients.";
    by_qos(meters, "bifrust_messages_sent", help)
}

fn by_qos(meters: &dyn Meters, name: &'static str, help: &'static str) -> [Counter; 3] {
    [0, 1, 2].map(|qos: u8| {
        let meter = Meter::new(name, help).label("qos", qos.to_string());
        meters.counter(meter)
    })
}

/// The meters of one shard.
pub(crate) struct Metrics {
    connections: Gauge,
    pub(crate) logins: Logins,
    received: [BatchedCounter; 3],
    sent: [BatchedCounter; 3],
    bytes_received: BatchedCounter,
    bytes_sent: BatchedCounter,
    stalled: BatchedCounter,
    delivery_waits: BatchedCounter,
    withheld: BatchedCounter,
    slowed_in: BatchedCounter,
    slowed_out: BatchedCounter,
    dropped: [BatchedCounter; DROPS.len()],
    refused: [BatchedCounter; REFUSALS.len()],
}

impl Metrics {
    pub(crate) fn new(meters: &dyn Meters) -> Self {
        let counter = |name, help| BatchedCounter::new(meters.counter(Meter::new(name, help)));
        let slowed = |way| {
            let meter = Meter::new(
                "bifrust_connections_slowed",
                "Pauses of connections that exceeded their bandwidth limit.",
            );
            BatchedCounter::new(meters.counter(meter.label("way", way)))
        };
        Self {
            connections: meters.gauge(Meter::new(
                "bifrust_connections",
                "Network connections that are open.",
            )),
            logins: Logins::new(meters),
            received: received(meters).map(BatchedCounter::new),
            sent: sent(meters).map(BatchedCounter::new),
            bytes_received: counter("bifrust_bytes_received", "Bytes received from clients."),
            bytes_sent: counter("bifrust_bytes_sent", "Bytes sent to clients."),
            stalled: counter(
                "bifrust_subscribers_stalled",
                "Clients whose socket accepted no bytes for a long time.",
            ),
            delivery_waits: counter(
                "bifrust_delivery_waits",
                "Times that a connection had to wait for the memory to send stored messages.",
            ),
            withheld: counter(
                "bifrust_messages_withheld",
                "Messages that matched a subscription and were not sent, because the user's ACL does not allow them.",
            ),
            slowed_in: slowed("in"),
            slowed_out: slowed("out"),
            dropped: DROPS.map(|(why, _)| BatchedCounter::new(dropped_counter(meters, why))),
            refused: REFUSALS.map(|(why, _)| BatchedCounter::new(refused_counter(meters, why))),
        }
    }

    pub(crate) fn connections(&self, by: i64) {
        self.connections.add(by);
    }

    /// Counts a PUBLISH from a client. Returns whether to time it.
    #[inline]
    pub(crate) fn received(&mut self, qos: Qos) -> bool {
        self.received[usize::from(qos.level())].count_message()
    }

    /// Counts a PUBLISH to a client. Returns whether to time it.
    #[inline]
    pub(crate) fn sent(&mut self, qos: Qos) -> bool {
        self.sent[usize::from(qos.level())].count_message()
    }

    /// Counts fewer than [`TIMED_EVERY`] of them at once. Returns the index of the one to time.
    #[inline]
    pub(crate) fn sent_several(&mut self, qos: Qos, count: usize) -> Option<usize> {
        let gathered = &mut self.sent[usize::from(qos.level())].gathered;
        let timed = (gathered.next_multiple_of(TIMED_EVERY) - *gathered) as usize;
        *gathered += count as u64;
        (timed < count).then_some(timed)
    }

    /// Whether the next PUBLISH from a client, or the next one to a client, is to be timed.
    #[inline]
    pub(crate) fn times_next(&self, received: Qos, sent: Qos) -> bool {
        self.received[usize::from(received.level())].times_next()
            || self.sent[usize::from(sent.level())].times_next()
    }

    pub(crate) fn bytes_received(&mut self, n: usize) {
        self.bytes_received.gathered += n as u64;
    }

    pub(crate) fn bytes_sent(&mut self, n: usize) {
        self.bytes_sent.gathered += n as u64;
    }

    pub(crate) fn withheld(&mut self) {
        self.withheld.gathered += 1;
    }

    pub(crate) fn delivery_waits(&mut self, count: u64) {
        self.delivery_waits.gathered += count;
    }

    pub(crate) fn stalled(&mut self) {
        self.stalled.gathered += 1;
    }

    /// Counts a connection that has to pause because of its bandwidth limit.
    pub(crate) fn slowed(&mut self, way: Way) {
        match way {
            Way::In => self.slowed_in.gathered += 1,
            Way::Out => self.slowed_out.gathered += 1,
        }
    }

    pub(crate) fn dropped(&mut self, reason: Drop) {
        self.dropped_several(reason, 1);
    }

    pub(crate) fn dropped_several(&mut self, reason: Drop, copies: usize) {
        if let Some(at) = DROPS.iter().position(|(drop, _)| *drop == reason) {
            self.dropped[at].gathered += copies as u64;
        }
    }

    pub(crate) fn refused(&mut self, why: Refused) {
        if let Some(at) = REFUSALS.iter().position(|(refused, _)| *refused == why) {
            self.refused[at].gathered += 1;
        }
    }

    /// Adds the collected numbers to the shared meters.
    pub(crate) fn publish(&mut self) {
        for counter in self.received.iter_mut().chain(&mut self.sent) {
            counter.publish();
        }
        for counter in self.dropped.iter_mut().chain(&mut self.refused) {
            counter.publish();
        }
        self.stalled.publish();
        self.delivery_waits.publish();
        self.withheld.publish();
        self.slowed_in.publish();
        self.slowed_out.publish();
        self.bytes_received.publish();
        self.bytes_sent.publish();
    }
}
