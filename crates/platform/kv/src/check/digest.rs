//! Hashes the rows of a replica, a few in each step.

use std::ops::Bound;

use bifrust_storage::{Direction, Keyspace, Read, StorageError};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Check;
use crate::descriptor::Descriptor;
use crate::rows::streams;
use crate::{Bounds, Coprocessor, RangeId};

/// Rows and bytes that one step reads. The last row may exceed the bytes.
const STEP_ROWS: u64 = 512;
const STEP_BYTES: u64 = 128 << 10;

/// A summary of the rows of a replica. Replicas with the same rows have the same digest.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Digest {
    /// Hash of the bounds, the rows, and what the range remembers of streams.
    #[prost(fixed64, tag = "1")]
    pub hash: u64,
    /// Number of rows of the service.
    #[prost(uint64, tag = "2")]
    pub rows: u64,
    /// Bytes of their keys and values.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

impl Digest {
    /// The hash of each part is the seed for the next, so order and lengths count.
    fn mix(&mut self, part: &[u8]) {
        self.hash = xxh3_64_with_seed(part, self.hash);
    }
}

/// The rows of a replica as of a check entry, and how much of them is hashed. It holds a snapshot, which keeps the
/// storage engine from freeing old rows.
pub struct Hashing {
    /// The range.
    pub range: RangeId,
    pub(crate) index: u64,
    pub(crate) check: Check,
    rows: Box<dyn Read>,
    bounds: Bounds,
    /// The keyspaces that are left, and the last key that was read of the first.
    keyspaces: &'static [Keyspace],
    after: Option<Bytes>,
    /// See [`Coprocessor::ADDED_KEYSPACES`].
    added_keyspaces: usize,
    digest: Digest,
}

impl Hashing {
    pub(crate) fn new<C: Coprocessor>(
        descriptor: &Descriptor,
        (index, check): (u64, Check),
        rows: Box<dyn Read>,
    ) -> Self {
        Self {
            range: descriptor.id,
            index,
            check,
            rows,
            bounds: descriptor.bounds.clone(),
            keyspaces: C::KEYSPACES,
            added_keyspaces: C::ADDED_KEYSPACES,
            after: None,
            digest: Digest::default(),
        }
    }

    /// Hashes the next rows. Returns the digest after the last one, and must not be called again then.
    pub fn step(&mut self) -> Result<Option<Digest>, StorageError> {
        let digest = &mut self.digest;
        let (rows_max, bytes_max) = (digest.rows + STEP_ROWS, digest.bytes + STEP_BYTES);
        while let Some((keyspace, rest)) = self.keyspaces.split_first() {
            let (start, end) = self.bounds.walk();
            let after = self.after.take();
            let start = after.as_deref().map_or(start, Bound::Excluded);
            for row in self.rows.range(*keyspace, start, end, Direction::Forward) {
                let (key, value) = row?;
                digest.mix(&key);
                digest.mix(&value);
                digest.rows += 1;
                digest.bytes += (key.len() + value.len()) as u64;
                if digest.rows >= rows_max || digest.bytes >= bytes_max {
                    self.after = Some(key);
                    return Ok(None);
                }
            }
            if rest.len() >= self.added_keyspaces {
                digest.mix(keyspace.0.as_bytes());
            }
            self.keyspaces = rest;
        }
        for row in streams::rows(&*self.rows, self.range) {
            let (key, value) = row?;
            digest.mix(&key);
            digest.mix(&value);
        }
        digest.mix(&self.bounds.start);
        digest.mix(self.bounds.end.as_deref().unwrap_or_default());
        Ok(Some(*digest))
    }
}
