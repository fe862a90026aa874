//! Reads text files as editors save them: UTF-8 with or without a byte-order mark, or UTF-16 with
//! one.

/// The first invalid place in a text file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct TextError {
    /// The line number, starting at 1.
    pub line: usize,
    /// The error, and how to fix it.
    pub message: &'static str,
}

const NOT_UTF8: &str = "this line is not UTF-8: save the file in the encoding UTF-8";
const NOT_UTF16: &str = "this line is not UTF-16, although the file begins with the byte-order mark of UTF-16: save \
     the file in the encoding UTF-8";
const CUT: &str = "the file ends in the middle of a character, so its end is missing: restore the file, or complete \
     this line and what followed it";

/// Decodes the text of a file, without its byte-order mark.
pub fn decode_text(mut bytes: Vec<u8>) -> Result<String, TextError> {
    match bytes.as_slice() {
        [0xFF, 0xFE, units @ ..] => return decode_utf16(units, u16::from_le_bytes),
        [0xFE, 0xFF, units @ ..] => return decode_utf16(units, u16::from_be_bytes),
        [0xEF, 0xBB, 0xBF, ..] => drop(bytes.drain(..3)),
        _ => {}
    }
    String::from_utf8(bytes).map_err(|error| {
        let wrong = error.utf8_error();
        let before = error.as_bytes().get(..wrong.valid_up_to());
        TextError {
            line: 1 + count_line_ends(before.unwrap_or_default()),
            message: match wrong.error_len() {
                Some(_) => NOT_UTF8,
                None => CUT,
            },
        }
    })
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

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, TextError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(pairs.len());
    let fail = |text: &str, message| TextError {
        line: 1 + count_line_ends(text.as_bytes()),
        message,
    };
    for char in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        text.push(char.map_err(|_| fail(&text, NOT_UTF16))?);
    }
    if !rest.is_empty() {
        return Err(fail(&text, CUT));
    }
    Ok(text)
}

fn count_line_ends(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte == b'\n').count()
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
        assert_eq!(told(b"\xFF\xFE\n\0\0\xDC"), Err((2, NOT_UTF16)));
    }
}
