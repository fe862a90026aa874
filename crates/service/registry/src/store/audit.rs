//! Appends to the audit logs within their limits, and reads them.

use std::ops::Bound;

use bifrust_kv::Rows;
use bifrust_model::TenantNumber;
use bifrust_model::record::RecordError;
use bifrust_storage::{Direction, Read, StorageError};
use bytes::Bytes;

use super::{REGISTRY, damaged};
use crate::schema::audit::{Extent, extent_key, record_key};
use crate::schema::item::CLUSTER;
use crate::schema::tenant;
use crate::{AuditAppend, AuditSection};

pub(super) fn append(rows: &mut Rows<'_>, append: AuditAppend) -> Result<(), RecordError> {
    let mut owner = CLUSTER;
    if let Some((name, number)) = &append.tenant {
        let present = rows.get(REGISTRY, &tenant::key(name)).map(tenant::decode);
        if present.transpose()? != Some(*number) {
            return Ok(()); // Rows written after a tenant is deleted would stay for ever.
        }
        owner = *number;
    }
    let (section, key) = (append.section, extent_key(owner, append.section));
    let mut extent = Extent::of_row(rows.get(REGISTRY, &key))?;
    for record in append.records {
        extent.bytes += record.len() as u64;
        rows.put(REGISTRY, record_key(&key, extent.next), record);
        extent.next += 1;
    }
    // The newest record stays, however large it is.
    while extent.first + 1 < extent.next
        && (extent.next - extent.first > section.records_max()
            || extent.bytes > section.bytes_max())
    {
        let oldest = record_key(&key, extent.first);
        let bytes = rows.get(REGISTRY, &oldest).map_or(0, |it| it.len() as u64);
        rows.delete(REGISTRY, oldest);
        extent.bytes = extent.bytes.saturating_sub(bytes);
        extent.first += 1;
    }
    rows.put(REGISTRY, key, extent.to_row());
    Ok(())
}

/// The newest `limit` records of each section of a log, each section from old to new.
pub(super) fn read(
    read: &dyn Read,
    owner: TenantNumber,
    limit: u32,
) -> Result<Vec<Bytes>, StorageError> {
    let mut records = Vec::new();
    for section in AuditSection::ALL {
        let key = extent_key(owner, section);
        let extent =
            Extent::of_row(read.get(REGISTRY, &key)?).map_err(|error| damaged(&key, &error))?;
        let first = extent.first.max(extent.next.saturating_sub(limit.into()));
        let (first, end) = (record_key(&key, first), record_key(&key, extent.next));
        let (first, end) = (Bound::Included(&first[..]), Bound::Excluded(&end[..]));
        for row in read.range(REGISTRY, first, end, Direction::Forward) {
            records.push(row?.1);
        }
    }
    Ok(records)
}
