//! Which topics a route passes on, and what they are called at the other side.

use bifrust_model::TopicFilter;
use bytestring::ByteString;

/// The topics of one filter.
#[derive(Clone, Debug)]
pub(crate) struct Mapping {
    /// What is subscribed to. It begins with `from`.
    pub(crate) filter: TopicFilter,
    /// The prefix that is removed.
    pub(crate) from: String,
    /// The prefix that takes its place.
    pub(crate) to: String,
    /// Whether the route subscribes with QoS 0.
    pub(crate) is_qos_0: bool,
}

impl Mapping {
    /// A filter for the topics that it produces.
    pub(crate) fn produced(&self) -> String {
        let rest = self.filter.as_str().strip_prefix(&self.from);
        format!("{}{}", self.to, rest.unwrap_or_default())
    }
}

/// The first mapping that matches a topic, and the topic's name at the other side; otherwise why it has none.
pub(crate) fn map<'a>(
    mappings: &'a [Mapping],
    topic: &ByteString,
) -> Result<(&'a Mapping, ByteString), &'static str> {
    let Some(mapping) = mappings.iter().find(|it| it.filter.matches(topic)) else {
        return Err(
            "the route has no filter for this topic; `bifrust-connect sessions` removes the subscription that its session has kept",
        );
    };
    if mapping.from == mapping.to {
        return Ok((mapping, topic.clone()));
    }
    // `a/#` also matches `a`.
    let mapped = topic
        .strip_prefix(&mapping.from)
        .map(|rest| [&mapping.to, rest].concat());
    let mapped = mapped.filter(|topic| !topic.is_empty());
    let mapped = mapped.ok_or("the topic has nothing behind the route's prefix")?;
    // Otherwise the other broker could forge the route's state and dead letters.
    if mapped.starts_with('$') && !mapping.produced().starts_with('$') {
        return Err(
            "without the route's prefix the topic begins with $, which no wildcard matches",
        );
    }
    Ok((mapping, mapped.into()))
}

/// Whether a topic can match both filters.
pub(crate) fn overlap(a: &str, b: &str) -> bool {
    let (mut a, mut b) = (a.split('/'), b.split('/'));
    loop {
        match (a.next(), b.next()) {
            (Some("#"), _) | (_, Some("#")) | (None, None) => return true,
            (Some(a), Some(b)) if a == b || a == "+" || b == "+" => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn filter(text: &str) -> TopicFilter {
        TopicFilter::new(text.into()).unwrap()
    }

    #[test]
    fn the_first_filter_that_matches_replaces_its_prefix() {
        let mapping = |from: &str, rest: &str, to: &str| Mapping {
            filter: filter(&format!("{from}{rest}")),
            from: from.to_owned(),
            to: to.to_owned(),
            is_qos_0: false,
        };
        let all = [
            mapping("", "a/b", "x/"),
            mapping("a/", "#", ""),
            mapping("", "c/+", ""),
        ];
        let mapped = |topic: &str| map(&all, &topic.into()).ok().map(|it| it.1.to_string());
        for (topic, expected) in [("a/b", "x/a/b"), ("a/c/d", "c/d"), ("c/1", "c/1")] {
            assert_eq!(mapped(topic).as_deref(), Some(expected));
        }
        assert_eq!(
            ["a", "a/", "d", "a/$connect"].map(mapped),
            [None, None, None, None]
        );
        assert!(map(&[mapping("a/", "$own/#", "")], &"a/$own/b".into()).is_ok());
        assert_eq!(all.each_ref().map(Mapping::produced), ["x/a/b", "#", "c/+"]);
    }

    proptest! {
        #[test]
        fn filters_overlap_if_a_topic_matches_both(
            a in "[ab+](/[ab+]){0,2}(/#)?", b in "[ab+](/[ab+]){0,2}(/#)?",
        ) {
            let mut topics = vec!["a".to_owned(), "b".to_owned()];
            for at in 0..6 {
                topics.extend(["a", "b"].map(|level| format!("{}/{level}", topics[at])));
            }
            let is_shared = topics.iter().any(|it| filter(&a).matches(it) && filter(&b).matches(it));
            prop_assert_eq!(overlap(&a, &b), is_shared);
        }
    }
}
