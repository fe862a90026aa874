//! The rows of one range as of one moment, which a backup reads page by page.

use std::ops::Bound;
use std::sync::Arc;

use bifrust_storage::{Direction, Keyspace, Read, Rows, StorageError};
use bytes::Bytes;

use super::RangeHeader;
use crate::descriptor::Descriptor;
use crate::replica::RowRecord;
use crate::rows::meta;
use crate::{Bounds, Coprocessor, OpenError};

/// Bytes of rows in one page, exceeded by at most one row. A longer row has a page of its own, so that each page fits
/// into a message between nodes.
pub(crate) const PAGE_BYTES: usize = 1024 * 1024;

/// See [`Coprocessor::backup_rows`].
type BackupRows = for<'r> fn(Keyspace, &dyn Fn(Keyspace) -> Rows<'r>) -> Rows<'r>;

/// What a backup needs to know of a service.
#[derive(Clone, Copy)]
pub(crate) struct Service {
    pub(crate) name: &'static str,
    keyspaces: &'static [Keyspace],
    is_of_connection: fn(Keyspace, &[u8]) -> bool,
    backup_rows: BackupRows,
}

impl Service {
    pub(crate) fn of<C: Coprocessor>() -> Self {
        Self {
            name: C::NAME,
            keyspaces: C::KEYSPACES,
            is_of_connection: C::is_of_connection,
            backup_rows: C::backup_rows,
        }
    }
}

/// The last row that was read; the next page begins behind it.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Place {
    /// Index of the keyspace in the service's list.
    #[prost(uint32, tag = "1")]
    keyspace: u32,
    #[prost(bytes = "bytes", optional, tag = "2")]
    after: Option<Bytes>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Page {
    #[prost(message, repeated, tag = "1")]
    pub(super) rows: Vec<RowRecord>,
    /// `None`: this is the last page of the range.
    #[prost(message, optional, tag = "2")]
    pub(super) next: Option<Place>,
}

/// A range in a backup, on this node or on another one.
pub(crate) trait Part: Send {
    fn header(&self) -> RangeHeader;

    /// Reads rows until they have at least `bytes`, or up to a [waypoint](Read::waypoint) or the end of the range. May block.
    fn page(&self, from: Place, bytes: usize) -> Result<Page, StorageError>;
}

/// A range in a snapshot of this node's rows.
pub(crate) struct LocalPart {
    rows: Arc<dyn Read>,
    service: Service,
    id: u64,
    bounds: Bounds,
    applied: u64,
}

impl LocalPart {
    pub(crate) fn new(
        rows: Arc<dyn Read>,
        service: Service,
        range: Descriptor,
    ) -> Result<Self, OpenError> {
        Ok(Self {
            applied: meta::progress(&*rows, range.id)?.applied,
            rows,
            service,
            id: range.id.0,
            bounds: range.bounds,
        })
    }

    /// All ranges that these services have in a snapshot.
    pub(crate) fn all(
        rows: Box<dyn Read>,
        services: &[Service],
    ) -> Result<Vec<Box<dyn Part>>, OpenError> {
        let keyspaces: Vec<_> = services.iter().map(|service| service.keyspaces).collect();
        let rows = Arc::<dyn Read>::from(crate::detached(rows, &keyspaces.concat()));
        let mut parts: Vec<Box<dyn Part>> = Vec::new();
        for service in services {
            for range in meta::all_ranges(&*rows, service.name)? {
                parts.push(Box::new(Self::new(rows.clone(), *service, range)?));
            }
        }
        Ok(parts)
    }

    pub(super) fn rows(&self) -> &dyn Read {
        &*self.rows
    }

    /// Like [`Part::page`], for the rows that `scan` finds between two keys.
    pub(super) fn page_of<'a>(
        &self,
        mut at: Place,
        bytes_min: usize,
        scan: impl Fn(Keyspace, Bound<&[u8]>, Bound<&[u8]>) -> Rows<'a>,
    ) -> Result<Page, StorageError> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some(&ks) = self.service.keyspaces.get(at.keyspace as usize) {
            let start = at
                .after
                .as_deref()
                .map_or(Bound::Unbounded, Bound::Excluded);
            let waypoint = self.bounds.waypoint(&*self.rows, ks, at.after.as_deref());
            let end = waypoint
                .as_deref()
                .map_or(Bound::Unbounded, Bound::Included);
            let (start, end) = self.bounds.clip(start, end);
            let found = (self.service.backup_rows)(ks, &|ks| scan(ks, start, end));
            for row in found {
                let (key, value) = row?;
                if bytes >= bytes_min || (bytes > 0 && value.len() > PAGE_BYTES) {
                    let next = Some(at);
                    return Ok(Page { rows, next });
                }
                at.after = Some(key.clone());
                if !(self.service.is_of_connection)(ks, &key) {
                    bytes += key.len() + value.len();
                    let keyspace = at.keyspace;
                    rows.push(RowRecord {
                        keyspace,
                        key,
                        value,
                    });
                }
            }
            if waypoint.is_some() {
                at.after = waypoint;
                let next = Some(at);
                return Ok(Page { rows, next });
            }
            (at.keyspace, at.after) = (at.keyspace + 1, None);
        }
        Ok(Page { rows, next: None })
    }
}

impl Part for LocalPart {
    fn header(&self) -> RangeHeader {
        let keyspaces = self.service.keyspaces;
        RangeHeader {
            service: self.service.name.to_owned(),
            id: self.id,
            start: self.bounds.start.clone(),
            end: self.bounds.end.clone(),
            applied: self.applied,
            keyspaces: keyspaces.iter().map(|ks| ks.0.to_owned()).collect(),
        }
    }

    fn page(&self, from: Place, bytes: usize) -> Result<Page, StorageError> {
        self.page_of(from, bytes, |ks, start, end| {
            self.rows.range(ks, start, end, Direction::Forward)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::waypoints;

    #[test]
    fn pages_end_at_waypoints_and_miss_no_row() {
        let (rows, range) = waypoints::range();
        let service = Service {
            name: "test",
            keyspaces: &[waypoints::ROWS],
            is_of_connection: |_, _| false,
            backup_rows: |ks, scan| scan(ks),
        };
        let part = LocalPart {
            rows: rows.into(),
            service,
            id: range.id.0,
            bounds: range.bounds,
            applied: 0,
        };
        let mut next = Some(Place::default());
        for expected in waypoints::PAGES {
            let page = part.page(next.unwrap(), PAGE_BYTES).unwrap();
            let keys: Vec<_> = page.rows.iter().map(|row| row.key[0]).collect();
            assert_eq!(keys, expected);
            next = page.next;
        }
        assert_eq!(next, None);
    }
}
