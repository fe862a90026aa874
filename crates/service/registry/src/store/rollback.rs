//! Records a rollback, and removes the record when the services have been reconciled.

use std::collections::BTreeSet;
use std::ops::Bound;

use bifrust_kv::{Rows, prefix_end};
use bifrust_model::TenantNumber;
use bifrust_model::record::RecordError;
use bifrust_storage::{Direction, Read, StorageError, WriteBatch};
use bytes::Bytes;

use super::declare::Draft;
use super::{REGISTRY, Reply, damaged};
use crate::Rollback;
use crate::schema::history::Head;
use crate::schema::rollback::{KEY, decode, encode};
use crate::schema::{sequence, tenant};

/// The tenant numbers that a rollback skips: more than the lost writes can have given out.
const SKIPPED_NUMBERS: u64 = 1_000_000_000;

pub(super) fn read(read: &dyn Read) -> Result<Option<Rollback>, StorageError> {
    let rollback = read.get(REGISTRY, &KEY)?.map(decode).transpose();
    rollback.map_err(|error| damaged(&KEY, &error))
}

/// The rows after a rollback, from those of the sequence and the head before it.
fn rows_after(
    last: Option<Bytes>,
    head: Option<Bytes>,
) -> Result<[(Bytes, Bytes); 3], RecordError> {
    let number = last.map_or(Ok(0), sequence::decode)? + SKIPPED_NUMBERS;
    let mut head = head.map(Head::read).transpose()?.unwrap_or_default();
    // The skipped numbers must not count towards the maximum number of tenants.
    head.deleted += SKIPPED_NUMBERS;
    let is_overdue = false;
    Ok([
        (sequence::key(), sequence::encode(number)),
        (Head::key(), head.write()),
        (KEY.to_vec().into(), encode(Rollback { number, is_overdue })),
    ])
}

pub(super) fn record(rows: &mut Rows<'_>) -> Result<Reply, RecordError> {
    let [last, head] = [sequence::key(), Head::key()].map(|key| rows.get(REGISTRY, &key));
    for (key, value) in rows_after(last, head)? {
        rows.put(REGISTRY, key, value);
    }
    Ok(Reply::Done)
}

/// The write that keeps every [conversion](crate::Converter) from restored rows that no range has opened yet.
pub fn record_conversion(restored: &dyn Read) -> Result<WriteBatch, StorageError> {
    let head = restored.get(REGISTRY, &Head::key())?.map(Head::read);
    let head = (head.transpose()).map_err(|error| damaged(&Head::key(), &error))?;
    let head = Head {
        is_converted: true,
        ..head.unwrap_or_default()
    };
    let mut batch = WriteBatch::new();
    batch.put(REGISTRY, Head::key(), head.write());
    Ok(batch)
}

/// The writes that record a rollback in rows that were restored from a backup, and that no range has opened yet.
pub fn record_restore(restored: &dyn Read) -> Result<WriteBatch, StorageError> {
    let last = restored.get(REGISTRY, &sequence::key())?;
    let head = restored.get(REGISTRY, &Head::key())?;
    let mut batch = WriteBatch::new();
    for (key, value) in rows_after(last, head).map_err(|error| damaged(&sequence::key(), &error))? {
        batch.put(REGISTRY, key, value);
    }
    Ok(batch)
}

/// Whether the record is about the rollback with this number. A later rollback needs a reconciliation of its own.
fn is_current(rows: &Rows<'_>, number: u64) -> Result<bool, RecordError> {
    let stored = rows.get(REGISTRY, &KEY).map(decode).transpose()?;
    Ok(stored.is_some_and(|stored| stored.number == number))
}

pub(super) fn mark_overdue(rows: &mut Rows<'_>, number: u64) -> Result<Reply, RecordError> {
    if is_current(rows, number)? {
        let is_overdue = true;
        rows.put(
            REGISTRY,
            KEY.to_vec(),
            encode(Rollback { number, is_overdue }),
        );
    }
    Ok(Reply::Done)
}

pub(super) fn finish(
    rows: &mut Rows<'_>,
    number: u64,
    owners: Vec<TenantNumber>,
) -> Result<Reply, RecordError> {
    if !is_current(rows, number)? {
        return Ok(Reply::Done);
    }
    let mut unnamed = BTreeSet::from_iter(owners);
    let (first, end) = (
        Bound::Included(&tenant::PREFIX[..]),
        prefix_end(&tenant::PREFIX),
    );
    let end = end.as_ref().map(Vec::as_slice);
    for (_, value) in rows.range(REGISTRY, first, end, Direction::Forward) {
        unnamed.remove(&tenant::decode(value)?);
    }
    Draft::new(rows)?.delete_lost(unnamed)?;
    rows.delete(REGISTRY, KEY.to_vec());
    Ok(Reply::Done)
}
