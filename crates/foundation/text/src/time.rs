//! Reads and writes times and durations. Configs, commands and the API all use this module, so they accept the same forms.
//!
//! Times are converted through [`DateTime`], because [`jiff::Timestamp`] ends a day before `9999-12-31T23:59:59Z`, which
//! people write for "never".

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::SignedDuration;
use jiff::civil::{DateTime, Time, datetime};
use jiff::fmt::friendly::SpanParser;
use jiff::fmt::temporal::Pieces;

use crate::units::{UnitError, scale};

const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
/// 30.44 days.
const MONTH_SECONDS: i64 = 2_630_016;
/// 365.25 days.
const YEAR_SECONDS: i64 = 31_557_600;

/// A text is not a time. The message says what to write instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "write a date or a time since 1970, as in 2030-01-31, 2030-01-31T12:00:00Z or 2030-01-31T13:00:00+01:00"
)]
pub struct TimeError;

/// A text is not a duration, or is too long a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    /// A number or a unit is missing or wrong.
    #[error("write a duration with its unit, as in 30s, 1h30m or 7d")]
    Form,
    /// The seconds do not fit into 64 bits.
    #[error("the duration is too long")]
    TooLong,
}

/// Reads a time in RFC 3339 with any offset, or a date, which stands for its start in UTC. A space may replace the `T`.
///
/// A time of day without `Z` or an offset is refused, because its writer may mean local time.
pub fn parse(text: &str) -> Result<SystemTime, TimeError> {
    // RFC 3339 allows a fraction of any length, but `jiff` reads only up to nine digits.
    let text = text.split_once('.').map_or_else(
        || text.to_owned(),
        |(whole, rest)| {
            let offset = rest.trim_start_matches(|it: char| it.is_ascii_digit());
            format!(
                "{whole}.{:0<9.9}{offset}",
                &rest[..rest.len() - offset.len()]
            )
        },
    );
    let pieces = Pieces::parse(&text).map_err(|_| TimeError)?;
    // ISO 8601 also allows `20300131`, which may as well be a number that lacks its unit.
    if text.get(4..5) != Some("-") || pieces.time_zone_annotation().is_some() {
        return Err(TimeError);
    }
    let (time, offset) = match (pieces.time(), pieces.to_numeric_offset()) {
        (Some(time), Some(offset)) => (time, offset.seconds()),
        (None, None) => (Time::midnight(), 0),
        _ => return Err(TimeError),
    };
    let local = pieces.date().to_datetime(time).duration_since(EPOCH);
    let since = local - SignedDuration::from_secs(offset.into());
    let since = since.min(DateTime::MAX.duration_since(EPOCH));
    Ok(UNIX_EPOCH + Duration::try_from(since).map_err(|_| TimeError)?)
}

/// Whether a text is a time in the form that every reader of RFC 3339 accepts: with `T` and seconds, and in UTC.
pub fn is_plain_utc(text: &str) -> bool {
    let has = |at, separator| text.as_bytes().get(at) == Some(&separator);
    let is_complete = has(10, b'T') && has(13, b':') && has(16, b':') && !text.contains(',');
    is_complete && (text.ends_with('Z') || text.ends_with("+00:00")) && parse(text).is_ok()
}

/// Like [`parse`], but returns the time that has passed since 1970.
pub fn parse_since_1970(text: &str) -> Result<Duration, TimeError> {
    (parse(text)?.duration_since(UNIX_EPOCH)).map_err(|_| TimeError)
}

/// The date and the time of day in UTC. Times before 1970 and after 9999 become the nearest time in between.
pub fn utc(time: SystemTime) -> DateTime {
    EPOCH.saturating_add(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// Writes a time as in `2030-01-31T12:00:00Z`.
pub fn format_seconds(time: SystemTime) -> String {
    format!("{:.0}Z", utc(time))
}

/// Writes a time as in `2030-01-31T12:00:00.000Z`.
pub fn format_millis(time: SystemTime) -> String {
    format!("{:.3}Z", utc(time))
}

/// Writes a time as in `2030-01-31T12:00:00.000000Z`.
pub fn format_micros(time: SystemTime) -> String {
    format!("{:.6}Z", utc(time))
}

/// The time this many seconds after the start of 1970, but no later than the year 9999.
pub fn from_seconds(seconds: u64) -> SystemTime {
    let latest = DateTime::MAX.duration_since(EPOCH).unsigned_abs();
    UNIX_EPOCH + Duration::from_secs(seconds).min(latest)
}

/// Reads a duration such as `30s`, `1h30m`, `1.5d` or `2 weeks`. A month has 30.44 days, and a year 365.25.
///
/// The parts are added up here, because [`SpanParser`] refuses fractions of days, and parts that are out of order. Stored
/// configs may have both.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let mut rest = text.trim();
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    let mut nanos = 0_u128;
    loop {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic).unwrap_or(rest.len()));
        rest = tail.trim_start_matches(char::is_alphabetic);
        let unit = unit_nanos(&tail[..tail.len() - rest.len()]).ok_or(DurationError::Form)?;
        let number = number.replace(char::is_whitespace, "");
        let (numerator, denominator) = scale(&number, unit).map_err(|error| match error {
            UnitError::TooLarge => DurationError::TooLong,
            _ => DurationError::Form,
        })?;
        nanos = nanos.saturating_add(numerator / denominator);
        if nanos > Duration::MAX.as_nanos() {
            return Err(DurationError::TooLong);
        }
        if rest.is_empty() {
            return Ok(Duration::from_nanos_u128(nanos));
        }
    }
}

/// The length of the unit with this name, such as `h` or `weeks`.
fn unit_nanos(name: &str) -> Option<u128> {
    let name = if name == "M" { "month" } else { name };
    let one = SpanParser::new().parse_span(format!("1{name}")).ok()?;
    let length = match (one.get_years(), one.get_months()) {
        (0, 0) => (one.to_duration(jiff::SpanRelativeTo::days_are_24_hours())).ok()?,
        (0, _) => SignedDuration::from_secs(MONTH_SECONDS),
        _ => SignedDuration::from_secs(YEAR_SECONDS),
    };
    length.as_nanos().try_into().ok()
}

/// Writes a duration as in `1m 30s` or `1month 2days 12h`, with the months and years of [`parse_duration`].
pub fn format_duration(duration: Duration) -> String {
    let (mut rest, mut parts) = (duration.as_nanos(), Vec::new());
    for name in ["year", "month", "day", "h", "m", "s", "ms", "us", "ns"] {
        if let Some(unit) = unit_nanos(name).filter(|unit| *unit <= rest) {
            let count = rest / unit;
            let plural = if count > 1 && name.len() > 2 { "s" } else { "" };
            parts.push(format!("{count}{name}{plural}"));
            rest %= unit;
        }
    }
    if parts.is_empty() {
        return "0s".to_owned();
    }
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = 1_896_091_200;

    #[test]
    fn a_time_has_any_offset_and_a_date_begins_in_utc() {
        for (text, millis) in [
            ("2030-01-31T12:00:00Z", NOON * 1000),
            ("2030-01-31 12:00:00+00:00", NOON * 1000),
            ("2030-01-31T13:00:00+01:00", NOON * 1000),
            ("2030-01-31t06:30:00.25-05:30", NOON * 1000 + 250),
            ("2030-01-31", (NOON - 12 * 3600) * 1000),
            ("2030-01-31T12:00:00.123456789999Z", NOON * 1000 + 123),
            ("2030-01-31T11:59:60Z", (NOON - 1) * 1000),
            ("1970-01-01T00:00:00Z", 0),
            ("9999-12-31T23:59:59Z", 253_402_300_799_000),
            ("9999-12-31T23:59:59-01:00", 253_402_300_799_999),
        ] {
            let since = parse_since_1970(text).map(|it| it.as_millis());
            assert_eq!(since, Ok(millis.into()), "{text}");
        }
        for text in [
            "",
            "tomorrow",
            "20300131",
            "2030-02-30",
            "2030-01-31T12:00:00",
            "2030-01-31[Asia/Tokyo]",
            "1970-01-01T00:00:00+01:00",
        ] {
            assert_eq!(parse(text), Err(TimeError), "{text}");
        }
    }

    #[test]
    fn only_complete_times_in_utc_are_plain() {
        for end in ["T12:00:00Z", "T12:00:00.25Z", "T12:00:00+00:00"] {
            assert!(is_plain_utc(&format!("2030-01-31{end}")), "{end}");
        }
        for end in [
            "",
            " 12:00:00Z",
            "T12:00Z",
            "T12+00:00",
            "T12:00:00,5Z",
            "T12:00:00+01:00",
            "T25:00:00Z",
        ] {
            assert!(!is_plain_utc(&format!("2030-01-31{end}")), "{end}");
        }
    }

    #[test]
    fn times_are_cut_to_their_precision_and_kept_within_four_digit_years() {
        let time = UNIX_EPOCH + Duration::new(NOON, 999_999_999);
        assert_eq!(format_seconds(time), "2030-01-31T12:00:00Z");
        assert_eq!(format_millis(time), "2030-01-31T12:00:00.999Z");
        assert_eq!(format_micros(time), "2030-01-31T12:00:00.999999Z");
        let early = UNIX_EPOCH - Duration::from_secs(1);
        assert_eq!(format_millis(early), "1970-01-01T00:00:00.000Z");
        for late in [
            from_seconds(u64::MAX),
            UNIX_EPOCH + Duration::from_millis(u64::MAX),
        ] {
            assert_eq!(format_seconds(late), "9999-12-31T23:59:59Z");
        }
    }

    #[test]
    fn a_duration_is_the_sum_of_its_parts() {
        for (text, seconds) in [
            ("0", 0),
            ("30s", 30),
            ("1h30m", 5400),
            ("30min 1hr", 5400),
            ("1.5d", 129_600),
            ("86 400 s", 86_400),
            ("2 weeks", 1_209_600),
            ("1M", 2_630_016),
            ("1year 1month", 34_187_616),
            ("1000millis 1000000µs 1000000000ns", 3),
            ("18446744073709551615s", u64::MAX),
        ] {
            let expected = Ok(Duration::from_secs(seconds));
            assert_eq!(parse_duration(text), expected, "{text}");
        }
        for text in ["", "30", "s", "-5s", "5s ago", "1h30", "4MB", "1.s", "PT1H"] {
            assert_eq!(parse_duration(text), Err(DurationError::Form), "{text}");
        }
        let too_long = parse_duration("18446744073709551615s 1s");
        assert_eq!(too_long, Err(DurationError::TooLong));
    }

    #[test]
    fn a_written_duration_reads_back() {
        for text in [
            "0s",
            "1s 500ms",
            "1m 30s",
            "2ms 3us 4ns",
            "1day",
            "30days 10h",
            "1year 2months 3days 12h",
        ] {
            assert_eq!(format_duration(parse_duration(text).unwrap()), text);
        }
    }
}
