//! What tenants have stored in the ranges of one service that this node leads.
//!
//! When the node begins to lead a range, a thread counts the range's rows in a snapshot. Each later command reports
//! its change. The sum is exact in any order, so neither commands nor the start of the node wait for the count.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ahash::RandomState;
use bifrust_kv::RangeId;
use bifrust_model::TenantNumber;
use bifrust_storage::{Direction, Keyspace, Read, StorageError, Store};
use bifrust_threads::Thread;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::spans::Span;
use crate::{Levels, Service, Usage};

/// Levels by tenant.
pub type Counts = HashMap<TenantNumber, Levels, RandomState>;

/// Counts the rows of a range.
type Count = fn(&RangeRows) -> Result<Counts, StorageError>;

/// The rows of a range at the start of a leadership.
#[derive(Clone)]
pub struct RangeRows(Arc<Snapshot>);

struct Snapshot {
    read: Box<dyn Read>,
    start: Vec<u8>,
    end: Option<Vec<u8>>,
}

impl RangeRows {
    /// Takes a snapshot of `keyspaces`. Call this in `Coprocessor::lead`, whose `read` has the bounds of the range.
    pub fn new(store: &Store, read: &dyn Read, keyspaces: &[Keyspace]) -> Self {
        let ((start, end), mut read) = (read.span(), store.snapshot());
        read.detach(keyspaces);
        let (start, end) = (start.to_vec(), end.map(<[u8]>::to_vec));
        Self(Arc::new(Snapshot { read, start, end }))
    }

    /// The value of a row.
    pub fn get(&self, ks: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.0.read.get(ks, key)
    }

    /// Calls `visit` with the tenant, key and value of each row.
    pub fn each(
        &self,
        ks: Keyspace,
        visit: impl FnMut(TenantNumber, Bytes, Bytes) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.each_except(ks, Vec::new(), visit)
    }

    /// Like [`Self::each`], but does not read the rows with the `skipped` keys. These spans must not overlap.
    pub fn each_except(
        &self,
        ks: Keyspace,
        mut skipped: Vec<Range<Bytes>>,
        mut visit: impl FnMut(TenantNumber, Bytes, Bytes) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        skipped.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        let Snapshot { read, start, end } = &*self.0;
        let start = Some(&start[..]).filter(|start| !start.is_empty());
        let start = start.map_or(Bound::Unbounded, Bound::Included);
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let starts =
            std::iter::once(start).chain(skipped.iter().map(|it| Bound::Included(&it.end[..])));
        let ends = skipped
            .iter()
            .map(|it| Bound::Excluded(&it.start[..]))
            .chain([end]);
        let spans = starts.zip(ends);
        for row in spans.flat_map(|(start, end)| read.range(ks, start, end, Direction::Forward)) {
            if Arc::strong_count(&self.0) == 1 {
                break; // The leadership has ended, and the result will be ignored.
            }
            let (key, value) = row?;
            if let Some(tenant) = key.first_chunk() {
                visit(TenantNumber(u64::from_be_bytes(*tenant)), key, value)?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for RangeRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RangeRows")
    }
}

impl PartialEq for RangeRows {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for RangeRows {}

/// The counts of one service. Dropping it ends a count that is under way.
pub struct Stored {
    inner: Arc<Inner>,
    thread: Mutex<Option<Thread>>,
}

struct Inner {
    usage: Usage,
    service: Service,
    count: Count,
    ranges: Mutex<BTreeMap<RangeId, Led>>,
    /// Changed only under the lock of `ranges`.
    is_counting: AtomicBool,
}

/// A range that this node leads.
struct Led {
    /// What the range has added to the stored levels of its tenants.
    counts: Counts,
    uncounted: Option<RangeRows>,
}

impl Led {
    #[inline]
    fn add(&mut self, tenant: TenantNumber, change: &Levels) {
        let levels = self.counts.entry(tenant).or_default();
        *levels += *change;
        if levels.is_zero() {
            self.counts.remove(&tenant);
        }
    }
}

impl Stored {
    /// `count` runs on a thread of its own, for one range at a time.
    pub fn new(usage: Usage, service: Service, count: Count) -> Self {
        let inner = Arc::new(Inner {
            usage,
            service,
            count,
            ranges: Mutex::default(),
            is_counting: AtomicBool::new(false),
        });
        let thread = Mutex::default();
        Self { inner, thread }
    }

    /// This node leads the range from now on.
    pub fn lead(&self, range: RangeId, rows: RangeRows) {
        self.add_uncounted(range, rows);
        if self.inner.usage.is_simulated() {
            return self.inner.count_all();
        }
        let _ranges = self.inner.lock();
        if self.inner.is_counting.swap(true, Ordering::Relaxed) {
            return;
        }
        let inner = self.inner.clone();
        // Replacing the handle joins the previous thread, which has found no range left and needs the lock no more.
        match Thread::job("usage-census", move |_| inner.count_all()) {
            Ok(thread) => {
                *self.thread.lock() = Some(thread);
            }
            Err(error) => {
                self.inner.is_counting.store(false, Ordering::Relaxed);
                tracing::error!(%error, "cannot start the thread that counts what tenants have stored");
            }
        }
    }

    pub(crate) fn add_uncounted(&self, range: RangeId, rows: RangeRows) {
        self.resign(range);
        let led = Led {
            counts: Counts::default(),
            uncounted: Some(rows),
        };
        self.inner.lock().insert(range, led);
    }

    /// Ends a count in place of the thread, so that a simulation decides how long it takes.
    #[cfg(test)]
    pub(crate) fn add_count(&self, range: RangeId, rows: &RangeRows, counts: Counts) {
        self.inner.add_count(range, rows, counts);
    }

    /// Adds the change that commands have made to the rows of a tenant.
    pub fn change(&self, range: RangeId, tenant: TenantNumber, change: Levels) {
        if let Some(led) = self.inner.lock().get_mut(&range) {
            led.add(tenant, &change);
            (self.inner.usage.table().part_of(tenant)).change_stored(tenant, &change);
        }
    }

    /// This node no longer leads the range.
    pub fn resign(&self, range: RangeId) {
        let usage = &self.inner.usage;
        let mut counted = usage.counted();
        let Some(led) = self.inner.lock().remove(&range) else {
            return;
        };
        for (tenant, levels) in led.counts {
            (usage.table().part_of(tenant)).recount_stored(tenant, &-levels);
        }
        counted.ranges.remove(&(self.inner.service, range));
        counted.epoch += 1;
        usage.notices().wake_exchange();
    }
}

impl Drop for Stored {
    /// Leaves the thread no further range. The thread is joined, because its snapshot keeps the storage engine open.
    fn drop(&mut self) {
        self.inner.lock().clear();
    }
}

impl Inner {
    fn count_all(&self) {
        while let Some((range, rows)) = self.next_uncounted() {
            let counts = (self.count)(&rows).unwrap_or_else(|error| {
                tracing::error!(%error, "cannot count what tenants have stored; quotas and metering miss these rows");
                Counts::default()
            });
            self.add_count(range, &rows, counts);
        }
    }

    fn add_count(&self, range: RangeId, rows: &RangeRows, counts: Counts) {
        let mut counted = self.usage.counted();
        let is_same = |led: &&mut Led| led.uncounted.as_ref() == Some(rows);
        // One tenant at a time, so that commands do not wait for the lock.
        for (tenant, levels) in counts {
            if let Some(led) = self.lock().get_mut(&range).filter(is_same) {
                led.add(tenant, &levels);
                (self.usage.table().part_of(tenant)).recount_stored(tenant, &levels);
            }
        }
        if let Some(led) = self.lock().get_mut(&range).filter(is_same) {
            led.uncounted = None;
            let span = Span::new(&rows.0.start, rows.0.end.as_deref());
            counted.ranges.insert((self.service, range), span);
            counted.epoch += 1;
            self.usage.notices().wake_exchange();
        }
    }

    fn next_uncounted(&self) -> Option<(RangeId, RangeRows)> {
        let ranges = self.lock();
        let next = (ranges.iter()).find_map(|(range, led)| Some((*range, led.uncounted.clone()?)));
        self.is_counting.store(next.is_some(), Ordering::Relaxed);
        next
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<RangeId, Led>> {
        self.ranges.lock()
    }
}
