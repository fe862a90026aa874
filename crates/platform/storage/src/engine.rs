//! The interface of both engines.

use std::{ops::Bound, time::Instant};

use bytes::Bytes;

use crate::{Keyspace, Op, StorageError, WriteBatch};

/// Longest key in bytes. The engine on disk allows 65,535 and needs one for itself.
pub const KEY_BYTES_MAX: usize = 65_534;

/// Largest value in bytes: twice the largest MQTT packet.
pub const VALUE_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Order in which a range is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending keys.
    Forward,
    /// Descending keys.
    Backward,
}

/// A key and its value.
pub type Row = (Bytes, Bytes);

/// Rows in order, read lazily.
pub type Rows<'a> = Box<dyn Iterator<Item = Result<Row, StorageError>> + 'a>;

/// Read access to rows.
///
/// Each `range` sees one point in time. `get` may see a batch that another thread is writing;
/// several reads that must be consistent need a snapshot. A value may share memory with the table
/// block that contains it.
pub trait Read: Send + Sync {
    /// The value of a row; `None` if it does not exist or the key is invalid.
    fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// The rows between two bounds, in order. Crossed bounds give no rows.
    fn range<'a>(
        &'a self,
        ks: Keyspace,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Rows<'a>;

    /// Approximate number of tombstones and replaced versions that a scan of the keyspace may have
    /// to skip; 0 if the engine does not count them, and in a snapshot. Tests watch the cleanup with it.
    fn removed(&self, _ks: Keyspace) -> u64 {
        0
    }

    /// The keys that this reader shows: from the first one up to, but not including, the second one.
    /// Outside of them there may be rows that it does not show.
    fn span(&self) -> (&[u8], Option<&[u8]>) {
        (&[], None)
    }

    /// Prepares a snapshot for a read that takes longer than a query. The snapshot then shows only these keyspaces, and
    /// keeps only their present tables and memtables. Without this call, it keeps all later writes in memory and all
    /// replaced tables on disk. Afterwards `get` costs as much as a `range`. Other readers ignore the call.
    fn detach(&mut self, _keyspaces: &[Keyspace]) {}

    /// A key after `key` up to which a scan reads only a few tables; a snapshot must be detached first. Without this
    /// bound, a scan may skip gigabytes of deleted rows before it returns the next row.
    fn waypoint(&self, _ks: Keyspace, _key: &[u8]) -> Option<Bytes> {
        None
    }

    /// The first row at or after `key` and before `end`. A skip scan uses it for each step.
    fn seek(
        &self,
        ks: Keyspace,
        key: &[u8],
        end: Bound<&[u8]>,
    ) -> Result<Option<Row>, StorageError> {
        self.range(ks, Bound::Included(key), end, Direction::Forward)
            .next()
            .transpose()
    }
}

/// An ordered key-value engine.
pub trait Engine: Read {
    /// Applies a batch atomically. Every read that starts after this returns sees it, but it is not
    /// durable yet.
    fn write(&self, batch: WriteBatch) -> Result<(), StorageError>;

    /// Makes all earlier writes durable. After a crash, the rows are those of a prefix of all
    /// writes, which contains at least the synced ones.
    fn sync(&self) -> Result<(), StorageError>;

    /// The current rows, unaffected by later writes. A long read must call [`Read::detach`].
    fn snapshot(&self) -> Box<dyn Read>;

    /// Reports whether background work has failed. Such an error is permanent.
    fn check(&self) -> Result<(), StorageError>;

    /// Frees the space of removed rows on a nearly full disk, with at most `room` bytes of temporary
    /// files. It may take long but blocks neither writes nor syncs. More calls may free more.
    fn reclaim(&self, _room: u64) -> Result<(), StorageError> {
        Ok(())
    }

    /// Whether the number of tombstones has become high since the last call.
    fn has_new_tombstones(&self) -> bool {
        false
    }

    /// Whether [`tidy`](Self::tidy) has work to do. Call this every few seconds.
    fn needs_tidying(&self, _now: Instant) -> bool {
        false
    }

    /// Removes tombstones that slow down scans, and frees the disk space of removed rows as far as
    /// the load allows, with at most `room` bytes of temporary files. It may take minutes but
    /// blocks neither writes nor syncs.
    fn tidy(&self, _room: u64, _now: Instant) -> Result<(), StorageError> {
        Ok(())
    }

    /// Tells the engine how many free bytes of the disk its compactions may count on.
    fn note_spare_bytes(&self, _bytes: u64) {}

    /// Waits for the running compactions, which may take minutes, and begins no more.
    fn stop_compactions(&self) {}

    /// Approximate disk usage in bytes; 0 for an engine in memory.
    fn disk_bytes(&self) -> u64;
}

/// Checks limits. They are the same for both engines, so that tests in memory find what the disk
/// would refuse.
pub(crate) fn check_limits(op: &Op) -> Result<(), StorageError> {
    match op {
        Op::Put { key, value, .. } => check_row(key, value.len()),
        Op::Delete { key, .. } => check_row(key, 0),
    }
}

/// Checks the limits of a row with this key and a value of this length.
#[inline]
pub fn check_row(key: &[u8], value_len: usize) -> Result<(), StorageError> {
    if key.is_empty() {
        return Err(StorageError::KeyEmpty);
    }
    if key.len() > KEY_BYTES_MAX {
        return Err(StorageError::KeyTooLong { len: key.len() });
    }
    if value_len > VALUE_BYTES_MAX {
        return Err(StorageError::ValueTooLarge { len: value_len });
    }
    Ok(())
}

/// Whether the key is within the limits.
pub(crate) fn is_possible_key(key: &[u8]) -> bool {
    !key.is_empty() && key.len() <= KEY_BYTES_MAX
}

/// Start and end of a range.
pub(crate) type Bounds<'b> = (Bound<&'b [u8]>, Bound<&'b [u8]>);

/// Shortens bounds to what every engine accepts; `None` if no row can lie between them.
pub(crate) fn clamp_bounds<'b>(start: Bound<&'b [u8]>, end: Bound<&'b [u8]>) -> Option<Bounds<'b>> {
    // No key is longer than the limit. So the rows after a longer bound are exactly those after its
    // longest possible prefix.
    let start = match start {
        Bound::Included([]) | Bound::Excluded([]) => Bound::Unbounded,
        Bound::Included(key) | Bound::Excluded(key) if key.len() > KEY_BYTES_MAX => {
            Bound::Excluded(&key[..KEY_BYTES_MAX])
        }
        bound => bound,
    };
    let end = match end {
        Bound::Included([]) | Bound::Excluded([]) => return None,
        Bound::Included(key) | Bound::Excluded(key) if key.len() > KEY_BYTES_MAX => {
            Bound::Included(&key[..KEY_BYTES_MAX])
        }
        bound => bound,
    };
    let is_empty = match (start, end) {
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (Bound::Included(start) | Bound::Excluded(start), Bound::Excluded(end))
        | (Bound::Excluded(start), Bound::Included(end)) => start >= end,
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
    };
    (!is_empty).then_some((start, end))
}
