//! Decodes a table of users, and names the other formats that people try to import.

use bifrust_text::text_file::{TextError, decode_text};

use super::Remarks;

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
pub(super) fn decode(bytes: Vec<u8>, remarks: &mut Remarks) -> Option<String> {
    if let Some((_, why)) = OTHER_FORMATS.iter().find(|it| bytes.starts_with(it.0)) {
        remarks.error(None, why);
        return None;
    }
    // UTF-16 without a byte-order mark can be valid UTF-8, with a zero byte in each character.
    let text = match bytes[..] {
        [0, ..] | [1..=0x7F, 0, ..] => Err(TextError::after("")),
        _ => decode_text(bytes),
    };
    text.inspect_err(|error| remarks.error(Some(error.line as u64), error.message))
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
