//! Finds the topics that match a filter by a skip-scan over topics in level order.
//!
//! For the bytes of any topic, the filter tells whether it matches, or where the next matching
//! topic can be. So a scan visits only existing branches and matching topics.

use smallvec::SmallVec;

use super::{END, FIRST, level, push_level};

/// The levels of a filter.
#[derive(Debug)]
pub struct FilterLevels<'f>(SmallVec<Level<'f>, 8>);

#[derive(Clone, Copy, Debug)]
enum Level<'f> {
    Multi,
    Single,
    Name(&'f [u8]),
}

/// The result of comparing a topic with a filter.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// The topic matches.
    Matches,
    /// The topic does not match. The next one that can match is at or after the bytes in `from`.
    Skip,
    /// No later topic matches.
    End,
}

impl<'f> FilterLevels<'f> {
    /// The levels of a filter, which must not have a shared prefix.
    pub fn new(plain: &'f str) -> Self {
        let levels = plain.split('/').map(|text| match text {
            "#" => Level::Multi,
            "+" => Level::Single,
            name => Level::Name(level(name)),
        });
        Self(levels.collect())
    }

    /// Writes the common first bytes of all matching topics, which are the start of the scan.
    pub fn first(&self, from: &mut Vec<u8>) {
        from.clear();
        for level in &self.0 {
            match level {
                Level::Name(name) => push_level(from, name),
                Level::Multi | Level::Single => break,
            }
        }
    }

    /// Compares the topic with these bytes. [`Step::Skip`] always leads past them.
    pub fn step(&self, topic: &[u8], from: &mut Vec<u8>) -> Step {
        // The start of the current level, and the end of the deepest level that a `+` has matched.
        let mut at = 0;
        let mut retry = None;
        for (index, level) in self.0.iter().enumerate() {
            let is_wild = !matches!(level, Level::Name(_));
            if index == 0 && is_wild && topic.first() == Some(&b'$') {
                // MQTT-4.7.2-1: skip all topics that start with `$`.
                return skip(from, &[], &[b'$' + 1]);
            }
            let (path, rest) = topic.split_at(at.min(topic.len()));
            let end = rest.iter().position(|byte| *byte == END);
            let name = &rest[..end.unwrap_or(rest.len())];
            let is_over = name.is_empty();
            match level {
                Level::Multi => return Step::Matches,
                // The topic is shorter than the filter; the topics below it come next.
                Level::Single if is_over => return skip(from, path, &[FIRST]),
                Level::Name(wanted) if is_over => {
                    skip(from, path, wanted);
                    from.push(END);
                    return Step::Skip;
                }
                Level::Single => retry = Some(at + name.len()),
                Level::Name(wanted) => match name.cmp(wanted) {
                    std::cmp::Ordering::Less => {
                        skip(from, path, wanted);
                        from.push(END);
                        return Step::Skip;
                    }
                    std::cmp::Ordering::Equal => {}
                    std::cmp::Ordering::Greater => return next_sibling(topic, retry, from),
                },
            }
            at += name.len() + 1;
        }
        if topic.get(at) == Some(&END) {
            Step::Matches
        } else {
            // The topic is below a level at which the filter ends.
            next_sibling(topic, retry, from)
        }
    }
}

/// Skips everything at and below the level that the deepest `+` has matched.
fn next_sibling(topic: &[u8], retry: Option<usize>, from: &mut Vec<u8>) -> Step {
    match retry {
        Some(end) => skip(from, topic.get(..end).unwrap_or(topic), &[FIRST]),
        None => Step::End,
    }
}

fn skip(from: &mut Vec<u8>, path: &[u8], level: &[u8]) -> Step {
    from.clear();
    from.extend_from_slice(path);
    from.extend_from_slice(level);
    Step::Skip
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::TopicFilter;
    use crate::levels::push_name;

    fn encoded(name: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        push_name(&mut bytes, name);
        bytes
    }

    fn names(levels: &'static str) -> impl Strategy<Value = String> {
        prop::collection::vec(levels, 1..=4).prop_map(|levels| levels.join("/"))
    }

    fn filters() -> impl Strategy<Value = TopicFilter> {
        (names("[ab!]{0,2}|\\+|\\$s|\u{1}"), any::<bool>()).prop_filter_map(
            "no filter",
            |(name, multi)| {
                let tail = if multi { "/#" } else { "" };
                TopicFilter::new(format!("{name}{tail}").into()).ok()
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1_000))]

        #[test]
        fn a_walk_finds_what_matches_and_never_goes_back(
            filter in filters(),
            topics in prop::collection::btree_set(names("[ab!]{0,2}|\\$s|\u{1}"), 0..40),
        ) {
            let rows: std::collections::BTreeMap<_, _> =
                topics.iter().map(|topic| (encoded(topic), topic)).collect();
            let levels = FilterLevels::new(filter.plain());
            let mut from = Vec::new();
            levels.first(&mut from);
            let first = from.clone();
            let mut found = Vec::new();
            while let Some((topic, name)) = rows.range(from.clone()..).next() {
                match levels.step(topic, &mut from) {
                    Step::Matches => {
                        prop_assert!(topic.starts_with(&first));
                        found.push(*name);
                        from = [&topic[..], &[0]].concat();
                    }
                    Step::Skip => prop_assert!(from > *topic),
                    Step::End => break,
                }
            }
            let expected: Vec<_> = rows.values().copied().filter(|name| filter.matches(name)).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
