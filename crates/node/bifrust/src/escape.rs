//! Keeps text that others have chosen from steering a terminal or forging a line.
//!
//! Clients and tenants choose ids, names, topics and payloads. People see the special characters in them as `\n` or
//! `\u{202e}`. JSON and TOML get the escapes of their format, so that a parser reads the original text.

use std::borrow::Cow;
use std::fmt::{self, Write as _};

/// Control characters, Unicode's separators of lines and paragraphs, and the characters that change the direction of text.
fn is_special(char: char) -> bool {
    char.is_control()
        || matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Passes text on with its special characters escaped.
pub(crate) struct Escaping<W>(pub(crate) W);

impl<W: fmt::Write> fmt::Write for Escaping<W> {
    fn write_str(&mut self, mut text: &str) -> fmt::Result {
        while let Some((at, char)) = text.char_indices().find(|(_, char)| is_special(*char)) {
            write!(self.0, "{}{}", &text[..at], char.escape_default())?;
            text = &text[at + char.len_utf8()..];
        }
        self.0.write_str(text)
    }
}

/// Text for people that stays within its line.
pub(crate) fn printable(text: &str) -> String {
    let mut shown = Escaping(String::with_capacity(text.len()));
    let _ = shown.write_str(text); // a string takes everything
    shown.0
}

/// Text for people that keeps its tabs and line ends. Foreign text that must not start a line in it needs [`printable`].
pub(crate) fn lines(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for piece in text.split_inclusive(['\n', '\t']) {
        let words = (piece.strip_suffix("\r\n")).or_else(|| piece.strip_suffix(['\n', '\t']));
        let (words, end) = piece.split_at(words.unwrap_or(piece).len());
        shown.extend([&printable(words), end]);
    }
    shown
}

/// The same JSON without special characters in its strings.
pub(crate) fn json(json: &str) -> Cow<'_, str> {
    // Valid JSON has characters below the space only between its values, and the other special ones only in strings.
    let is_left = |char: char| char > ' ' && is_special(char);
    if !json.contains(is_left) {
        return json.into();
    }
    let mut escaped = String::with_capacity(json.len());
    for char in json.chars() {
        if is_left(char) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(char));
        } else {
            escaped.push(char);
        }
    }
    escaped.into()
}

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
    fn people_see_escapes_for_special_characters_only() {
        assert_eq!(
            printable("a\r\n\t\0\u{1b}\u{7f}\u{85}\u{61c}\u{200f}\u{2029}\u{202e}\u{2069}b"),
            r"a\r\n\t\u{0}\u{1b}\u{7f}\u{85}\u{61c}\u{200f}\u{2029}\u{202e}\u{2069}b"
        );
        let ordinary = "é \\ \"שלום\" 温度 👩\u{200d}🔧";
        assert_eq!(printable(ordinary), ordinary);
    }

    #[test]
    fn lines_keep_their_layout() {
        assert_eq!(lines("a\tb\r\n\nc\n"), "a\tb\r\n\nc\n");
        assert_eq!(lines("a\rb\u{1b}\n\u{202e}"), "a\\rb\\u{1b}\n\\u{202e}");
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
