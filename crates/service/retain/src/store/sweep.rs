//! Finds messages to remove by their meta rows: expired ones, and old ones of a tenant.

use std::ops::Bound;

use bifrust_kv::{Stamped, next_key, prefix_end};
use bifrust_model::{Hlc, TenantNumber};
use bifrust_storage::{Direction, Read, Rows, StorageError};
use bytes::Bytes;

use super::{Found, META, damaged};
use crate::schema::meta::Meta;

/// Maximum number of meta rows read per page.
pub(crate) const ROWS_MAX: usize = 4_096;

/// Maximum number of found messages per page.
const FOUND_MAX: usize = 1_024;

/// Maximum size of their keys in bytes. A page may exceed it by its last key.
const FOUND_BYTES_MAX: usize = 1 << 20;

/// Reads the next page of expired messages, across all tenants.
pub(super) fn page(
    read: &dyn Read,
    from: Option<&[u8]>,
    now_ms: u64,
) -> Result<Found, StorageError> {
    let start = from.map_or(Bound::Unbounded, Bound::Included);
    let rows = read.range(META, start, Bound::Unbounded, Direction::Forward);
    find(rows, |meta| meta.is_expired(now_ms))
}

/// Reads the next page of a tenant's messages with a stamp before `before`.
pub(super) fn older(
    read: &dyn Read,
    tenant: TenantNumber,
    from: &[u8],
    before: Hlc,
) -> Result<Found, StorageError> {
    if !from.starts_with(&tenant.key()) {
        return Ok(Found::default());
    }
    let end = prefix_end(&tenant.key());
    let end = end.as_ref().map(Vec::as_slice);
    let rows = read.range(META, Bound::Included(from), end, Direction::Forward);
    find(rows, |meta| !meta.is_cleared && meta.stamp < before)
}

/// Reads the first key from `from` on, of any tenant.
pub(super) fn first_key(read: &dyn Read, from: &[u8]) -> Result<Found, StorageError> {
    let mut rows = read.range(
        META,
        Bound::Included(from),
        Bound::Unbounded,
        Direction::Forward,
    );
    Ok(Found {
        next: rows.next().transpose()?.map(|(key, _)| key),
        ..Found::default()
    })
}

fn find(rows: Rows<'_>, is_wanted: impl Fn(&Meta) -> bool) -> Result<Found, StorageError> {
    let mut found = Found::default();
    let mut bytes = 0;
    for (seen, row) in rows.enumerate() {
        let (key, value) = row?;
        let meta = Meta::decode(value).map_err(|error| damaged(&key, &error))?;
        if is_wanted(&meta) {
            bytes += key.len();
            found.expired.push(Stamped {
                key: Bytes::copy_from_slice(&key),
                stamp: meta.stamp,
            });
        }
        if seen + 1 == ROWS_MAX || found.expired.len() == FOUND_MAX || bytes >= FOUND_BYTES_MAX {
            found.next = Some(next_key(&key));
            break;
        }
    }
    Ok(found)
}
