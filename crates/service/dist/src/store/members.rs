//! Checks whether a group has room for another member.

use std::ops::Bound;

use bifrust_kv::prefix_end;
use bifrust_storage::{Direction, Read, StorageError};

use super::{ROUTES, RoomQuery};
use crate::schema::route_key;

/// Reads at most as many rows as the group may have members.
pub(super) fn has_room(read: &dyn Read, query: &RoomQuery) -> Result<bool, StorageError> {
    let end = prefix_end(&query.prefix);
    let end = end.as_ref().map(Vec::as_slice);
    let found = read.seek(ROUTES, &query.key, end)?;
    if found.is_some_and(|(key, _)| key == query.key) {
        return Ok(true);
    }
    // The route to the group's queue follows those of all members.
    let queue = route_key::of_queue(&query.prefix);
    let (start, end) = (
        Bound::Included(&query.prefix[..]),
        Bound::Excluded(&queue[..]),
    );
    let rows = read.range(ROUTES, start, end, Direction::Forward);
    let mut count = 0;
    for row in rows.take(query.members_max) {
        row?;
        count += 1;
    }
    Ok(count < query.members_max)
}
