//! When a backup is due, and which backups may be deleted. Times are seconds since 1970.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};

use crate::bucket::S3Config;
use crate::encryption::Recipients;
use crate::error::Error;
use crate::location::Location;
use crate::names::{BackupName, date_time, seconds_of};

/// A backup from further in the future is from a node with a wrong clock, and must not hold back the schedule.
const CLOCK_DIFFERENCE_MAX: u64 = 300;

const DAY: u64 = 86_400;

/// The most backups that one run deletes by their age, which rests on a clock. With more than one, a backlog shrinks.
const DELETED_BY_AGE_MAX: usize = 3;

/// The section `[backup]` of a config that schedules backups.
#[derive(Clone, Debug)]
pub struct Plan {
    /// When backups are made.
    pub schedule: Schedule,
    /// The folder that gets them.
    pub target: Location,
    /// Who can decrypt them.
    pub recipients: Recipients,
    /// Which ones are kept.
    pub retention: Retention,
    /// How a bucket is reached.
    pub s3: S3Config,
}

/// A cron expression, in UTC.
#[derive(Clone, Debug)]
pub struct Schedule(Cron);

impl Schedule {
    /// Reads the five fields of a crontab, or a word such as `@daily`.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let parser = CronParser::builder().seconds(Seconds::Disallowed);
        let parsed = parser.year(Year::Disallowed).build().parse(text);
        let schedule = parsed.map(Self).map_err(|error| {
            Error::config(format!(
                "{text:?} is not a cron expression ({error}); write minute, hour, day, month and weekday, such as \"0 3 * * *\" \
                 for 03:00 UTC"
            ))
        })?;
        if schedule.next_after(0) == u64::MAX {
            return Err(Error::config(format!(
                "{text:?} names a day that does not exist"
            )));
        }
        Ok(schedule)
    }

    /// The first scheduled time after `time`.
    pub fn next_after(&self, time: u64) -> u64 {
        let next = self.0.find_next_occurrence(&date_time(time), false);
        next.ok().and_then(seconds_of).unwrap_or(u64::MAX)
    }
}

/// The time of the newest backup that is not from the future.
pub fn newest_time(backups: &[BackupName], now: u64) -> Option<u64> {
    let times = backups.iter().map(|name| name.made_at);
    times.filter(|time| !is_future(*time, now)).max()
}

pub(crate) fn is_future(time: u64, now: u64) -> bool {
    time > now.saturating_add(CLOCK_DIFFERENCE_MAX)
}

/// A backup is kept if any of the rules keeps it. Without a rule, all are kept.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retention {
    /// Keeps this number of the newest backups.
    pub last: Option<u64>,
    /// Keeps those that are younger than this number of days.
    pub days: Option<u64>,
}

/// What [`Retention::expired`] finds.
#[derive(Debug, PartialEq, Eq)]
pub enum Expired<'a> {
    /// These may be deleted.
    Backups(Vec<&'a BackupName>),
    /// Some seem old enough, but the new backup is a day late or more. That is how a clock looks that has jumped ahead.
    AgeInDoubt,
}

impl Retention {
    /// The backups that may be deleted now that `complete` exists: older ones of its cluster that no rule keeps.
    pub fn expired<'a>(
        &self,
        all: &'a [BackupName],
        complete: &BackupName,
        schedule: &Schedule,
    ) -> Expired<'a> {
        if self.last.is_none() && self.days.is_none() {
            return Expired::Backups(Vec::new());
        }
        let is_older =
            |it: &&BackupName| it.cluster == complete.cluster && it.made_at < complete.made_at;
        let mut older: Vec<_> = all.iter().filter(is_older).collect();
        older.sort();
        let due_at = older
            .last()
            .map_or(u64::MAX, |it| schedule.next_after(it.made_at));
        let kept = self.last.unwrap_or(1).saturating_sub(1);
        older.truncate(older.len().saturating_sub(kept as usize));
        if let Some(days) = self.days {
            older.retain(|it| complete.made_at - it.made_at >= days * DAY);
            older.truncate(DELETED_BY_AGE_MAX);
            if !older.is_empty() && complete.made_at.saturating_sub(due_at) >= DAY {
                return Expired::AgeInDoubt;
            }
        }
        Expired::Backups(older)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600;

    fn of(cluster: &str, times: &[u64]) -> Vec<BackupName> {
        let name = |time: &u64| BackupName {
            made_at: *time,
            cluster: cluster.to_owned(),
        };
        times.iter().map(name).collect()
    }

    #[test]
    fn a_backup_from_a_wrong_clock_does_not_hold_back_the_schedule() {
        assert_eq!(
            newest_time(&of("a", &[DAY, 2 * DAY]), 2 * DAY - 2),
            Some(2 * DAY)
        );
        assert_eq!(newest_time(&of("a", &[DAY, 900 * DAY]), 2 * DAY), Some(DAY));
        assert_eq!(newest_time(&of("a", &[900 * DAY]), 2 * DAY), None);
    }

    #[test]
    fn schedules_are_those_of_crontab() {
        // 1 January 1970 was a Thursday.
        for (text, next) in [
            ("@hourly", HOUR),
            ("*/15 * * * *", 900),
            ("0 0 * * 0", 3 * DAY),
            ("0 0 * * 7", 3 * DAY),
            // Either the day of the month or the weekday must match.
            ("0 0 15 * mon", 4 * DAY),
            ("0 0 29 2 *", (2 * 365 + 59) * DAY),
            (" 0 0 * * sat\n", 2 * DAY),
        ] {
            assert_eq!(Schedule::parse(text).unwrap().next_after(0), next, "{text}");
        }
        for text in [
            "",
            "daily",
            "03:00",
            "0 0 3 * * *",
            "0 25 * * *",
            "0 0 30 2 *",
        ] {
            assert!(Schedule::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_cluster_deletes_only_its_own_older_backups_that_no_rule_keeps() {
        let days = [1, 2, 3, 4, 5, 900].map(|day| day * DAY);
        let all = [of("lost", &days), of("own", &days)].concat();
        let complete = &of("own", &[5 * DAY])[0];
        for (last, days, expected) in [
            (None, None, &[][..]),
            (Some(1), None, &[1, 2, 3, 4]),
            (Some(3), None, &[1, 2]),
            (Some(9), None, &[]),
            (None, Some(3), &[1, 2]),
            (Some(4), Some(1), &[1]),
            (Some(1), Some(4), &[1]),
        ] {
            let Expired::Backups(expired) =
                (Retention { last, days }).expired(&all, complete, &daily())
            else {
                panic!("the backup is on time");
            };
            assert!(expired.iter().all(|it| it.cluster == "own"));
            let found: Vec<_> = expired.iter().map(|it| it.made_at / DAY).collect();
            assert_eq!(found, expected, "{last:?}, {days:?}");
        }
    }

    fn daily() -> Schedule {
        Schedule::parse("@daily").unwrap()
    }

    #[test]
    fn few_backups_are_deleted_by_age_and_none_after_a_jump_of_the_clock() {
        let all = of("own", &[1, 2, 3, 4, 5, 6, 36].map(|day| day * DAY));
        let expired = |last, day: u64| {
            let retention = Retention {
                last,
                days: Some(7),
            };
            retention.expired(&all, &of("own", &[day * DAY])[0], &daily())
        };
        assert_eq!(expired(None, 36), Expired::AgeInDoubt);
        assert_eq!(expired(Some(2), 36), Expired::AgeInDoubt);
        assert_eq!(
            expired(None, 37),
            Expired::Backups(all[..3].iter().collect())
        );
    }
}
