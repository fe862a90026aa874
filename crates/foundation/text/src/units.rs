//! Sizes and durations with a unit, such as `4MB` and `30d`.
//!
//! Config keys, settings and quotas are whole numbers of one [`Unit`]. A text with a unit is converted where it is entered,
//! so stored data, JSON output and other nodes only ever see the number.

use std::time::Duration;

use crate::time::{self, DurationError};

/// The units of sizes, with the power of two that each stands for. `MB` means `MiB`, as it does in the configs of EMQX,
/// NATS and PostgreSQL, so that a value that is copied from there keeps its meaning.
const SIZES: [(&str, u32); 9] = [
    ("B", 0),
    ("KB", 10),
    ("KiB", 10),
    ("MB", 20),
    ("MiB", 20),
    ("GB", 30),
    ("GiB", 30),
    ("TB", 40),
    ("TiB", 40),
];

/// The endings of the names of config keys and settings that are sizes or durations.
const ENDINGS: [(&str, Unit); 8] = [
    ("_bytes", Unit::Bytes),
    ("Bytes", Unit::Bytes),
    ("Length", Unit::Bytes),
    ("BandWidth", Unit::Bytes),
    ("_seconds", Unit::Seconds),
    ("Seconds", Unit::Seconds),
    ("_ms", Unit::Milliseconds),
    ("Milliseconds", Unit::Milliseconds),
];

/// What the number of a size or a duration counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Bytes, or bytes per second.
    Bytes,
    /// Seconds.
    Seconds,
    /// Milliseconds.
    Milliseconds,
}

/// Why a text is not a size or a duration. The message follows the text in a sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// The text has only digits.
    #[error("has no unit; add one, or write the number without quotes")]
    Missing,
    /// A size was expected.
    #[error("is not a size; the units are B, KB, MB, GB and TB, or KiB to TiB")]
    NoSize,
    /// A duration was expected.
    #[error("is not a duration; the units are ms, s, m, h, d and w")]
    NoDuration,
    /// The text would have to be rounded.
    #[error("is not a whole number of {}", .0.name())]
    Fraction(Unit),
    /// The number does not fit into 64 bits.
    #[error("is too large")]
    TooLarge,
}

impl Unit {
    /// The unit of the config key or setting with this name; `None` if it is neither a size nor a duration.
    pub fn of_name(name: &str) -> Option<Self> {
        let found = ENDINGS.iter().find(|(ending, _)| name.ends_with(ending));
        found.map(|(_, unit)| *unit)
    }

    /// The name of the unit, in the plural.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bytes => "bytes",
            Self::Seconds => "seconds",
            Self::Milliseconds => "milliseconds",
        }
    }

    /// Converts a text such as `4MB`, `1.5GiB`, `30d` or `1h30m` to a number of this unit.
    pub fn parse(self, text: &str) -> Result<u64, UnitError> {
        let text = text.trim();
        if is_digits(text) {
            return Err(UnitError::Missing);
        }
        let (amount, per_unit) = match self {
            Self::Bytes => size(text)?,
            Self::Seconds => (duration(text)?.as_nanos(), 1_000_000_000),
            Self::Milliseconds => (duration(text)?.as_nanos(), 1_000_000),
        };
        if !amount.is_multiple_of(per_unit) {
            return Err(UnitError::Fraction(self));
        }
        u64::try_from(amount / per_unit).map_err(|_| UnitError::TooLarge)
    }

    /// Like [`Self::parse`], but also accepts a number without a unit. Flags and environment variables need that, because
    /// they have no quotes that tell numbers from texts.
    pub fn parse_argument<T: TryFrom<u64>>(self, text: &str) -> Result<T, String> {
        let number = text.parse().or_else(|_| match self.parse(text) {
            Err(UnitError::Missing) => text.trim().parse().map_err(|_| UnitError::TooLarge),
            parsed => parsed,
        });
        number
            .and_then(|number| T::try_from(number).map_err(|_| UnitError::TooLarge))
            .map_err(|error| format!("{text:?} {error}"))
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The bytes of a size, as the numerator and the denominator of a fraction.
fn size(text: &str) -> Result<(u128, u128), UnitError> {
    let number = text.trim_end_matches(|it: char| it.is_ascii_alphabetic());
    let unit = &text[number.len()..];
    // `Mb` usually means megabits, so it is refused instead of being read as eight times as much.
    let may_be_bits = unit.ends_with('b') && unit.starts_with(char::is_uppercase);
    let known = SIZES.iter().find(|it| it.0.eq_ignore_ascii_case(unit));
    let (_, power) = known.filter(|_| !may_be_bits).ok_or(UnitError::NoSize)?;
    scale(number.trim_end(), 1 << power)
}

/// Multiplies a decimal number such as `1.5` by `factor`, and returns the numerator and the denominator of the product.
pub(crate) fn scale(number: &str, factor: u128) -> Result<(u128, u128), UnitError> {
    let (whole, decimals) = number.split_once('.').unwrap_or((number, "0"));
    if !is_digits(whole) || !is_digits(decimals) {
        return Err(UnitError::NoSize);
    }
    let digits = format!("{whole}{decimals}").parse::<u128>().ok();
    let numerator = digits.and_then(|digits| digits.checked_mul(factor));
    let places = u32::try_from(decimals.len()).ok();
    let denominator = places.and_then(|places| 10_u128.checked_pow(places));
    numerator.zip(denominator).ok_or(UnitError::TooLarge)
}

fn duration(text: &str) -> Result<Duration, UnitError> {
    // `5M` would be read as five months, although minutes or megabytes are more likely meant.
    if text.contains('M') {
        return Err(UnitError::NoDuration);
    }
    time::parse_duration(text).map_err(|error| match error {
        DurationError::TooLong => UnitError::TooLarge,
        DurationError::Form => UnitError::NoDuration,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_become_numbers_of_their_unit() {
        for (unit, text, expected) in [
            (Unit::Bytes, "4MB", 4 << 20),
            (Unit::Bytes, "768 MiB", 768 << 20),
            (Unit::Bytes, "64kb", 64 << 10),
            (Unit::Bytes, "1.5GB", 3 << 29),
            (Unit::Bytes, "7B", 7),
            (Unit::Seconds, "30d", 2_592_000),
            (Unit::Seconds, "1h30m", 5400),
            (Unit::Seconds, "2000ms", 2),
            (Unit::Milliseconds, "1.5s", 1500),
        ] {
            assert_eq!(unit.parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_text_is_refused_instead_of_being_guessed_or_rounded() {
        for (unit, text, expected) in [
            (Unit::Bytes, "30d", UnitError::NoSize),
            (Unit::Bytes, "4M", UnitError::NoSize),
            (Unit::Bytes, "10Mb", UnitError::NoSize),
            (Unit::Bytes, "-4MB", UnitError::NoSize),
            (Unit::Bytes, "1,5MB", UnitError::NoSize),
            (Unit::Bytes, "MB", UnitError::NoSize),
            (Unit::Bytes, "", UnitError::NoSize),
            (Unit::Bytes, "4096", UnitError::Missing),
            (Unit::Bytes, "0.1KB", UnitError::Fraction(Unit::Bytes)),
            (Unit::Bytes, "16777216TB", UnitError::TooLarge),
            (Unit::Seconds, "4MB", UnitError::NoDuration),
            (Unit::Seconds, "5M", UnitError::NoDuration),
            (Unit::Seconds, "500ms", UnitError::Fraction(Unit::Seconds)),
            (Unit::Seconds, "99999999999999999999d", UnitError::TooLarge),
        ] {
            assert_eq!(unit.parse(text), Err(expected), "{text}");
        }
    }

    #[test]
    fn an_argument_needs_no_unit_and_must_fit_its_type() {
        assert_eq!(Unit::Seconds.parse_argument("90"), Ok(90_u16));
        assert_eq!(Unit::Seconds.parse_argument("2m"), Ok(120_u16));
        let error = Unit::Seconds.parse_argument::<u16>("1d").unwrap_err();
        assert_eq!(error, "\"1d\" is too large");
    }
}
