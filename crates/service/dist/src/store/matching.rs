//! Finds the receivers of a topic in the stored rows, for tests. A node searches its [index](crate::route_index) instead.

use std::ops::Bound;

use bifrust_kv::prefix_end;
use bifrust_model::TenantNumber;
use bifrust_storage::{Direction, Read, Rows, StorageError};

use super::targets::{Gathered, Targets};
use super::{ROUTES, damaged};
use crate::schema::route_value::RouteValue;
use crate::topic_walk::{Branches, walk};

/// All routes of the tenant whose filter matches the topic.
pub(crate) fn targets(
    read: &dyn Read,
    tenant: TenantNumber,
    topic: &str,
) -> Result<Targets, StorageError> {
    let mut scan = Scan(read, Gathered::default());
    walk(tenant, topic, &mut scan)?;
    Ok(scan.1.targets)
}

struct Scan<'r>(&'r dyn Read, Gathered);

impl<'r> Scan<'r> {
    fn rows(&self, prefix: &[u8]) -> Rows<'r> {
        let end = prefix_end(prefix);
        let (start, end) = (Bound::Included(prefix), end.as_ref().map(Vec::as_slice));
        self.0.range(ROUTES, start, end, Direction::Forward)
    }
}

impl Branches for Scan<'_> {
    type Error = StorageError;

    fn has(&mut self, prefix: &[u8]) -> Result<bool, StorageError> {
        Ok(self.rows(prefix).next().transpose()?.is_some())
    }

    fn gather(&mut self, path: &[u8]) -> Result<(), StorageError> {
        self.1.begin_filter();
        for row in self.rows(path) {
            let (key, value) = row?;
            let end = key.get(path.len()..).unwrap_or_default();
            RouteValue::decode(end, value)
                .and_then(|value| self.1.add(path, end, value))
                .map_err(|error| damaged(&key, &error))?;
        }
        Ok(())
    }
}
