//! Reads single messages of a partition for operators.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use bifrust_model::Message;
use bifrust_storage::{Read, StorageError};
use bytes::Bytes;

use super::{GroupAnswer, get, lanes, scan, seek};
use crate::schema::{EntryId, GROUP, GROUP_ENTRY, GroupPrefix, number_at_end};
use crate::store::AtEnd;
use crate::store::group::rows::{SET_ASIDE, WITHHELD};
use crate::store::group::{EntryValue, LaneRow, ReturnedRow};
use crate::{AsideMessage, AsidePosition, PartitionKey, PeekPosition, PeekedMessage};

/// A page of set-aside messages ends when they have this many bytes.
const ASIDE_BYTES_MAX: usize = 1 << 20;

/// A peek ends when it has read this many bytes.
const PEEK_BYTES_MAX: usize = 16 << 20;

/// Bytes of each payload in a list of peeked messages. The API shows fewer, and cuts between two characters.
const PAYLOAD_START_BYTES: usize = 260;

pub(super) fn set_aside(
    read: &dyn Read,
    key: &PartitionKey,
    from: u64,
    limit: usize,
) -> Result<GroupAnswer, StorageError> {
    let prefix = GroupPrefix::new(key);
    let lane = get::<LaneRow>(read, GROUP, &prefix.lane(SET_ASIDE))?.unwrap_or_default();
    let range = prefix.entries_from(EntryId {
        lane: SET_ASIDE,
        number: from.max(lane.first),
    });
    let (mut messages, mut notes, mut bytes) = (Vec::new(), Vec::new(), 0);
    for entry in scan::<_, EntryValue>(read, (GROUP_ENTRY, &range), number_at_end).take(limit) {
        let (number, value) = entry?;
        bytes += value.message.weight();
        if bytes > ASIDE_BYTES_MAX && !messages.is_empty() {
            break;
        }
        notes.push(value.aside_note());
        messages.push(AsideMessage {
            position: AsidePosition {
                partition: key.number,
                number,
            },
            returns: value.returns.blamed(),
            message: value.message,
            note: None,
        });
    }
    if notes.iter().all(Option::is_none) {
        notes.clear();
    }
    Ok(GroupAnswer::SetAside {
        messages,
        notes: AtEnd(notes),
    })
}

/// Returns the messages that have come back, and then those at the fronts of the lanes, the oldest first.
pub(super) fn peek(
    read: &dyn Read,
    key: &PartitionKey,
    only: Option<EntryId>,
    limit: usize,
) -> Result<Vec<PeekedMessage>, StorageError> {
    let prefix = GroupPrefix::new(key);
    if let Some(id) = only {
        let value = get(read, GROUP_ENTRY, &prefix.entry(id))?.filter(|_| id.lane < SET_ASIDE);
        return Ok(Vec::from_iter(value.map(|value| peeked(key, id, value))));
    }
    let (mut found, mut bytes) = (Vec::new(), 0);
    for row in
        scan::<_, ReturnedRow>(read, (GROUP, &prefix.all_returned()), EntryId::at_end).take(limit)
    {
        let (id, ReturnedRow { returns, .. }) = row?;
        if let Some(value) = get::<EntryValue>(read, GROUP_ENTRY, &prefix.entry(id))? {
            bytes += value.message.weight();
            found.push(shortened(peeked(key, id, EntryValue { returns, ..value })));
        }
        if bytes > PEEK_BYTES_MAX {
            break;
        }
    }
    // Each with a time before which its entry was not published.
    let mut fronts = BinaryHeap::new();
    for (lane, row) in lanes(read, &prefix)?
        .range(..SET_ASIDE)
        .filter(|(_, row)| row.messages > 0)
    {
        fronts.push(Reverse((
            row.published_ms,
            EntryId {
                lane: *lane,
                number: row.first,
            },
        )));
    }
    while found.len() < limit
        && bytes <= PEEK_BYTES_MAX
        && let Some(Reverse((earliest_ms, from))) = fronts.pop()
    {
        let Some((number, value)) = seek(read, &prefix, from)? else {
            continue;
        };
        bytes += value.message.weight();
        let (id, published_ms) = (EntryId { number, ..from }, value.message.stamp.millis());
        let is_overtaken = fronts
            .peek()
            .is_some_and(|Reverse((other_ms, _))| *other_ms < published_ms);
        if earliest_ms < published_ms && is_overtaken && bytes <= PEEK_BYTES_MAX / 2 {
            fronts.push(Reverse((published_ms, id)));
        } else {
            found.push(shortened(peeked(key, id, value)));
            fronts.push(Reverse((
                published_ms,
                EntryId {
                    number: number + 1,
                    ..id
                },
            )));
        }
    }
    Ok(found)
}

fn peeked(
    key: &PartitionKey,
    EntryId { lane, number }: EntryId,
    value: EntryValue,
) -> PeekedMessage {
    PeekedMessage {
        position: PeekPosition {
            partition: key.number,
            lane,
            number,
        },
        returns: value.returns.blamed(),
        is_withheld: lane == WITHHELD,
        payload_bytes: value.message.payload.len(),
        message: value.message,
    }
}

fn shortened(peeked: PeekedMessage) -> PeekedMessage {
    let payload = peeked
        .message
        .payload
        .slice(..peeked.payload_bytes.min(PAYLOAD_START_BYTES));
    let message = Arc::new(Message {
        payload,
        properties: Bytes::new(),
        ..Message::clone(&peeked.message)
    });
    PeekedMessage { message, ..peeked }
}
