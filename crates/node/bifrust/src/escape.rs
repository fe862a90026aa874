//! Keeps text that others have chosen from steering a terminal or forging a line, also in TOML.

use bifrust_text::escape::is_special;
pub(crate) use bifrust_text::escape::{json, lines, printable};

/// The same TOML without special characters in its strings and keys. It must not have comments.
pub(crate) fn toml(mut toml: &str) -> anyhow::Result<String> {
    let mut escaped = String::with_capacity(toml.len());
    while let Some(start) = toml.find(['"', '\'']) {
        let (before, rest) = toml.split_at(start);
        let (string, after) = rest.split_at(toml_string_length(rest.as_bytes()));
        escaped.push_str(before);
        if string.contains(is_special) {
            // Single quotes allow no escapes, so the string is written anew. One of JSON is also one of TOML.
            let text: toml::Value = string.parse()?;
            escaped.push_str(&json(&serde_json::to_string(&text)?));
        } else {
            escaped.push_str(string);
        }
        toml = after;
    }
    Ok(escaped + toml)
}

/// The number of bytes of the string with which `toml` begins, including its quotes.
fn toml_string_length(toml: &[u8]) -> usize {
    let quote = toml[0];
    let quotes_at = |at: usize| toml[at..].iter().take_while(|it| **it == quote).count();
    let delimiter = if quotes_at(0) >= 3 { 3 } else { 1 };
    let mut at = delimiter;
    while at < toml.len() {
        let quotes = quotes_at(at);
        if quotes >= delimiter {
            return at + quotes;
        }
        let is_escape = quote == b'"' && toml[at] == b'\\';
        at += 1 + usize::from(is_escape);
    }
    toml.len()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Special characters, and those that decide how a string is quoted.
    const TEXTS: &str = "[a é'''\"\"\"\\\\#\n\r\t\u{1b}\u{7f}\u{9b}\u{2028}\u{202e}\u{2066}]{0,6}";

    fn is_plain(text: &str) -> bool {
        (text.chars()).all(|char| matches!(char, '\n' | ' '..='~' | 'é'))
    }

    #[test]
    fn ordinary_toml_is_not_changed() {
        let text = "[a.\"b.c\"]\nd = ['e\"', \"\", \"\"\"'\"\"\"\"]\n";
        assert_eq!(toml(text).unwrap(), text);
    }

    proptest! {
        #[test]
        fn json_and_toml_lose_nothing(
            tables in prop::collection::btree_map(
                TEXTS,
                prop::collection::btree_map(TEXTS, prop::collection::vec(TEXTS, 0..3), 0..3),
                0..3,
            ),
        ) {
            type Tables = BTreeMap<String, BTreeMap<String, Vec<String>>>;
            let text = json(&serde_json::to_string_pretty(&tables).unwrap()).into_owned();
            prop_assert!(is_plain(&text), "{text:?}");
            prop_assert_eq!(&serde_json::from_str::<Tables>(&text).unwrap(), &tables);
            let text = toml(&toml::to_string(&tables).unwrap()).unwrap();
            prop_assert!(is_plain(&text), "{text:?}");
            prop_assert_eq!(&toml::from_str::<Tables>(&text).unwrap(), &tables);
        }
    }
}
