//! Parses JSON that others have written.
//!
//! Cargo turns on a feature of `serde_json` for a whole program if any dependency asks for it, so a program that embeds
//! the broker may have `raw_value`. With that feature, `serde_json::Value` parses the string of a member with a certain
//! name as JSON, with a new limit of depth, and a few kilobytes can overflow the stack. A text with such a member is
//! therefore refused before it is parsed.

use serde::Deserialize;
use serde::de::Error as _;

/// The start of the names that have a special meaning for `serde_json`.
const RESERVED: &str = "$serde_json::private::";

/// Parses like `serde_json::from_slice`. Use this for text from outside if `T` contains a `serde_json::Value`.
pub fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> serde_json::Result<T> {
    check(json)?;
    serde_json::from_slice(json)
}

/// Fails if a member has a reserved name. For callers that need a parser of their own; checks no syntax.
pub fn check(json: &[u8]) -> serde_json::Result<()> {
    let mut rest = json;
    while let Some(start) = rest.iter().position(|byte| *byte == b'"') {
        let string = &rest[start + 1..];
        rest = after_string(string);
        if rest.trim_ascii_start().starts_with(b":") && is_reserved(string) {
            let why = format!("the name of a member must not begin with {RESERVED}");
            return Err(serde_json::Error::custom(why));
        }
    }
    Ok(())
}

/// What follows the closing quote of a string.
fn after_string(mut string: &[u8]) -> &[u8] {
    loop {
        string = match string {
            [] => return string,
            [b'"', rest @ ..] => return rest,
            [b'\\', _, rest @ ..] | [_, rest @ ..] => rest,
        };
    }
}

/// Whether a string begins with [`RESERVED`]. Each character can also be written as `\uXXXX`.
fn is_reserved(string: &[u8]) -> bool {
    let rest = RESERVED.bytes().try_fold(string, |string, wanted| {
        string.strip_prefix(&[wanted]).or_else(|| {
            let (digits, rest) = string.strip_prefix(b"\\u")?.split_at_checked(4)?;
            let code = u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
            (code == wanted).then_some(rest)
        })
    });
    rest.is_some()
}

/// Also run these tests with `--features serde_json/raw_value`.
#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NAME: &str = "$serde_json::private::RawValue";

    #[test]
    fn json_that_is_nested_in_strings_does_not_overflow_the_stack() {
        let (open, close) = ("[".repeat(120), "]".repeat(120));
        let mut text = "1".to_owned();
        for _ in 0..100 {
            let inner = text.replace('\\', r"\u005c").replace('"', r"\u0022");
            text = format!(r#"{open}{{"{NAME}":"{inner}"}}{close}"#);
        }
        let thread = std::thread::Builder::new().stack_size(1 << 20);
        let parsing = thread.spawn(move || parse::<Value>(text.as_bytes()).map(drop));
        let error = parsing.unwrap().join().unwrap().unwrap_err();
        assert!(error.to_string().contains(RESERVED), "{error}");
    }

    #[test]
    fn a_reserved_name_is_found_in_any_spelling_and_place() {
        let mut names = vec![NAME.to_owned()];
        for (at, byte) in NAME.bytes().enumerate() {
            let (before, after) = (&NAME[..at], &NAME[at + 1..]);
            names.push(format!("{before}\\u{byte:04x}{after}"));
            names.push(format!("{before}\\u{byte:04X}{after}"));
        }
        for name in names {
            for before in ["1", r#""a""#, r#""\"""#, r#""\\""#, r#"{"\\\"":":"}"#] {
                let text = format!("[{before},{{\"{name}\" \r\n\t:\"1\"}}]");
                let error = parse::<Value>(text.as_bytes()).unwrap_err();
                assert!(error.to_string().contains(RESERVED), "{text}: {error}");
            }
        }
    }

    #[test]
    fn other_names_and_all_values_are_accepted() {
        let quoted = json!({NAME: "1"}).to_string();
        let value = json!({"$serde_json": NAME, "a": [NAME, quoted], format!("\"{NAME}"): 1});
        assert_eq!(parse::<Value>(value.to_string().as_bytes()).unwrap(), value);
    }

    #[test]
    fn a_text_that_is_cut_off_is_an_error() {
        let text = br#"{"\u0024serde\\":"a"}"#;
        for length in 0..text.len() {
            assert!(parse::<Value>(&text[..length]).is_err(), "{length}");
        }
    }
}
