//! Recognises the messages that a broker of MQTT 3 sends back to the link that has published them. Such a broker carries
//! no marks, and holds messages back only from a client that has said that it is a bridge.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// A message may have no echo. After this time, an equal message of another client is no longer taken for one.
const EXPECTED_FOR: Duration = Duration::from_secs(60);

/// Maximum number of remembered messages. The echo of a forgotten one becomes a duplicate.
const MESSAGES_MAX: usize = 100_000;

#[derive(Default)]
pub(super) struct Echoes {
    /// The hash and the time of each published message, oldest first.
    published: VecDeque<(u64, Instant)>,
    /// By hash: how many of `published` have it, and how many of these have had no echo.
    counts: HashMap<u64, (u32, u32)>,
}

fn hash(topic: &str, payload: &[u8]) -> u64 {
    xxh3_64_with_seed(payload, xxh3_64(topic.as_bytes()))
}

impl Echoes {
    pub(super) fn expect(&mut self, topic: &str, payload: &[u8], now: Instant) {
        self.forget_old(now);
        let hash = hash(topic, payload);
        self.published.push_back((hash, now));
        let (all, open) = self.counts.entry(hash).or_default();
        (*all, *open) = (*all + 1, *open + 1);
    }

    /// Whether a received message is the echo of a published one. Each has only one echo.
    pub(super) fn take(&mut self, topic: &str, payload: &[u8], now: Instant) -> bool {
        self.forget_old(now);
        let counts = self.counts.get_mut(&hash(topic, payload));
        counts
            .filter(|(_, open)| *open > 0)
            .map(|(_, open)| *open -= 1)
            .is_some()
    }

    fn forget_old(&mut self, now: Instant) {
        while let Some((hash, at)) = self.published.front().copied()
            && (now - at >= EXPECTED_FOR || self.published.len() >= MESSAGES_MAX)
        {
            self.published.pop_front();
            if let Entry::Occupied(mut entry) = self.counts.entry(hash) {
                let (all, open) = entry.get_mut();
                (*all, *open) = (*all - 1, (*open).min(*all - 1));
                if *all == 0 {
                    entry.remove();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_published_message_has_one_echo_for_a_limited_time() {
        let (mut echoes, now) = (Echoes::default(), Instant::now());
        (0..3).for_each(|_| echoes.expect("a", b"1", now));
        assert!(!echoes.take("a", b"2", now) && !echoes.take("b", b"1", now));
        assert!(echoes.take("a", b"1", now));
        echoes.expect("a", b"1", now + EXPECTED_FOR / 2);
        let later = [(); 2].map(|()| echoes.take("a", b"1", now + EXPECTED_FOR));
        assert_eq!(later, [true, false]);
        echoes.take("a", b"1", now + 2 * EXPECTED_FOR);
        assert!(echoes.counts.is_empty());
    }
}
