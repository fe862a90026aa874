//! Counts the messages that short-lived connections send without waiting for their tenant's rate.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bifrust_model::ClientId;

use crate::rate::{Rate, WAIT_MAX};

/// Seconds of the rate that wills may use in advance.
const WILLS_AHEAD_SECONDS: u64 = 30;

/// Maximum number of delayed wills that are remembered, however high the rate is.
const DELAYED_MAX: u64 = 16_384;

/// Minimum time between two searches for delayed wills that have become due.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// What the short-lived connections of one tenant have sent.
///
/// Publishes and wills have a rate each. A client that gives up waiting causes a will, which must not make the next
/// client wait longer.
#[derive(Debug)]
pub struct Churn {
    publishes: Rate,
    wills: Rate,
    /// When each delayed will becomes due.
    delayed: HashMap<ClientId, Instant>,
    searched_at: Instant,
}

impl Churn {
    pub(crate) fn new(per_second: u64, now: Instant) -> Self {
        Self {
            publishes: Rate::new(per_second, now),
            wills: Rate::new(per_second, now),
            delayed: HashMap::new(),
            searched_at: now,
        }
    }

    pub(crate) fn per_second(&self) -> u64 {
        self.wills.per_second
    }

    /// Counts first publishes that the tenant's rate had no room for. Returns how long the next ones have to wait.
    pub fn count_publishes(&mut self, publishes: u64, now: Instant) -> Duration {
        self.publishes.spend(publishes, now)
    }

    /// Counts a will when its delay has passed, or at once if too many wills are delayed.
    pub fn count_will(&mut self, client: &ClientId, delay: Duration, now: Instant) {
        let room = (self.per_second().saturating_mul(WILLS_AHEAD_SECONDS)).min(DELAYED_MAX);
        let is_delayed = !delay.is_zero() && (self.delayed.len() as u64) < room;
        if !is_delayed || self.delayed.insert(client.clone(), now + delay).is_some() {
            self.wills.spend(1, now);
        }
    }

    /// A client has connected. That cancels its delayed will if it has resumed its session in time.
    pub fn note_return(&mut self, client: &ClientId, is_resumed: bool, now: Instant) {
        let due = self.delayed.remove(client);
        if due.is_some_and(|due| !is_resumed || due <= now) {
            self.wills.spend(1, now);
        }
    }

    /// Whether the wills so far exceed the rate by so much that the tenant gets no new ones.
    pub fn refuses_wills(&mut self, now: Instant) -> bool {
        if now >= self.searched_at + SEARCH_INTERVAL {
            self.searched_at = now;
            let before = self.delayed.len();
            self.delayed.retain(|_, due| *due > now);
            self.wills.spend((before - self.delayed.len()) as u64, now);
        }
        self.wills.wait(now) > Duration::from_secs(WILLS_AHEAD_SECONDS)
    }

    /// Whether forgetting these counts would give the tenant nothing.
    pub(crate) fn is_paid(&self, now: Instant) -> bool {
        self.publishes.wait(now).is_zero()
            && self.wills.wait(now).is_zero()
            && self.delayed.values().all(|due| *due + WAIT_MAX < now)
    }
}
