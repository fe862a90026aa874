//! Keeps text that others have chosen from steering a terminal or forging a line.
//!
//! Clients and tenants choose ids, names, topics and payloads. People see the special characters in them as `\n` or
//! `\u{202e}`. JSON gets the escapes of its format, so that a parser reads the original text.

use std::borrow::Cow;
use std::fmt::{self, Write as _};

/// Control characters, Unicode's separators of lines and paragraphs, and the characters that change the direction of text.
pub fn is_special(char: char) -> bool {
    char.is_control()
        || matches!(char, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Passes text on with its special characters escaped.
pub struct Escaping<W>(pub W);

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
pub fn printable(text: &str) -> String {
    let mut shown = Escaping(String::with_capacity(text.len()));
    let _ = shown.write_str(text); // a string takes everything
    shown.0
}

/// Text for people that keeps its tabs and line ends. Foreign text that must not start a line in it needs [`printable`].
pub fn lines(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for piece in text.split_inclusive(['\n', '\t']) {
        let words = (piece.strip_suffix("\r\n")).or_else(|| piece.strip_suffix(['\n', '\t']));
        let (words, end) = piece.split_at(words.unwrap_or(piece).len());
        shown.extend([&printable(words), end]);
    }
    shown
}

/// The same JSON without special characters in its strings.
pub fn json(json: &str) -> Cow<'_, str> {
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
