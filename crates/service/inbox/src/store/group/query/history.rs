//! Measures parts of a partition's history.

use bifrust_model::Expiry;
use bifrust_storage::{Read, StorageError};

use super::{GroupAnswer, lanes, scan, seek};
use crate::schema::{EntryId, GROUP_ENTRY, GroupPrefix, message_len, number_at_end};
use crate::store::group::{Amount, EntryValue, WORK_BYTES};

/// Small entries that are read for one answer.
const PAGE_WORK: usize = 4_096;

/// The entries that a rewind to this time would move the cursors over, with a few reads for each lane.
pub(super) fn kept_since(
    read: &dyn Read,
    prefix: &GroupPrefix,
    since_ms: u64,
) -> Result<Amount, StorageError> {
    let mut sum = Amount::default();
    for (lane, row) in lanes(read, prefix)? {
        let from = row.find_kept(since_ms, |number| {
            seek(read, prefix, EntryId { lane, number })
        })?;
        sum = sum.plus(Amount::between(from, row.first_position()));
    }
    Ok(sum)
}

/// How many of the entries of [`kept_since`] no member would get.
pub(super) fn unrepeatable(
    read: &dyn Read,
    prefix: &GroupPrefix,
    (since_ms, now_ms): (u64, u64),
    from: EntryId,
) -> Result<GroupAnswer, StorageError> {
    let (mut messages, mut work) = (0, 0);
    for (lane, row) in lanes(read, prefix)?.split_off(&from.lane) {
        let id = |number| EntryId { lane, number };
        let start = row.find_kept(since_ms, |number| seek(read, prefix, id(number)))?;
        let mut next = (start.number).max(if lane == from.lane { from.number } else { 0 });
        let end = row.first_position().number.min(row.whole_from());
        if next >= end {
            continue;
        }
        let range = prefix.entries_from(id(next));
        for entry in scan::<_, EntryValue>(read, (GROUP_ENTRY, &range), number_at_end) {
            let (number, value) = entry?;
            if number >= end {
                break;
            }
            if work >= PAGE_WORK {
                let next = Some(id(next));
                return Ok(GroupAnswer::Unrepeatable { messages, next });
            }
            messages += number - next + u64::from(value.message.expiry(now_ms) == Expiry::Expired);
            next = number + 1;
            work += 1 + message_len(&value.message) / WORK_BYTES;
        }
        messages += end - next;
    }
    Ok(GroupAnswer::Unrepeatable {
        messages,
        next: None,
    })
}

/// A time before which the history has at least one entry, and at most about twice `bytes`.
///
/// Each lane proposes the time at which it would lose the wanted share of its own entries. The lanes with earlier proposals
/// than the chosen one have less than that share of all bytes, and each other lane loses no more than its share.
pub(super) fn kept_before(
    read: &dyn Read,
    prefix: &GroupPrefix,
    bytes: u64,
) -> Result<u64, StorageError> {
    let ranges = Vec::from_iter(
        lanes(read, prefix)?
            .into_iter()
            .filter_map(|(lane, row)| Some((lane, row.kept_range()?))),
    );
    let total: u64 = ranges
        .iter()
        .map(|(_, it)| Amount::between(it.start, it.end).bytes)
        .sum();
    let mut proposals = Vec::new();
    for (lane, kept) in ranges {
        let amount = Amount::between(kept.start, kept.end);
        let share = u128::from(amount.messages - 1) * u128::from(bytes.min(total))
            / u128::from(total.max(1));
        let found = seek(
            read,
            prefix,
            EntryId {
                lane,
                number: kept.start.number + share as u64,
            },
        )?;
        let oldest = || {
            Ok::<_, StorageError>(
                seek(
                    read,
                    prefix,
                    EntryId {
                        lane,
                        number: kept.start.number,
                    },
                )?
                .and_then(|(_, it)| it.kept_place()),
            )
        };
        let place = match found.filter(|(number, _)| *number < kept.end.number) {
            Some((_, value)) => value.kept_place(),
            // The rest of the lane has expired.
            None => oldest()?,
        };
        proposals.push((place.map_or(0, |it| it.at_ms), amount.bytes));
    }
    proposals.sort_unstable();
    let mut passed = 0;
    let chosen = proposals.iter().find(|(_, of_lane)| {
        passed += of_lane;
        passed >= bytes.min(total)
    });
    Ok(chosen.map_or(0, |(at_ms, _)| *at_ms) + 1)
}
