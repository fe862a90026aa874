//! A run of a tenant's keys that this node knows completely.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bifrust_model::record::RecordError;
use bytes::Bytes;

use super::block::Route;
use super::blocks::{ALLOCATION_BYTES, Blocks};
use super::{Change, parts};
use crate::leases::Lease;
use crate::schema::route_value::{RouteValue, Wanted};

/// A key without its tenant, before which a span ends. `None`: the span has the tenant's last key.
pub(crate) type End = Option<Box<[u8]>>;

/// Growth in bytes, beyond twice its first size, after which a span is evicted even if it is in use. Some topic touches
/// each large span, so the clock would never evict one.
const GROWTH_BYTES: usize = 4096;

/// All routes from some key up to `end`, which lie in one range. A span without routes is a gap.
pub(crate) struct Span {
    pub(super) end: End,
    pub(super) routes: Blocks,
    /// The lease under which the span has all changes. `None` for a page that serves only the searches that asked for it.
    pub(super) lease: Option<Arc<Lease>>,
    /// Size of the routes when they were read.
    first_bytes: u32,
    /// Whether the loader has read the span, or a part of it.
    pub(super) is_loaded: bool,
    /// Whether the span was used since the clock last considered evicting it.
    was_used: AtomicBool,
}

impl Span {
    /// A span of the rows before `end`.
    pub(crate) fn of(rows: &[(Bytes, Bytes)], end: End) -> Result<Self, RecordError> {
        let mut span = Self {
            end,
            routes: Blocks::default(),
            lease: None,
            first_bytes: 0,
            is_loaded: false,
            was_used: AtomicBool::new(false),
        };
        let mut routes = Vec::with_capacity(rows.len());
        for (key, row) in rows {
            let (levels, end) = parts(key)?;
            if span.reaches(super::without_tenant(key)) {
                let value = RouteValue::decode(end, row.clone())?.pack();
                routes.push(Route { levels, end, value });
            }
        }
        span.routes.extend(routes.into_iter());
        span.routes.shrink_to_fit();
        span.first_bytes = u32::try_from(span.routes.bytes()).unwrap_or(u32::MAX);
        Ok(span)
    }

    /// A copy that was not used yet.
    pub(super) fn copy(&self) -> Self {
        Self {
            end: self.end.clone(),
            routes: self.routes.clone(),
            lease: self.lease.clone(),
            was_used: AtomicBool::new(false),
            ..*self
        }
    }

    /// Whether a key without its tenant lies before the end.
    #[inline]
    pub(crate) fn reaches(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| *key < **end)
    }

    /// Whether the route with this key exists, and has this value.
    pub(crate) fn contains(&self, key: &[u8], value: Wanted) -> bool {
        let found = parts(key)
            .ok()
            .and_then(|(levels, end)| self.routes.get(levels, end));
        found.is_some_and(|it| value.accepts(it))
    }

    pub(super) fn put(&mut self, change: &Change) -> Result<(), RecordError> {
        let (levels, end) = parts(&change.key)?;
        match &change.row {
            Some(row) => {
                let value = RouteValue::decode(end, row.clone())?.pack();
                self.routes.put(Route { levels, end, value });
            }
            None => self.routes.remove(levels, end),
        }
        Ok(())
    }

    /// Whether `next`, which begins at `start`, continues this span under the same lease.
    pub(super) fn is_continued_by(&self, start: &[u8], next: &Self) -> bool {
        let leases = self.lease.as_ref().zip(next.lease.as_ref());
        self.end.as_deref() == Some(start) && leases.is_some_and(|(a, b)| Arc::ptr_eq(a, b))
    }

    /// Adds the span that continues this one at `start`.
    pub(super) fn append(&mut self, start: &[u8], next: Self) {
        self.routes.append(start, next.routes);
        self.end = next.end;
        self.is_loaded |= next.is_loaded;
    }

    /// Approximate memory use in bytes, with its entry under `start` in a tree whose nodes are two thirds full.
    pub(super) fn bytes(&self, start: &[u8]) -> usize {
        let entry = (size_of::<Box<[u8]>>() + size_of::<Self>()) * 3 / 2;
        let end = self.end.as_ref().map_or(0, |end| end.len());
        entry + 3 * ALLOCATION_BYTES + start.len() + end + self.routes.bytes()
    }

    /// Reads the flag before writing it, so that the cache line stays shared between publishing cores.
    #[inline]
    pub(super) fn note_use(&self) {
        if !self.was_used.load(Ordering::Relaxed) {
            self.was_used.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the span stays for another turn of the clock.
    pub(super) fn take_chance(&mut self) -> bool {
        let has_grown = self.routes.bytes() > 2 * self.first_bytes as usize + GROWTH_BYTES;
        std::mem::take(self.was_used.get_mut()) && !has_grown
    }
}
