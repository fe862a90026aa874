//! Finds out for many filters at once whether a scan could find anything.

use std::ops::Bound;

use bifrust_storage::{Direction, Read, StorageError};
use bytes::Bytes;

use super::{Found, META};

/// Which of the prefixes, in ascending order, begin the key of a topic. One read settles all up to the key that it finds.
pub(super) fn find(read: &dyn Read, prefixes: &[Bytes]) -> Result<Found, StorageError> {
    let Some(last) = prefixes.last() else {
        return Ok(Found::default());
    };
    // An earlier prefix that reaches further than the last one is its beginning.
    let widest = prefixes.iter().find(|prefix| last.starts_with(prefix));
    let end = bifrust_kv::prefix_end(widest.unwrap_or(last));
    let (mut found, mut key) = (Found::default(), None::<Bytes>);
    for (at, prefix) in (0..).zip(prefixes) {
        if key.as_ref().is_none_or(|key| key < prefix) {
            let (start, end) = (
                Bound::Included(&prefix[..]),
                end.as_ref().map(Vec::as_slice),
            );
            let mut rows = read.range(META, start, end, Direction::Forward);
            key = rows.next().transpose()?.map(|(key, _)| key);
        }
        match &key {
            Some(key) if key.starts_with(prefix) => found.occupied.push(at),
            Some(_) => {}
            None => break,
        }
    }
    Ok(found)
}
