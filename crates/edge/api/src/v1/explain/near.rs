//! Finds out why a topic filter nearly matches a topic.

use bifrust_model::TopicFilter;

/// Maximum length in bytes of topics and filters that are compared, because a client can have many filters.
const COMPARED_MAX: usize = 512;

/// Why the filter does not match the topic, if it comes close, and the rank of that mistake: lower is closer.
pub(super) fn miss(filter: &TopicFilter, topic: &str) -> Option<(u8, String)> {
    let plain = filter.plain();
    if plain.len().max(topic.len()) > COMPARED_MAX {
        return None;
    }
    let matches = |filter: &str, topic: &str| {
        TopicFilter::new(filter.into()).is_ok_and(|filter| filter.matches(topic))
    };
    let trimmed = |text: &str| text.split('/').map(str::trim).collect::<Vec<_>>().join("/");
    let why = if matches(&plain.to_lowercase(), &topic.to_lowercase()) {
        "differs in upper and lower case"
    } else if matches(plain.trim_matches('/'), topic.trim_matches('/')) {
        "differs in a slash at the start or the end"
    } else if matches(&trimmed(plain), &trimmed(topic)) {
        "differs in spaces"
    } else if matches(&plain.replace('*', "+"), topic) || matches(&plain.replace('*', "#"), topic) {
        "has *, which is no wildcard in MQTT: use + for one level and # for the rest"
    } else if (topic.strip_prefix('$'))
        .is_some_and(|rest| plain.starts_with(['+', '#']) && matches(plain, rest))
    {
        "begins with a wildcard, which never matches a topic that begins with $"
    } else if matches(&format!("{plain}/#"), topic) {
        return Some((
            1,
            "has too few levels: append /# to include those below".to_owned(),
        ));
    } else {
        return one_level(plain, topic).map(|why| (2, why));
    };
    Some((0, why.to_owned()))
}

/// The difference, if one level of several is wrong or the filter has one level too many.
fn one_level(filter: &str, topic: &str) -> Option<String> {
    let (mut levels, mut differences, mut equal) = (topic.split('/'), Vec::new(), 0);
    let mut is_open = false;
    for (at, wanted) in filter.split('/').enumerate() {
        is_open = wanted == "#";
        match levels.next() {
            _ if is_open => {}
            Some(level) if wanted == level || wanted == "+" => equal += 1,
            Some(level) => {
                differences.push(format!(
                    "has {wanted:?} at level {}, the topic has {level:?}",
                    at + 1
                ));
            }
            None => differences.push("has one level more than the topic".to_owned()),
        }
        if differences.len() > 1 {
            return None;
        }
    }
    let is_close = equal > 0 && (is_open || levels.next().is_none());
    differences.pop().filter(|_| is_close)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_mistakes_are_named_and_other_filters_are_not_close() {
        let why =
            |filter: &'static str, topic| miss(&TopicFilter::new(filter.into()).unwrap(), topic);
        for (filter, topic, expected) in [
            ("Home/+", "home/a", "case"),
            ("/home/a", "home/a", "slash"),
            ("$share/g/home/a ", "home/a", "spaces"),
            ("home/*", "home/a/b", "no wildcard"),
            ("#", "$SYS/a", "begins with $"),
            ("home/+", "home/a/b", "too few levels"),
            ("home/a/+", "home/a", "one level more"),
            ("home/b/#", "home/a/c/d", "\"b\" at level 2"),
        ] {
            let (_, why) = why(filter, topic).unwrap();
            assert!(why.contains(expected), "{filter}: {why}");
        }
        for filter in ["car", "car/b/c", "home/b", "car/#"] {
            assert_eq!(why(filter, "home/a/c"), None, "{filter}");
        }
    }
}
