//! Reads the rows of a range page by page for a new leader, and keeps what services count in them.

use std::collections::BTreeMap;
use std::ops::Bound;

use bifrust_storage::{Direction, Read, StorageError};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::{Coprocessor, RangeId};

/// Rows in a page. Commands of all ranges of the node wait while one is read.
pub(crate) const PAGE_ROWS: usize = 1_024;

/// Position in the rows of [`Coprocessor::COUNTED`].
#[derive(Default)]
pub(crate) struct InitialScan {
    keyspace: usize,
    after: Option<Bytes>,
}

impl InitialScan {
    /// Passes all rows to the coprocessor.
    pub(crate) fn of_all<C: Coprocessor>(
        coprocessor: &C,
        read: &dyn Read,
        effects: &mut Vec<C::Effect>,
    ) -> Result<(), StorageError> {
        let mut initial_scan = Self::default();
        while initial_scan.next_page(coprocessor, read, effects)? {}
        Ok(())
    }

    /// Passes rows to the coprocessor until a page is full. Returns whether more may follow.
    pub(crate) fn next_page<C: Coprocessor>(
        &mut self,
        coprocessor: &C,
        read: &dyn Read,
        effects: &mut Vec<C::Effect>,
    ) -> Result<bool, StorageError> {
        while let Some(&keyspace) = C::COUNTED.get(self.keyspace) {
            let after = self.after.take();
            let start = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let rows = read.range(keyspace, start, Bound::Unbounded, Direction::Forward);
            let rows: Vec<_> = rows.take(PAGE_ROWS).collect::<Result<_, _>>()?;
            self.after = rows.get(PAGE_ROWS - 1).map(|(key, _)| key.clone());
            if !rows.is_empty() {
                coprocessor.count(keyspace, rows, effects)?;
            }
            if self.after.is_some() {
                return Ok(true);
            }
            self.keyspace += 1;
        }
        Ok(false)
    }
}

/// What each range that this node leads has added to a total, such as the number of routes.
#[derive(Debug, Default)]
pub struct Subtotals(Mutex<BTreeMap<RangeId, i64>>);

impl Subtotals {
    /// Changes the part of a range. Returns the change of the total.
    pub fn add(&self, range: RangeId, change: i64) -> i64 {
        *self.lock().entry(range).or_default() += change;
        change
    }

    /// Removes the part of a range that this node no longer leads. Returns the change of the total.
    pub fn remove(&self, range: RangeId) -> i64 {
        -self.lock().remove(&range).unwrap_or(0)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<RangeId, i64>> {
        self.0.lock()
    }
}
