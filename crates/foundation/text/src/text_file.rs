//! Reads text files as editors save them: UTF-8 with or without a byte-order mark, or UTF-16 with
//! one. Limits the size of files that are read whole.

use std::io::{self, Read};

/// The limit for a key, a secret or another small file.
const SMALL_BYTES_MAX: u64 = 4 << 20;

/// Reads a key, a secret or another small file. A wrong path may name a backup, or a device without an end.
pub fn read_small(file: impl Read) -> io::Result<Vec<u8>> {
    read_at_most(file, SMALL_BYTES_MAX)
}

/// Reads a whole file, or fails as soon as it exceeds the limit, which is a multiple of 1 MiB.
pub fn read_at_most(file: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        let mib = bytes_max >> 20;
        let message = format!("the file is larger than {mib} MiB; check that it is the right one");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// The first invalid place in a text file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct TextError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The error, and how to fix it.
    pub message: &'static str,
}

impl TextError {
    /// The error of a file whose encoding is wrong after this text.
    pub fn after(text: &str) -> Self {
        Self {
            line: 1 + text.matches('\n').count(),
            message: NOT_UTF8,
        }
    }
}

const NOT_UTF8: &str = "this line is not UTF-8: save the file as UTF-8";
const CUT: &str = "the file ends in the middle of a character, so its end is missing: restore the file, or complete \
     this line and what followed it";

/// Decodes the text of a file, without its byte-order mark.
pub fn decode_text(bytes: Vec<u8>) -> Result<String, TextError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    match is_malformed
        .then(|| text.split_once(char::REPLACEMENT_CHARACTER))
        .flatten()
    {
        None => Ok(text.into_owned()),
        // Saving such a file again would hide the loss.
        Some((before, "")) => Err(TextError {
            message: CUT,
            ..TextError::after(before)
        }),
        Some((before, _)) => Err(TextError::after(before)),
    }
}

/// Explains a syntax error at this byte where its line holds a character that word processors and web pages put in
/// place of a plain space or quote; empty otherwise.
pub fn explain_lookalike(text: &str, at: usize) -> String {
    const LOOKALIKES: &[char] = &[
        '\u{a0}', '\u{202f}', '\u{3000}', '\u{200b}', '\u{201c}', '\u{201d}', '\u{201e}',
        '\u{2018}', '\u{2019}',
    ];
    let (before, behind) = text.split_at_checked(at).unwrap_or((text, ""));
    let start = before.rsplit('\n').next().unwrap_or_default();
    let end = behind.split('\n').next().unwrap_or_default();
    match start
        .chars()
        .chain(end.chars())
        .find(|char| LOOKALIKES.contains(char))
    {
        Some(char) => format!(
            "; this line has the character U+{:04X}, which only looks like a plain space or quote: type a plain one",
            u32::from(char)
        ),
        None => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_the_same_in_each_encoding_that_the_file_names() {
        let text = "a = \"kühler\"\r\n# 🌡\n";
        let utf16 = |mark: u16, bytes: fn(u16) -> [u8; 2]| {
            let units = std::iter::once(mark).chain(text.encode_utf16());
            units.flat_map(bytes).collect::<Vec<u8>>()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xEF\xBB\xBF", text.as_bytes()].concat(),
            utf16(0xFEFF, u16::to_le_bytes),
            utf16(0xFEFF, u16::to_be_bytes),
        ] {
            assert_eq!(decode_text(bytes).as_deref(), Ok(text));
        }
    }

    #[test]
    fn a_file_may_reach_its_limit_but_not_exceed_it() {
        let whole = read_small(io::repeat(1).take(SMALL_BYTES_MAX)).unwrap();
        assert_eq!(whole.len() as u64, SMALL_BYTES_MAX);
        let error = read_small(io::repeat(1)).unwrap_err();
        assert!(error.to_string().contains("larger than 4 MiB"), "{error}");
    }

    #[test]
    fn characters_that_look_plain_are_named() {
        let text = "a = 1\nb =\u{a0}\"x\"\nc = \u{201c}x\u{201d}\n";
        let told = |at| explain_lookalike(text, at);
        assert_eq!(told(2), "");
        assert!(told(7).contains("U+00A0") && told(12).contains("U+00A0"));
        assert!(told(text.len() - 1).contains("U+201C"));
        assert_eq!(told(1000), "");
    }

    #[test]
    fn what_is_not_text_is_told_with_its_line() {
        let told = |bytes: &[u8]| decode_text(bytes.to_vec()).map_err(|e| (e.line, e.message));
        assert_eq!(told(b"a\nk\xFChler\n"), Err((2, NOT_UTF8)));
        assert_eq!(told(b"a\n\nk\xC3"), Err((3, CUT)));
        assert_eq!(told(b"\xFF\xFEa\0\n\0b"), Err((2, CUT)));
        assert_eq!(told(b"\xFF\xFE\n\0\0\xDCa\0"), Err((2, NOT_UTF8)));
    }
}
