//! What a persistent session needs to check the messages that were queued under earlier rules.
//!
//! A message is sent if it matches a subscription that is still permitted, and held if it matches a dormant one. Otherwise
//! its topic is checked like a filter. That alone would not do: a provider may permit `a/+` and know nothing of `a/b`.

use bifrust_model::{Topic, TopicFilter};
use smallvec::SmallVec;

use crate::subscriptions::filter_bytes;
use crate::subscriptions::trie::Trie;

#[derive(Default)]
pub(crate) struct Recheck {
    /// Permitted filters that are not in `trie` yet. Most sessions have no message to check.
    permitted: Vec<TopicFilter>,
    /// Filters that were taken away. A SUBSCRIBE under earlier rules may have permitted them.
    taken: Vec<TopicFilter>,
    trie: Trie,
    bytes: usize,
    /// The answers of providers and of the inbox service for which all messages wait.
    pub(crate) awaited: usize,
    /// Whether the subscriptions have to be judged again as soon as no answer and no SUBSCRIBE is outstanding.
    pub(crate) is_outdated: bool,
    /// Entries from this number on were queued under the present rules; `None` until the subscriptions are judged.
    pub(crate) until: Option<u64>,
    /// Whether the rules are those of the last review, and only a late message has caused this one.
    pub(crate) is_repeated: bool,
    /// Whether a provider was asked about a topic under the present rules, and has not answered.
    pub(crate) is_asking: bool,
    /// The latest topic that a provider was asked about, and its answer.
    pub(crate) answer: Option<(Topic, bool)>,
}

impl Recheck {
    /// Forgets what earlier rules have permitted.
    pub(crate) fn restart(&mut self) {
        *self = Self {
            awaited: self.awaited,
            ..Self::default()
        };
    }

    pub(crate) fn permit(&mut self, filter: TopicFilter) {
        self.bytes += filter_bytes(&filter);
        self.permitted.push(filter);
    }

    pub(crate) fn forbid(&mut self, filters: impl Iterator<Item = TopicFilter>) {
        self.taken.extend(filters);
    }

    /// Whether a permitted subscription matches the topic, and the steps that it took to find out.
    pub(crate) fn covers(&mut self, topic: &Topic) -> (bool, usize) {
        for filter in std::mem::take(&mut self.permitted) {
            self.trie.insert(filter.plain(), 0);
        }
        for filter in std::mem::take(&mut self.taken) {
            self.trie.remove(filter.plain());
        }
        let mut found = SmallVec::new();
        let steps = self.trie.find(topic.as_str(), &mut found);
        (!found.is_empty(), steps)
    }

    /// Estimated memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}
