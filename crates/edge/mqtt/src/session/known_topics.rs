//! Topic aliases that the broker uses towards a client (MQTT-5 3.3.2.3.4).

use ahash::RandomState;
use bifrust_model::Topic;

/// Minimum topic length in bytes for an alias, which takes three bytes itself.
const TOPIC_BYTES_MIN: usize = 6;
/// Maximum number of aliases per client, because the broker has to remember them.
const ALIASES_MAX: u16 = 256;

/// The broker's aliases for one client. The hash of a topic determines its alias, and a new topic
/// replaces the previous one with the same alias, so no search or expiry is needed.
#[derive(Debug)]
pub(crate) struct KnownTopics {
    /// Copies, because the topic of a stored message keeps the memory of its payload alive.
    places: Box<[Option<Box<str>>]>,
    topic_bytes: usize,
    hasher: RandomState,
}

impl KnownTopics {
    /// Uses at most as many aliases as the client accepts (MQTT-3.1.2-26); `None` if it accepts
    /// none. The seed decides which topics share an alias.
    pub(crate) fn new(max: u16, seed: u64) -> Option<Self> {
        (max > 0).then(|| Self {
            places: vec![None; usize::from(max.min(ALIASES_MAX))].into(),
            topic_bytes: 0,
            hasher: RandomState::with_seeds(seed, !seed, 0, 0),
        })
    }

    /// The alias for this topic, and whether the client knows it already. `None` for short topics.
    pub(crate) fn alias(&self, topic: &Topic) -> Option<(u16, bool)> {
        if topic.as_str().len() < TOPIC_BYTES_MIN {
            return None;
        }
        let hash = self.hasher.hash_one(topic.as_str());
        let place = (hash % self.places.len() as u64) as usize;
        let is_known = self.places.get(place)?.as_deref() == Some(topic.as_str());
        Some((u16::try_from(place + 1).ok()?, is_known))
    }

    /// Records that the client was told the alias.
    pub(crate) fn learn(&mut self, alias: u16, topic: &Topic) {
        if let Some(place) = self.places.get_mut(usize::from(alias).wrapping_sub(1)) {
            let before = place.replace(topic.as_str().into());
            self.topic_bytes += topic.as_str().len();
            self.topic_bytes -= before.map_or(0, |before| before.len());
        }
    }

    /// Its memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        size_of_val(&*self.places) + self.topic_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(name: &str) -> Topic {
        Topic::new(name.into()).unwrap()
    }

    #[test]
    fn a_topic_is_known_until_another_takes_its_place() {
        let mut known = KnownTopics::new(1, 7).unwrap();
        let (first, second) = (topic("sensors/1"), topic("sensors/2"));
        assert_eq!(known.alias(&first), Some((1, false)));
        known.learn(1, &first);
        assert_eq!(known.alias(&first), Some((1, true)));
        assert_eq!(known.alias(&second), Some((1, false)));
        known.learn(1, &second);
        assert_eq!(known.alias(&first), Some((1, false)));
    }

    #[test]
    fn aliases_stay_within_what_the_client_takes() {
        assert!(KnownTopics::new(0, 7).is_none());
        let known = KnownTopics::new(3, 7).unwrap();
        for number in 0..100 {
            let (alias, _) = known.alias(&topic(&format!("sensors/{number}"))).unwrap();
            assert!((1..=3).contains(&alias));
        }
        assert_eq!(known.alias(&topic("a/b")), None, "shorter than its alias");
    }
}
