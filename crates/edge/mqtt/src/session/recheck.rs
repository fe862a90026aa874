//! What a persistent session needs to check the messages that were queued under earlier rules.
//!
//! A message is sent if it matches a subscription that is still permitted, and held if it matches a dormant one. Otherwise
//! its topic is checked like a filter. That alone would not do: a provider may permit `a/+` and know nothing of `a/b`.

use std::collections::BTreeSet;

use bifrust_model::{Topic, TopicFilter};
use smallvec::SmallVec;

use crate::subscriptions::filter_bytes;
use crate::subscriptions::trie::Trie;

#[derive(Default)]
pub(crate) struct Recheck {
    permitted: Vec<TopicFilter>,
    /// The number of permitted filters that are in `trie`. Most sessions have no message to check.
    indexed: usize,
    /// Filters that were taken away. A SUBSCRIBE under earlier rules may have permitted them.
    taken: BTreeSet<TopicFilter>,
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
        // A shared filter and an ordinary one can have the same entry in the trie, and different rights.
        if !self.taken.is_empty() {
            let taken = std::mem::take(&mut self.taken);
            self.permitted.retain(|it| !taken.contains(it));
            (self.trie, self.indexed) = Default::default();
        }
        for filter in &self.permitted[self.indexed..] {
            self.trie.insert(filter.plain(), 0);
        }
        self.indexed = self.permitted.len();
        let mut found = SmallVec::new();
        let steps = self.trie.find(topic.as_str(), &mut found);
        (!found.is_empty(), steps)
    }

    /// Whether a permitted shared subscription matches the topic, and the steps that it took to find out.
    pub(crate) fn covers_as_member(&self, topic: &Topic) -> (bool, usize) {
        let mut shared = self
            .permitted
            .iter()
            .filter(|it| it.is_shared() && !self.taken.contains(*it));
        (
            shared.any(|it| it.matches(topic.as_str())),
            self.permitted.len(),
        )
    }

    /// Estimated memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}
