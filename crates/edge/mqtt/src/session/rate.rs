//! Rate limits of a connection: publishes, bytes read and bytes written per second.

use ahash::RandomState;
use bifrust_model::{SessionKey, Settings};
use hashbrown::HashMap;

/// Maximum wait in milliseconds that a client inherits from its earlier connections.
const INHERITED_MAX_MS: u64 = 60_000;

/// Number of clients in each of the two generations of [`UsedRates`]. It fills a hash table of 4,096 places.
const GENERATION: usize = 3584;

/// A connection that limits the bytes which it reads takes at least this many at once.
pub(crate) const READ_MIN: usize = 512;

/// How a connection's next PUBLISH is checked against the rates of the client and of its tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RateCheck {
    /// It is charged and routed, and may pause the packets behind it.
    #[default]
    Afterwards,
    /// It is the first one, and waits until the rates allow it. Otherwise each new connection would have a free one.
    Before,
    /// It is the first one, and has waited for everything but the tenant's rate of messages.
    Waited,
    /// It is the first one, and has been charged to the tenant's rate of messages.
    Paid,
    /// The broker is about to close the connection, so the PUBLISH cannot wait. It is routed unless a rate is far exceeded.
    Closing { is_first: bool, is_paid: bool },
    /// The same after a PUBLISH was dropped. The later ones must not overtake it, so they are dropped too.
    Dropping,
}

/// What is needed to charge a connection that turns out to be short-lived.
pub(crate) struct Beginning {
    pub(crate) at_ms: u64,
    /// The Will Delay Interval in seconds, if the connection has a will.
    pub(crate) will_delay: Option<u32>,
    /// Whether the tenant's rate had no room for the first publish.
    pub(crate) owes_publish: bool,
}

impl RateCheck {
    /// Whether the PUBLISH has been charged to the tenant's rate of messages.
    pub(crate) fn is_paid(self) -> bool {
        matches!(self, Self::Paid | Self::Closing { is_paid: true, .. })
    }

    pub(crate) fn is_closing(self) -> bool {
        matches!(self, Self::Closing { .. } | Self::Dropping)
    }
}

/// Measures usage against a limit per second. One second's worth may be used at once; beyond that,
/// the connection has to wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Budget {
    since_ms: u64,
    used: u64,
}

impl Budget {
    /// Uses `n` units. Returns the time until which the connection has to wait, if it does.
    fn spend(&mut self, n: u64, per_second: u64, now_ms: u64) -> Option<u64> {
        if per_second == 0 {
            return None;
        }
        if now_ms >= self.end_ms(per_second) && now_ms >= self.since_ms + 1000 {
            *self = Self {
                since_ms: now_ms,
                used: 0,
            };
        }
        self.used = self.used.saturating_add(n);
        (self.used > per_second).then(|| self.end_ms(per_second))
    }

    /// Until when the connection has to wait; 0 if it has used no more than it may.
    fn wait_ms(&self, per_second: u64) -> u64 {
        if per_second > 0 && self.used > per_second {
            self.end_ms(per_second)
        } else {
            0
        }
    }

    /// The budget for the client's next connection.
    fn inherited(self, per_second: u64, now_ms: u64) -> Self {
        if self.wait_ms(per_second) <= now_ms + INHERITED_MAX_MS {
            return self;
        }
        Self {
            since_ms: now_ms,
            used: per_second * (INHERITED_MAX_MS / 1000),
        }
    }

    /// When the units used so far are within the limit.
    fn end_ms(&self, per_second: u64) -> u64 {
        let cost_ms = self.used.saturating_mul(1000) / per_second;
        self.since_ms.saturating_add(cost_ms)
    }
}

/// The limits of one connection; 0 means unlimited.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rate {
    publishes_per_second: u64,
    bytes_in_per_second: u64,
    bytes_out_per_second: u64,
    publishes: Budget,
    bytes_in: Budget,
    bytes_out: Budget,
    /// Nothing is written before this time.
    pub(crate) silent_until_ms: u64,
}

impl Rate {
    /// The tenant's limits; `None` if there are none.
    pub(crate) fn of(settings: &Settings) -> Option<Self> {
        let rate = Self {
            publishes_per_second: settings.msg_pub_per_sec.into(),
            bytes_in_per_second: settings.in_bound_band_width,
            bytes_out_per_second: settings.out_bound_band_width,
            ..Self::default()
        };
        let all = rate.publishes_per_second | rate.bytes_in_per_second | rate.bytes_out_per_second;
        (all != 0).then_some(rate)
    }

    /// The limits, without what was used of them.
    pub(crate) fn limits(&self) -> [u64; 3] {
        [
            self.publishes_per_second,
            self.bytes_in_per_second,
            self.bytes_out_per_second,
        ]
    }

    /// Until when the client's publishes have to wait.
    pub(crate) fn publishes_wait_ms(&self) -> u64 {
        let bytes_ms = self.bytes_in.wait_ms(self.bytes_in_per_second);
        bytes_ms.max(self.publishes.wait_ms(self.publishes_per_second))
    }

    /// Maximum number of bytes per read. Short reads keep the pauses short.
    pub(crate) fn read_max(&self) -> usize {
        match usize::try_from(self.bytes_in_per_second) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(per_second) => per_second.max(READ_MIN),
        }
    }

    /// Counts a publish. Returns the time until which reading must pause, if necessary.
    pub(crate) fn published(&mut self, now_ms: u64) -> Option<u64> {
        self.publishes.spend(1, self.publishes_per_second, now_ms)
    }

    /// Counts bytes read. Returns the time until which reading must pause, if necessary.
    pub(crate) fn read(&mut self, n: usize, now_ms: u64) -> Option<u64> {
        self.bytes_in
            .spend(n as u64, self.bytes_in_per_second, now_ms)
    }

    /// Counts bytes written. Returns the time until which writing must pause, if necessary.
    pub(crate) fn wrote(&mut self, n: usize, now_ms: u64) -> Option<u64> {
        let until = self
            .bytes_out
            .spend(n as u64, self.bytes_out_per_second, now_ms)?;
        self.silent_until_ms = until;
        Some(until)
    }
}

/// What the clients whose connections ended last have used of their rates, by a hash of their session. The older
/// generation is forgotten when the recent one is full.
#[derive(Default)]
pub(crate) struct UsedRates {
    hasher: RandomState,
    recent: HashMap<u64, Rate, RandomState>,
    older: HashMap<u64, Rate, RandomState>,
}

impl UsedRates {
    pub(crate) fn save(&mut self, key: &SessionKey, rate: Rate) {
        if self.recent.len() >= GENERATION {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(self.hasher.hash_one(key), rate);
    }

    /// Continues the rates of a new connection where the client's last one ended, unless the limits have changed.
    pub(crate) fn restore(&mut self, key: &SessionKey, rate: &mut Rate, now_ms: u64) {
        let hash = self.hasher.hash_one(key);
        let used = (self.recent.remove(&hash)).or_else(|| self.older.remove(&hash));
        if let Some(used) = used.filter(|used| used.limits() == rate.limits()) {
            rate.publishes = used.publishes.inherited(rate.publishes_per_second, now_ms);
            rate.bytes_in = used.bytes_in.inherited(rate.bytes_in_per_second, now_ms);
            rate.bytes_out = used.bytes_out.inherited(rate.bytes_out_per_second, now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, TenantNumber};

    use super::*;

    #[test]
    fn the_next_connection_inherits_a_wait_of_up_to_a_minute() {
        let key = SessionKey {
            tenant: TenantNumber(1),
            client: ClientId::new("c").unwrap(),
        };
        let fresh = Rate {
            bytes_out_per_second: 1_000,
            ..Rate::default()
        };
        for (bytes, until_ms) in [(4_000, 14_001), (1 << 30, 70_501)] {
            let (mut used, mut last, mut next) =
                (UsedRates::default(), fresh.clone(), fresh.clone());
            last.wrote(bytes, 10_000);
            used.save(&key, last);
            used.restore(&key, &mut next, 10_500);
            assert_eq!(next.silent_until_ms, 0, "CONNACK does not wait");
            assert_eq!(next.wrote(1, 10_500), Some(until_ms));
        }
    }

    #[test]
    fn a_second_holds_what_it_may_and_the_rest_waits() {
        let mut rate = Rate {
            publishes_per_second: 3,
            ..Rate::default()
        };
        assert_eq!(rate.published(5_000), None);
        assert_eq!(rate.published(5_010), None);
        assert_eq!(rate.published(5_020), None, "as many as allowed");
        assert_eq!(rate.published(5_030), Some(6_333), "one more");
        assert_eq!(rate.published(6_333), None, "a new second");
    }

    #[test]
    fn a_large_read_is_waited_off_in_full() {
        let mut rate = Rate {
            bytes_in_per_second: 1_000,
            ..Rate::default()
        };
        assert_eq!(rate.read(4_000, 10_000), Some(14_000));
        assert_eq!(rate.read(500, 14_000), None);
        assert_eq!(rate.wrote(1 << 30, 14_000), None, "no limit, no wait");
    }
}
