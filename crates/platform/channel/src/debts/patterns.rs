//! A set of topics in bounded memory. The set may come to contain more topics than were added, but never fewer.
//!
//! A pattern is a topic that may have the wildcards of a topic filter. Here they also stand for a leading `$`.

use std::collections::BTreeSet;

/// Maximum number of patterns. Each subscription of the tenant is compared with all of them.
const PATTERNS_MAX: usize = 16;

/// Maximum length of a pattern in bytes.
const LENGTH_MAX: usize = 128;

/// The pattern of all topics.
pub(super) const ANY: &str = "#";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Patterns(Vec<String>);

impl Patterns {
    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Whether the set has all topics of a pattern.
    pub(super) fn covers(&self, pattern: &str) -> bool {
        self.iter().any(|own| covers(own, pattern))
    }

    /// Whether a topic filter matches any topic of the set.
    pub(super) fn overlaps(&self, filter: &str) -> bool {
        self.iter().any(|own| overlaps(own, filter))
    }

    pub(super) fn add(&mut self, pattern: &str) {
        if self.covers(pattern) {
            return;
        }
        self.replace_covered(pattern);
        if self.0.len() > PATTERNS_MAX {
            self.replace_covered(&self.narrowest_join());
        }
    }

    fn replace_covered(&mut self, pattern: &str) {
        let pattern = shortened(pattern);
        self.0.retain(|own| !covers(&pattern, own));
        self.0.push(pattern);
    }

    /// The join of two patterns that keeps the most levels, and then replaces the most patterns. The topics of a fleet
    /// thus become `devices/+/state`, which spares the subscribers of `devices/7/commands`.
    fn narrowest_join(&self) -> String {
        let joins = (self.iter().enumerate())
            .flat_map(|(at, one)| self.iter().take(at).map(move |other| join(one, other)));
        let joins: BTreeSet<_> = joins.collect();
        let narrowest = joins.into_iter().max_by_key(|joined| {
            let names = joined.split('/').filter(|it| !matches!(*it, "+" | "#"));
            let replaced = self.iter().filter(|own| covers(joined, own));
            (names.count(), replaced.count())
        });
        narrowest.unwrap_or_else(|| ANY.to_owned())
    }
}

/// Replaces the levels beyond [`LENGTH_MAX`] by `#`.
fn shortened(pattern: &str) -> String {
    if pattern.len() <= LENGTH_MAX {
        return pattern.to_owned();
    }
    let mut head = pattern.bytes().take(LENGTH_MAX - 1);
    let slash = head.rposition(|byte| byte == b'/');
    let kept = slash.and_then(|at| pattern.get(..=at));
    [kept.unwrap_or_default(), ANY].concat()
}

/// The levels of two patterns side by side, until both have ended.
fn level_pairs<'a>(one: &'a str, other: &'a str) -> impl Iterator<Item = [Option<&'a str>; 2]> {
    let (mut one, mut other) = (one.split('/'), other.split('/'));
    std::iter::repeat_with(move || [one.next(), other.next()]).take_while(|it| *it != [None; 2])
}

fn covers(wide: &str, narrow: &str) -> bool {
    for pair in level_pairs(wide, narrow) {
        match pair {
            [Some("#"), _] => break,
            [Some("+"), Some(level)] if level != "#" => {}
            [one, other] if one == other => {}
            _ => return false,
        }
    }
    true
}

fn overlaps(pattern: &str, filter: &str) -> bool {
    if pattern.starts_with('$') && filter.starts_with(['+', '#']) {
        return false; // MQTT-4.7.2-1
    }
    for pair in level_pairs(pattern, filter) {
        match pair {
            [Some("#"), _] | [_, Some("#")] => break,
            [Some(one), Some(other)] if one == other || one == "+" || other == "+" => {}
            _ => return false,
        }
    }
    true
}

/// The narrowest pattern that covers two others.
fn join(one: &str, other: &str) -> String {
    let mut levels = Vec::new();
    for pair in level_pairs(one, other) {
        match pair {
            [Some("#") | None, _] | [_, Some("#") | None] => {
                levels.push("#");
                break;
            }
            [Some(one), Some(other)] => levels.push(if one == other { one } else { "+" }),
        }
    }
    levels.join("/")
}

#[cfg(test)]
mod tests {
    use bifrust_model::TopicFilter;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_topics_of_a_fleet_lose_only_the_level_that_names_the_device() {
        let mut patterns = Patterns::default();
        patterns.add("alarms/1");
        for device in 0..100 {
            patterns.add(&format!("devices/{device}/state"));
            patterns.add(&format!("devices/{device}/log"));
        }
        patterns.0.sort();
        assert_eq!(patterns.0, ["alarms/1", "devices/+/log", "devices/+/state"]);
    }

    proptest! {
        #[test]
        fn no_topic_is_forgotten_and_few_short_topics_are_exact(
            topics in vec("[$ab](/([a-c]?|[ab]|é{40})){0,4}", 0..40),
            filters in vec("#|[$ab+](/[a-c+]?){0,3}(/#)?", 10),
        ) {
            let mut patterns = Patterns::default();
            for topic in &topics {
                patterns.add(topic);
            }
            prop_assert!(patterns.0.len() <= PATTERNS_MAX);
            prop_assert!(patterns.iter().all(|it| it.len() <= LENGTH_MAX));
            prop_assert!(topics.iter().all(|it| patterns.covers(it) && patterns.overlaps(it)));
            let is_exact = topics.len() <= PATTERNS_MAX && topics.iter().all(|it| it.len() <= LENGTH_MAX);
            for filter in filters {
                let filter = TopicFilter::new(filter.into()).unwrap();
                let matches = topics.iter().any(|topic| filter.matches(topic));
                if matches || is_exact {
                    prop_assert_eq!(patterns.overlaps(filter.as_str()), matches, "{}", filter);
                }
            }
        }
    }
}
