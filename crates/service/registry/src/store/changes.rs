//! Reads declared items for the nodes that follow them: those that changed, or all.

use std::ops::Bound;

use bifrust_kv::prefix_end;
use bifrust_storage::{Direction, Read, StorageError};
use bytes::Bytes;

use super::{Answer, REGISTRY, Row, damaged};
use crate::schema::history::{self, Head};
use crate::schema::item::{self, Id};

/// Maximum number of items per answer, so that it does not block other queries.
const ROWS_MAX: usize = 2_000;

/// An answer ends with the item that makes it larger than this, so that it fits into a message between nodes.
const BYTES_MAX: usize = 256 << 10;

/// The latest revision; 0 before the first declared change.
pub(super) fn revision(read: &dyn Read) -> Result<u64, StorageError> {
    let key = Head::key();
    let head = read.get(REGISTRY, &key)?.map(Head::read).transpose();
    let head = head.map_err(|error| damaged(&key, &error))?;
    Ok(head.unwrap_or_default().revision)
}

/// The items that the revisions after `after` changed, one per revision, as they are now.
pub(super) fn since(read: &dyn Read, after: u64) -> Result<Answer, StorageError> {
    let mut page = Page::default();
    for before in after..revision(read)? {
        let key = history::key(before + 1);
        let Some(changed) = read.get(REGISTRY, &key)? else {
            return Ok(Answer::Forgotten);
        };
        let id = history::decode(changed).map_err(|error| damaged(&key, &error))?;
        let key = id.key();
        if page.add(&key, read.get(REGISTRY, &key)?)? {
            break;
        }
    }
    Ok(Answer::Items(page.rows))
}

/// The next items in the order of their keys; none after the last.
pub(super) fn items(read: &dyn Read, after: Option<&[u8]>) -> Result<Answer, StorageError> {
    let first: &[u8] = &item::PREFIX;
    let end = prefix_end(first);
    let start = after.map_or(Bound::Included(first), Bound::Excluded);
    let end = end.as_ref().map(Vec::as_slice);
    let mut page = Page::default();
    for row in read.range(REGISTRY, start, end, Direction::Forward) {
        let (key, value) = row?;
        if page.add(&key, Some(value))? {
            break;
        }
    }
    Ok(Answer::Items(page.rows))
}

#[derive(Default)]
struct Page {
    rows: Vec<Row>,
    bytes: usize,
}

impl Page {
    /// Returns whether the page is full.
    fn add(&mut self, key: &[u8], value: Option<Bytes>) -> Result<bool, StorageError> {
        self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        let row = Id::of_key(key).and_then(|id| Ok((id, value.map(item::decode).transpose()?)));
        self.rows.push(row.map_err(|error| damaged(key, &error))?);
        Ok(self.rows.len() >= ROWS_MAX || self.bytes >= BYTES_MAX)
    }
}
