//! Suggestions for misspelled words.

/// The candidate closest to `word`, if it is similar enough. Case, `_` and `-` are ignored:
/// `max_topic_length` matches `MaxTopicLength`.
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = plain(word);
    let allowed = (word.chars().count() / 3).max(1);
    candidates
        .into_iter()
        .map(|candidate| (strsim::osa_distance(&word, &plain(candidate)), candidate))
        .filter(|(distance, _)| *distance <= allowed)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// The word without the differences that comparisons ignore.
pub fn plain(word: &str) -> String {
    word.chars()
        .filter(|char| !matches!(char, '_' | '-'))
        .flat_map(char::to_lowercase)
        .take(80)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_is_found_if_it_is_near() {
        let names = ["MaxTopicLength", "MaxTopicLevels", "tcp"];
        assert_eq!(nearest("MaxTopicLenght", names), Some("MaxTopicLength"));
        assert_eq!(nearest("max_topic_levels", names), Some("MaxTopicLevels"));
        assert_eq!(nearest("tpc", names), Some("tcp"));
        assert_eq!(nearest("pct", names), None);
        assert_eq!(nearest("tc", names), Some("tcp"));
        assert_eq!(nearest("colour", names), None);
    }
}
