//! The names of scheduled backups, which say when each was made and by which cluster.

use std::collections::BTreeMap;
use std::fmt;

use bifrust_text::time;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::error::{Error, ErrorKind};
use crate::plan::is_future;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const ENDING: &str = ".bifrust.age";

/// A name such as `20270105T030000Z-CLUSTER.bifrust.age`. Names sort by their time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupName {
    /// When the backup began, in seconds since 1970.
    pub made_at: u64,
    /// The id of its cluster, in 32 hex digits.
    pub cluster: String,
}

/// A file or an object in a [`BackupStore`](crate::BackupStore).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Without the folder.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// In seconds since 1970.
    pub modified_at: u64,
}

impl BackupName {
    /// `None` for any other name.
    pub fn parse(name: &str) -> Option<Self> {
        let (time, cluster) = name.strip_suffix(ENDING)?.split_once('-')?;
        let time = DateTime::strptime(TIME_FORMAT, time).ok()?;
        let parsed = Self {
            made_at: seconds_of(time)?,
            cluster: cluster.to_owned(),
        };
        let is_id = cluster.len() == 32 && cluster.bytes().all(|it| it.is_ascii_hexdigit());
        (is_id && parsed.to_string() == name).then_some(parsed)
    }

    /// The scheduled backups among the entries, the oldest first.
    pub fn all(entries: &[Entry]) -> Vec<Self> {
        let mut names: Vec<_> = entries
            .iter()
            .filter_map(|it| Self::parse(&it.name))
            .collect();
        names.sort();
        names
    }
}

/// The date and the time of day in UTC, this many seconds after the start of 1970.
pub(crate) fn date_time(seconds: u64) -> DateTime {
    time::utc(time::from_seconds(seconds))
}

/// The reverse of [`date_time`].
pub(crate) fn seconds_of(time: DateTime) -> Option<u64> {
    let timestamp = Offset::UTC.to_timestamp(time).ok()?;
    timestamp.as_second().try_into().ok()
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = date_time(self.made_at).strftime(TIME_FORMAT);
        write!(f, "{time}-{}{ENDING}", self.cluster)
    }
}

/// The newest scheduled backup of the only cluster whose id begins with `cluster`. With several clusters, the error lists
/// them: after a disaster, the newest backup of all is from the empty cluster that has taken the place of the lost one.
/// A name that is later than `now` is an error too, because that backup may be older than the others.
pub fn newest(entries: &[Entry], cluster: &str, now: u64) -> Result<BackupName, Error> {
    let mut by_cluster = BTreeMap::new();
    for name in BackupName::all(entries) {
        by_cluster.insert(name.cluster.clone(), name);
    }
    let wanted = cluster.to_ascii_lowercase();
    let mut matching = by_cluster
        .values()
        .filter(|it| it.cluster.starts_with(&wanted));
    let (kind, problem) = match (matching.next(), matching.next()) {
        (Some(only), None) if is_future(only.made_at, now) => {
            return Err(from_future(entries, only, now));
        }
        (Some(only), None) => return Ok(only.clone()),
        (Some(_), Some(_)) => (ErrorKind::Config, "there are backups of several clusters"),
        (None, _) if by_cluster.is_empty() => {
            return Err(Error::new(
                ErrorKind::Missing,
                "there is no scheduled backup in this folder",
            ));
        }
        (None, _) => (ErrorKind::Missing, "there is no backup of this cluster"),
    };
    let mut names: Vec<_> = by_cluster.into_values().collect();
    names.sort();
    let line = |name: &BackupName| {
        let text = name.to_string();
        let bytes = entries
            .iter()
            .find(|it| it.name == text)
            .map_or(0, |it| it.bytes);
        let time = time::format_seconds(time::from_seconds(name.made_at));
        let mib = bytes as f64 / f64::from(1 << 20);
        format!(
            "\n  --cluster {}   newest backup: {time}, {mib:.1} MiB",
            name.cluster
        )
    };
    let lines: String = names.iter().map(line).collect();
    Err(Error::new(kind, format!("{problem}; choose one:{lines}")))
}

fn from_future(entries: &[Entry], future: &BackupName, now: u64) -> Error {
    let mut names = BackupName::all(entries).into_iter();
    let other = names.rfind(|it| it.cluster == future.cluster && !is_future(it.made_at, now));
    let other = other
        .map(|it| format!("; the newest one from the past is {it}"))
        .unwrap_or_default();
    let now = time::format_seconds(time::from_seconds(now));
    Error::config(format!(
        "{future} is from the future, since this machine's time is {now}. Correct this clock if it is wrong. Otherwise \
         that backup may be older than others, so delete it, or name a backup with --from and without --newest{other}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(made_at: u64, digit: char) -> BackupName {
        let cluster = digit.to_string().repeat(32);
        BackupName { made_at, cluster }
    }

    #[test]
    fn only_our_own_spelling_is_a_scheduled_backup() {
        let text = name(1_799_118_000, 'a').to_string();
        assert_eq!(
            text,
            format!("20270105T030000Z-{}.bifrust.age", "a".repeat(32))
        );
        assert_eq!(BackupName::parse(&text), Some(name(1_799_118_000, 'a')));
        for other in [
            format!("{text}.partial"),
            format!(" {text}"),
            text.replace("aa", "a"),
            "monday.bifrust".into(),
        ] {
            assert_eq!(BackupName::parse(&other), None, "{other}");
        }
    }

    #[test]
    fn the_newest_backup_is_never_chosen_among_several_clusters() {
        let entries = [name(20, 'a'), name(10, 'a'), name(30, 'b')].map(|name| Entry {
            name: name.to_string(),
            bytes: 1 << 20,
            modified_at: 0,
        });
        assert_eq!(newest(&entries[..2], "", 30), Ok(name(20, 'a')));
        assert_eq!(newest(&entries, "AA", 30), Ok(name(20, 'a')));
        for cluster in ["", "c"] {
            let error = newest(&entries, cluster, 30).unwrap_err().message;
            assert_eq!(error.matches("--cluster").count(), 2, "{error}");
        }
        assert_eq!(newest(&[], "", 30).unwrap_err().kind, ErrorKind::Missing);
    }

    #[test]
    fn a_name_from_the_future_is_neither_chosen_nor_skipped() {
        let names = [name(10, 'a'), name(20, 'a'), name(9000, 'a'), name(30, 'b')];
        let entries = names.map(|name| Entry {
            name: name.to_string(),
            bytes: 1,
            modified_at: 0,
        });
        let error = newest(&entries, "a", 40).unwrap_err().message;
        assert!(error.starts_with(&name(9000, 'a').to_string()), "{error}");
        assert!(error.ends_with(&name(20, 'a').to_string()), "{error}");
        assert_eq!(newest(&entries, "b", 40), Ok(name(30, 'b')));
        assert_eq!(newest(&entries, "a", 8990), Ok(name(9000, 'a')));
    }
}
