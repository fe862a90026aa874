//! Compares the totals of partitions with their rows, for tests and simulations.

use std::ops::Bound::{Excluded, Included, Unbounded};

use bifrust_storage::{Direction, Read};

use super::entries::size_of;
use super::{EntryValue, HeadRow, LaneRow, SET_ASIDE};
use crate::schema::{EntryId, GROUP, GROUP_ENTRY, GroupPrefix};
use crate::store::wire::Row;
use crate::{AsideMessage, AsidePosition};

/// Checks that each partition counts its stored messages, and returns those that are set aside.
pub fn audit_groups(read: &dyn Read) -> Result<Vec<AsideMessage>, String> {
    let mut set_aside = Vec::new();
    for row in read.range(GROUP, Unbounded, Unbounded, Direction::Forward) {
        let (key, value) = row.expect("the store is readable");
        let Some(partition) = GroupPrefix::parse(&key).filter(|_| GroupPrefix::is_head(&key))
        else {
            continue;
        };
        let (head, prefix) = (
            HeadRow::from_row(value).expect("a head"),
            GroupPrefix::new(&partition),
        );
        let (start, end, mut stored) = (
            prefix.entry(EntryId { lane: 0, number: 0 }),
            prefix.after(),
            (0, 0),
        );
        for row in read.range(
            GROUP_ENTRY,
            Included(&start),
            Excluded(&end),
            Direction::Forward,
        ) {
            let (key, value) = row.expect("the store is readable");
            let (id, value) = (
                EntryId::at_end(&key).expect("an entry"),
                EntryValue::from_row(value).expect("a message"),
            );
            stored = (stored.0 + 1, stored.1 + u64::from(size_of(&value.message)));
            if id.lane == SET_ASIDE {
                set_aside.push(AsideMessage {
                    position: AsidePosition {
                        partition: partition.number,
                        number: id.number,
                    },
                    returns: value.returns.blamed(),
                    note: value.aside_note(),
                    message: value.message,
                });
            }
        }
        let range = prefix.all_lanes();
        let lanes = read.range(GROUP, range.start(), range.end(), Direction::Forward);
        let lanes =
            Vec::from_iter(lanes.map(|row| {
                LaneRow::from_row(row.expect("the store is readable").1).expect("a lane")
            }));
        // Later commands delete the rows of a purge, a trim and a deletion.
        let may_have_more =
            head.declared.is_deleted || lanes.iter().any(|it| !it.garbage.is_empty());
        // After a rewind, one row can be lent and wait again. An expired entry leaves a gap in the history.
        let may_have_fewer = head.lent > 0
            || lanes
                .iter()
                .any(|it| it.sweep().is_some_and(|it| it.gaps_end > 0));
        let counted = head.stored();
        let (has_more, has_fewer) = (
            stored.0 > counted.0 || stored.1 > counted.1,
            stored.0 < counted.0 || stored.1 < counted.1,
        );
        if has_more && !may_have_more || has_fewer && !may_have_fewer {
            return Err(format!(
                "{partition:?} counts {counted:?} messages and bytes, and stores {stored:?}"
            ));
        }
    }
    Ok(set_aside)
}
