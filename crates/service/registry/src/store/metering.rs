//! Adds the reports of nodes to the records of metering, each exactly once, and reads the records.

use std::ops::Bound::{Excluded, Included};

use bifrust_kv::{Rows, prefix_end};
use bifrust_model::TenantNumber;
use bifrust_model::record::RecordError;
use bifrust_storage::{Direction, Read, StorageError};
use bytes::Bytes;

use super::{REGISTRY, damaged};
use crate::schema::metering::{self, PRUNED_KEY, REPORTERS, Reporter};
use crate::{ALL_TENANTS, Record, RecordsWanted, Report};

/// A report deletes this many old records, in addition to as many as it has tenants.
const PRUNED_MIN: usize = 256;

/// Maximum number of records in an answer.
pub const RECORDS_MAX: u32 = 1_000;

pub(super) fn add(rows: &mut Rows<'_>, report: Report) -> Result<(), RecordError> {
    let reporter = Reporter::key(report.node);
    let last = rows.get(REGISTRY, &reporter).map(Reporter::of_row);
    match last.transpose()? {
        Some(last) if last.number >= report.number => return Ok(()),
        Some(_) => {}
        None => forget_reporters(rows, report.keep_from),
    }
    let (number, hour) = (report.number, report.hour);
    rows.put(REGISTRY, reporter, Reporter { number, hour }.to_row());
    prune(rows, report.keep_from, PRUNED_MIN + report.tenants.len());
    for mut used in report.tenants {
        let key = metering::key((hour, used.number));
        match rows.get(REGISTRY, &key).map(metering::decode) {
            Some(Ok((_, before))) => used.metered.add(&before.metered),
            Some(Err(error)) => tracing::error!(%error, "replaced a damaged metering record"),
            None => {}
        }
        rows.put(REGISTRY, key, metering::encode(hour, &used));
    }
    Ok(())
}

/// Deletes old records. It continues behind the last deleted one, so that it does not step over all the others.
fn prune(rows: &mut Rows<'_>, keep_from: u32, limit: usize) {
    let after = rows.get(REGISTRY, &PRUNED_KEY);
    let after = after.unwrap_or_else(|| metering::key((0, TenantNumber(0))));
    let end = metering::key((keep_from, TenantNumber(0)));
    let old = rows.range(
        REGISTRY,
        Excluded(&after),
        Excluded(&end),
        Direction::Forward,
    );
    let old: Vec<Bytes> = old.take(limit).map(|(key, _)| key).collect();
    if let Some(last) = old.last() {
        rows.put(REGISTRY, PRUNED_KEY.to_vec(), last.to_vec());
    }
    for key in old {
        rows.delete(REGISTRY, key);
    }
}

/// Deletes the rows of incarnations whose last report is older than all records.
fn forget_reporters(rows: &mut Rows<'_>, keep_from: u32) {
    let end = prefix_end(&REPORTERS);
    let (start, end) = (Included(&REPORTERS[..]), end.as_ref().map(Vec::as_slice));
    let is_old =
        |value: &Bytes| Reporter::of_row(value.clone()).is_ok_and(|it| it.hour < keep_from);
    let all = rows.range(REGISTRY, start, end, Direction::Forward);
    let old: Vec<_> = all.filter(|(_, value)| is_old(value)).collect();
    for (key, _) in old {
        rows.delete(REGISTRY, key);
    }
}

pub(super) fn read(read: &dyn Read, wanted: RecordsWanted) -> Result<Vec<Record>, StorageError> {
    let limit = wanted.limit.min(RECORDS_MAX) as usize;
    let end = metering::key((wanted.until, TenantNumber(0)));
    let records = |first| {
        let start = metering::key(first);
        let rows = read.range(
            REGISTRY,
            Included(&start),
            Excluded(&end),
            Direction::Forward,
        );
        rows.map(|row| {
            let (key, value) = row?;
            metering::decode(value).map_err(|error| damaged(&key, &error))
        })
    };
    let Some(tenant) = wanted.tenant else {
        let is_sum =
            |row: &Result<Record, _>| matches!(row, Ok((_, it)) if it.number == ALL_TENANTS);
        let of_tenants = records(wanted.first).filter(|row| !is_sum(row));
        return of_tenants.take(limit).collect();
    };
    // Jumps from one hour to the next, over the records of other tenants.
    let (mut found, mut first) = (Vec::new(), wanted.first);
    while found.len() < limit
        && let Some((hour, used)) = records(first).next().transpose()?
    {
        first = (hour + u32::from(used.number >= tenant), tenant);
        if used.number == tenant {
            found.push((hour, used));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use bifrust_kv::Wire as _;
    use bifrust_kv::testing::Bed;
    use bifrust_model::{Incarnation, NodeId, NodeRef, TenantName};

    use super::*;
    use crate::schema::command::Command;
    use crate::store::{Answer, Names, Query};
    use crate::{Metered, TenantUse};

    /// A report of one message for each tenant.
    fn report((incarnation, number): (u64, u64), hour: u32, tenants: &[u64]) -> Command {
        let used = |number: &u64| TenantUse {
            number: TenantNumber(*number),
            name: TenantName::new("acme").unwrap(),
            metered: Metered {
                messages_in: 1,
                ..Metered::default()
            },
        };
        Command::Meter(Report {
            node: NodeRef {
                id: NodeId(u128::MAX - 1),
                incarnation: Incarnation(incarnation),
            },
            number,
            hour,
            keep_from: hour.saturating_sub(10),
            tenants: tenants.iter().map(used).collect(),
        })
    }

    /// Hour, tenant and messages of all records, read in pages of two as another node would.
    fn all(bed: &Bed<Names>, tenant: Option<u64>) -> Vec<(u32, u64, u64)> {
        let mut next = Some(RecordsWanted {
            first: (0, TenantNumber(0)),
            until: u32::MAX,
            tenant: tenant.map(TenantNumber),
            limit: 2,
        });
        let mut all = Vec::new();
        while let Some(wanted) = next {
            let answer = bed.query(Query::decode(Query::Records(wanted).encode()).unwrap());
            let Ok(Answer::Records(page)) = Answer::decode(answer.encode()) else {
                panic!("{answer:?}");
            };
            next = wanted.after(&page);
            let short = |(hour, used): Record| (hour, used.number.0, used.metered.messages_in);
            all.extend(page.into_iter().map(short));
        }
        all
    }

    #[test]
    fn a_report_counts_once_however_late_it_is_repeated() {
        let mut bed = Bed::new(Names);
        for from in [(1, 1), (1, 1), (1, 2), (2, 1), (1, 1), (1, 2), (2, 1)] {
            bed.apply(report(from, 5, &[7]));
        }
        assert_eq!(all(&bed, None), [(5, 7, 3)]);
    }

    #[test]
    fn records_of_one_tenant_are_found_among_others() {
        let mut bed = Bed::new(Names);
        let hours: [(u32, &[u64]); 5] = [
            (1, &[1, 2, 3]),
            (2, &[1]),
            (4, &[3]),
            (5, &[2]),
            (9, &[1, 2]),
        ];
        for (hour, tenants) in hours {
            bed.apply(report((1, hour.into()), hour, tenants));
        }
        assert_eq!(all(&bed, Some(2)), [(1, 2, 1), (5, 2, 1), (9, 2, 1)]);
        assert_eq!(all(&bed, None).len(), 8);
    }

    #[test]
    fn old_records_and_reporters_are_deleted() {
        let mut bed = Bed::new(Names);
        let many: Vec<u64> = (1..400).collect();
        bed.apply(report((1, 1), 1, &many));
        bed.apply(report((2, 1), 12, &[1]));
        assert!(
            all(&bed, None).len() > 100,
            "the work per report is limited"
        );
        bed.apply(report((2, 2), 12, &[1]));
        assert_eq!(all(&bed, None), [(12, 1, 2)]);
        assert_eq!(bed.rows(REGISTRY).len(), 3);
    }
}
