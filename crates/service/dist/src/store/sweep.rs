//! Finds live routes of a node's earlier incarnations.

use std::ops::Bound;

use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::{Direction, Read, StorageError};
use bytes::Bytes;

use super::{Answer, EndedQuery, ROUTES};
use crate::schema::route_key;

/// Reads up to `rows_max` rows.
pub(super) fn find_ended(read: &dyn Read, query: &EndedQuery) -> Result<Answer, StorageError> {
    let start = Bound::Included(&query.from[..]);
    let rows = read.range(ROUTES, start, Bound::Unbounded, Direction::Forward);
    let mut keys = Vec::new();
    for (seen, row) in rows.enumerate() {
        let (key, _) = row?;
        if seen == query.rows_max {
            let next = Some(Bytes::copy_from_slice(&key));
            return Ok(Answer::Ended { keys, next });
        }
        let Some(node) = route_key::decode(&key).and_then(|key| key.receiver.node()) else {
            continue;
        };
        let is_ended = node.id == query.node && node.incarnation < query.before;
        if is_ended || planted(Fault::RunningNodesSwept) {
            keys.push(Bytes::copy_from_slice(&key));
        }
    }
    Ok(Answer::Ended { keys, next: None })
}
