//! Finds the encoding of a file, and decodes it.

use bifrust_providers::decode_text;

use super::{Lines, Remarks};

/// The characters of Windows-1252 from 0x80 to 0x9F. All its other bytes are the numbers of their characters.
const WINDOWS_1252: &str = "€\u{81}‚ƒ„…†‡ˆ‰Š‹Œ\u{8d}Ž\u{8f}\u{90}‘’“”•–—˜™š›œ\u{9d}žŸ";

const WORKBOOK: &str =
    "this is a workbook or an archive; save the sheet as CSV UTF-8, and import that file";

/// The beginnings of files that people mistake for a table of users.
const OTHER_FORMATS: [(&[u8], &str); 3] = [
    (b"PK\x03\x04", WORKBOOK),
    (b"\xD0\xCF\x11\xE0", WORKBOOK),
    (
        b"\x1F\x8B",
        "this is a compressed file, such as a backup of EMQX; only CSV and JSON can be imported",
    ),
];

/// The text of a file; `None` after an error.
pub(super) fn decode(mut bytes: Vec<u8>, remarks: &mut Remarks) -> Option<String> {
    if let Some((_, why)) = OTHER_FORMATS.iter().find(|it| bytes.starts_with(it.0)) {
        remarks.error(None, why);
        return None;
    }
    // UTF-16 without a byte-order mark shows in the zero byte of its first character.
    match bytes[..] {
        [1..=0x7F, 0, ..] => drop(bytes.splice(..0, [0xFF, 0xFE])),
        [0, 1..=0x7F, ..] => drop(bytes.splice(..0, [0xFE, 0xFF])),
        _ => {}
    }
    if is_legacy(&bytes) {
        let text: String = bytes.iter().map(|byte| of_windows_1252(*byte)).collect();
        let first = bytes.iter().position(|byte| !byte.is_ascii());
        remarks.warn(
            first.map(|position| Lines::new(&text).at(position)),
            "the file is not UTF-8, and is read as Windows-1252; check the names with special letters, or save the \
             file as CSV UTF-8",
        );
        return Some(text);
    }
    decode_text(bytes)
        .inspect_err(|error| remarks.error(Some(error.line as u64), error.message))
        .ok()
}

/// Where the text begins, if a file with these first four bytes may be UTF-8.
pub(super) fn start_of_utf8(first: &[u8]) -> Option<u64> {
    match first {
        [0, ..] | [_, 0, ..] => None,
        [0xEF, 0xBB, 0xBF, ..] => Some(3),
        _ => (OTHER_FORMATS.iter().all(|it| !first.starts_with(it.0))).then_some(0),
    }
}

/// The text of a piece of a file, without a character that goes on in the next piece; `None` if the piece is not UTF-8.
pub(super) fn utf8(bytes: &[u8], ends_file: bool) -> Option<&str> {
    match std::str::from_utf8(bytes) {
        Err(error) if !ends_file && error.error_len().is_none() => {
            std::str::from_utf8(&bytes[..error.valid_up_to()]).ok()
        }
        text => text.ok(),
    }
}

/// Whether the bytes have an encoding with one byte per character. A file that also has characters of UTF-8 is damaged,
/// and no encoding would read all its names correctly.
fn is_legacy(bytes: &[u8]) -> bool {
    !matches!(bytes, [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..])
        && !bytes.is_ascii()
        && bytes.utf8_chunks().all(|chunk| chunk.valid().is_ascii())
}

fn of_windows_1252(byte: u8) -> char {
    let special = (0x80..0xA0)
        .contains(&byte)
        .then(|| usize::from(byte - 0x80));
    (special.and_then(|index| WINDOWS_1252.chars().nth(index))).unwrap_or_else(|| byte.into())
}
