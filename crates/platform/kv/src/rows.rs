//! The rows of a range while a batch of commands is applied: the stored ones, hidden by what the
//! batch has written so far.

pub(crate) mod bits;
pub(crate) mod bounds;
pub(crate) mod changes;
pub(crate) mod deferral;
pub(crate) mod held;
pub(crate) mod key_filter;
pub(crate) mod log;
pub(crate) mod loss;
pub(crate) mod meta;
pub(crate) mod streams;
pub(crate) mod tombstones;

use std::cell::OnceCell;
use std::collections::btree_map;
use std::iter::Peekable;
use std::ops::Bound;

use bifrust_fair_queue::Usage;
use bifrust_storage::{Direction, Keyspace, Read, StorageError, WriteBatch, check_row};
use bytes::Bytes;

use crate::Bounds;
use changes::{Change, Changes};

/// The first key behind `key`.
pub fn next_key(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The rows of one range as [`Coprocessor::apply`](crate::Coprocessor::apply) sees them: the stored
/// ones, and what was written earlier in the same batch.
///
/// Reads return no errors. After a storage error they find nothing; the batch is then discarded and
/// the range stops.
pub struct Rows<'a> {
    read: &'a dyn Read,
    /// `None`: all keys.
    bounds: Option<Bounds>,
    changes: Changes,
    written: Usage,
    failure: OnceCell<StorageError>,
}

impl<'a> Rows<'a> {
    /// The rows of `keyspaces`; nothing is written yet.
    pub(crate) fn new(read: &'a dyn Read, keyspaces: &'static [Keyspace]) -> Self {
        Self::with(read, Changes::new(keyspaces))
    }

    /// The same with changes of earlier batches that are not stored yet.
    pub(crate) fn with(read: &'a dyn Read, changes: Changes) -> Self {
        Self {
            read,
            bounds: None,
            changes,
            written: Usage::default(),
            failure: OnceCell::new(),
        }
    }

    /// Restricts the rows to `bounds`, which have to lie within the current ones.
    pub(crate) fn narrow(&mut self, bounds: Bounds) {
        self.bounds = Some(bounds);
    }

    /// The row's value.
    pub fn get(&self, ks: Keyspace, key: &[u8]) -> Option<Bytes> {
        if !self.has(key) {
            return None;
        }
        if let Some(change) = self.changes.of(self.position(ks)?).get(key) {
            return change.value().cloned();
        }
        self.read.get(ks, key).unwrap_or_else(|error| {
            self.fail(error);
            None
        })
    }

    /// Inserts or replaces a row.
    pub fn put(&mut self, ks: Keyspace, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.set(ks, key.into(), Change::Put(value.into()));
    }

    /// Inserts a row that is likely to be deleted within milliseconds. If it is, it may never reach the store. The row
    /// must not exist: deleting it would bring back its earlier value.
    pub fn put_brief(&mut self, ks: Keyspace, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.set(ks, key.into(), Change::New(value.into()));
    }

    /// Removes a row if it is there.
    pub fn delete(&mut self, ks: Keyspace, key: impl Into<Bytes>) {
        self.set(ks, key.into(), Change::Deleted);
    }

    /// Rows between `start` and `end` in the order of their keys; none if `start` lies behind
    /// `end`.
    pub fn range(
        &self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Iter<'_> {
        let (start, end) = match &self.bounds {
            Some(bounds) => bounds.clip(start, end),
            None => (start, end),
        };
        let overlay = match self.position(ks) {
            Some(at) if !is_empty(start, end) => self.changes.of(at).range::<[u8], _>((start, end)),
            _ => return Iter::empty(self),
        };
        Iter {
            stored: self.read.range(ks, start, end, direction).peekable(),
            written: Written { overlay, direction }.peekable(),
            direction,
            rows: self,
        }
    }

    /// Adds each written row to `batch`, once. Returns the first error of a read, if there was any.
    pub(crate) fn finish(self, batch: &mut WriteBatch) -> Result<(), StorageError> {
        self.into_changes()?.move_to(batch);
        Ok(())
    }

    /// Returns the written rows, or the first error of a read.
    pub(crate) fn into_changes(self) -> Result<Changes, StorageError> {
        self.failure.into_inner().map_or(Ok(self.changes), Err)
    }

    /// Rows and bytes that were written; a row that is written twice counts twice.
    pub(crate) fn written(&self) -> Usage {
        self.written
    }

    /// Whether the range has this key. Rows with other keys are never found.
    pub fn has(&self, key: &[u8]) -> bool {
        let bounds = self.bounds.as_ref();
        bounds.is_none_or(|bounds| bounds.contains(key))
    }

    fn set(&mut self, ks: Keyspace, key: Bytes, change: Change) {
        // The next snapshot would lose the row, or have it twice.
        assert!(self.has(&key), "a command wrote a row outside its range");
        let value_len = change.value().map_or(0, Bytes::len);
        // Checked now, because a command whose rows are deferred is in the log before the store sees them.
        if let Err(error) = check_row(&key, value_len) {
            return self.fail(error);
        }
        if let Some(at) = self.position(ks) {
            self.written.add(Usage {
                items: 1,
                bytes: key.len() + value_len,
            });
            self.changes.set(at, key, change);
        }
    }

    fn position(&self, ks: Keyspace) -> Option<usize> {
        let at = self.changes.position(ks);
        if at.is_none() {
            self.fail(StorageError::UnknownKeyspace(ks.0));
        }
        at
    }

    fn fail(&self, error: StorageError) {
        let _ = self.failure.set(error); // Only the first error is kept.
    }
}

/// Iterator of [`Rows::range`].
pub struct Iter<'a> {
    stored: Peekable<bifrust_storage::Rows<'a>>,
    written: Peekable<Written<'a>>,
    direction: Direction,
    rows: &'a Rows<'a>,
}

impl<'a> Iter<'a> {
    fn empty(rows: &'a Rows<'a>) -> Self {
        let stored: bifrust_storage::Rows<'a> = Box::new(std::iter::empty());
        let direction = Direction::Forward;
        let overlay = btree_map::Range::default();
        Self {
            stored: stored.peekable(),
            written: Written { overlay, direction }.peekable(),
            direction,
            rows,
        }
    }

    /// Which source has the next key. A written row hides the stored one with the same key.
    fn next_side(&mut self) -> Option<Side> {
        let stored = match self.stored.peek() {
            Some(Ok((key, _))) => Some(key),
            Some(Err(_)) => return Some(Side::Stored),
            None => None,
        };
        match (stored, self.written.peek()) {
            (None, None) => None,
            (Some(_), None) => Some(Side::Stored),
            (None, Some(_)) => Some(Side::Written),
            (Some(stored), Some((written, _))) => {
                let order = match self.direction {
                    Direction::Forward => stored.cmp(written),
                    Direction::Backward => written.cmp(&stored),
                };
                Some(match order {
                    std::cmp::Ordering::Less => Side::Stored,
                    std::cmp::Ordering::Equal => Side::Both,
                    std::cmp::Ordering::Greater => Side::Written,
                })
            }
        }
    }
}

enum Side {
    Stored,
    Written,
    Both,
}

impl Iterator for Iter<'_> {
    type Item = (Bytes, Bytes);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.next_side()? {
                Side::Stored => match self.stored.next()? {
                    Ok(row) => return Some(row),
                    Err(error) => {
                        self.rows.fail(error);
                        return None;
                    }
                },
                side => {
                    if matches!(side, Side::Both) {
                        self.stored.next();
                    }
                    let (key, change) = self.written.next()?;
                    if let Some(value) = change.value() {
                        return Some((key.clone(), value.clone()));
                    }
                }
            }
        }
    }
}

/// What the batch has written to one keyspace, in either direction.
struct Written<'a> {
    overlay: btree_map::Range<'a, Bytes, Change>,
    direction: Direction,
}

impl<'a> Iterator for Written<'a> {
    type Item = (&'a Bytes, &'a Change);

    fn next(&mut self) -> Option<Self::Item> {
        match self.direction {
            Direction::Forward => self.overlay.next(),
            Direction::Backward => self.overlay.next_back(),
        }
    }
}

/// Whether no key can lie between the bounds. `BTreeMap` panics on some of these.
fn is_empty(start: Bound<&[u8]>, end: Bound<&[u8]>) -> bool {
    match (start, end) {
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (Bound::Included(start) | Bound::Excluded(start), Bound::Excluded(end))
        | (Bound::Excluded(start), Bound::Included(end)) => start >= end,
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
    }
}

/// The end of the range of all keys that start with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Bound<Vec<u8>> {
    let kept = prefix.iter().rposition(|byte| *byte != u8::MAX);
    kept.map_or(Bound::Unbounded, |last| {
        let mut end = prefix[..=last].to_vec();
        end[last] += 1;
        Bound::Excluded(end)
    })
}

#[cfg(test)]
mod tests;
#[cfg(test)]
pub(crate) mod waypoints;
