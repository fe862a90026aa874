//! Keeps a message short that quotes its input, because one name or value in a file can have megabytes.

use std::borrow::Cow;

/// Maximum length of a message that stays whole.
const WHOLE_BYTES_MAX: usize = 4 << 10;

/// What stays at each end of a longer message. Its beginning names the place of a mistake, and its end the remedy.
const END_BYTES: usize = 700;

/// The message, without its middle if it is very long.
pub fn brief(message: &str) -> Cow<'_, str> {
    if message.len() <= WHOLE_BYTES_MAX {
        return message.into();
    }
    let start = &message[..message.floor_char_boundary(END_BYTES)];
    let end = &message[message.ceil_char_boundary(message.len() - END_BYTES)..];
    let left_out = message.len() - start.len() - end.len();
    format!("{start}[... {left_out} bytes left out ...]{end}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_message_keeps_its_place_and_its_remedy() {
        let whole = "é".repeat(WHOLE_BYTES_MAX / 2);
        assert_eq!(brief(&whole), whole);
        let message = format!("line 17: {whole} is too long; use a shorter name.");
        let shown = brief(&message);
        assert!(shown.starts_with("line 17: éé") && shown.ends_with("; use a shorter name."));
        assert!(shown.len() < 3 * END_BYTES && shown.contains("bytes left out"));
    }
}
