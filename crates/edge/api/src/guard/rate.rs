//! Limits the requests per second of each account.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, Instant};

/// Maximum number of accounts with requests in one second. Further ones are refused until the second has ended.
const ACCOUNTS_MAX: usize = 16_384;

/// Counts requests in windows of one second.
pub(super) struct Rates<K> {
    per_second: u32,
    window_start: Option<Instant>,
    counts: HashMap<K, u32>,
}

impl<K: Hash + Eq> Rates<K> {
    pub(super) fn new(per_second: u32) -> Self {
        Self {
            per_second,
            window_start: None,
            counts: HashMap::new(),
        }
    }

    /// Counts a request, and returns whether it is within the limit.
    pub(super) fn take(&mut self, account: K, now: Instant) -> bool {
        let has_ended = |start| now.duration_since(start) >= Duration::from_secs(1);
        if self.window_start.is_none_or(has_ended) {
            self.window_start = Some(now);
            self.counts.clear();
        }
        if self.counts.len() >= ACCOUNTS_MAX && !self.counts.contains_key(&account) {
            return false;
        }
        let count = self.counts.entry(account).or_default();
        *count = count.saturating_add(1);
        *count <= self.per_second
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_account_has_its_own_limit_per_second() {
        let (mut rates, start) = (Rates::new(2), Instant::now());
        let taken = ["a", "a", "a", "b"].map(|account| rates.take(account, start));
        assert_eq!(taken, [true, true, false, true]);
        assert!(!rates.take("a", start + Duration::from_millis(999)));
        assert!(rates.take("a", start + Duration::from_secs(1)));
    }

    #[test]
    fn the_number_of_accounts_is_limited() {
        let (mut rates, now) = (Rates::new(2), Instant::now());
        assert!((0..ACCOUNTS_MAX).all(|account| rates.take(account, now)));
        assert!(!rates.take(ACCOUNTS_MAX, now));
        assert!(rates.take(0, now));
    }
}
