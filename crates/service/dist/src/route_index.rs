//! The routes of one tenant in memory: spans of keys that this node knows completely, at about 20 bytes for each filter
//! of live sessions.
//!
//! ```text
//! begin_read -> read a page -> finish_read     the page becomes a span
//! apply                                        stores a changed row
//! search                                       the receivers of a topic, as far as the spans reach
//! ```
//!
//! Routes change while pages are read, and a change may arrive before the page that has its row, or
//! after it. Three rules make the order irrelevant:
//! - The changes of a row arrive in the order in which they were made, each with the whole row.
//! - Changes of rows within a span are applied at once.
//! - Changes that arrive while a page is read are applied to the page when it arrives. A change
//!   of a row whose page was not requested yet is ignored: the page is read later, and contains it.
//!
//! A page may contain a change that has not arrived here yet. If an older change of the same row
//! arrives first, it restores the older route until the newer change arrives. Clients do not notice,
//! because the SUBACK or UNSUBACK of the newer change is sent only after that.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use bifrust_model::record::RecordError;
use bifrust_model::{Hlc, TenantNumber};
use bytes::Bytes;

use crate::leases::Lease;
use crate::schema::live_route::LiveRoute;
use crate::schema::route_key;
use crate::schema::route_value::{RouteValue, Wanted};

mod block;
mod blocks;
mod change_log;
mod search;
mod span;
#[cfg(test)]
mod tests;

use block::Route;
pub(crate) use block::common;
use change_log::ChangeLog;
pub(crate) use change_log::Ticket;
pub(crate) use search::{Progress, Stop};
pub(crate) use span::{End, Span};

/// Branches and routes that a search visits before it releases the index. A topic that needs more is left to a thread
/// that may take its time.
const STEPS_MAX: usize = 1024;

/// Bytes of the tenant's number at the start of each key.
const TENANT_BYTES: usize = size_of::<TenantNumber>();

/// The routes of one tenant, see the module's description.
pub(crate) struct RouteIndex {
    tenant: TenantNumber,
    /// By first key, without the tenant. They do not overlap.
    spans: BTreeMap<Box<[u8]>, Span>,
    bytes: usize,
    log: ChangeLog,
    /// The first key of the span that the clock has considered last.
    hand: Box<[u8]>,
    /// False if no span is the loader's.
    may_have_loaded: bool,
}

/// Counts the branches and routes that searches in memory visit, for a caller that charges them to the tenant.
pub type Steps = std::cell::Cell<usize>;

/// What a command has made of a route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) key: Bytes,
    /// The row's value; `None` if there is no such route any more.
    pub(crate) row: Option<Bytes>,
}

impl Change {
    pub(crate) fn new(key: Bytes, row: Option<Bytes>) -> Self {
        Self { key, row }
    }
}

/// Whether and how a page stays in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keeping {
    /// The page serves only the searches that wait for it.
    Never,
    /// The page becomes a span of its own, which the clock can evict.
    Alone,
    /// The loader's page replaces the spans within it, and joins its neighbours.
    Loaded,
}

/// A page that was read under a lease.
pub(crate) struct LeasedPage<'p> {
    /// The first key, without the tenant.
    pub(crate) start: &'p [u8],
    pub(crate) rows: &'p [(Bytes, Bytes)],
    pub(crate) lease: Arc<Lease>,
    pub(crate) keeping: Keeping,
}

impl RouteIndex {
    /// An index without spans.
    pub(crate) fn new(tenant: TenantNumber) -> Self {
        Self {
            tenant,
            spans: BTreeMap::new(),
            bytes: 0,
            log: ChangeLog::default(),
            hand: Box::default(),
            may_have_loaded: false,
        }
    }

    pub(crate) fn tenant(&self) -> TenantNumber {
        self.tenant
    }

    /// Approximate memory use of the spans in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The first key outside the spans, without the tenant; `None` if all routes are here.
    pub(crate) fn first_hole(&self) -> Option<&[u8]> {
        let mut key: &[u8] = &[];
        for (start, span) in &self.spans {
            if **start != *key {
                break;
            }
            key = span.end.as_deref()?;
        }
        Some(key)
    }

    /// Call this before a page is read.
    pub(crate) fn begin_read(&mut self) -> Ticket {
        self.log.begin()
    }

    /// Ends a read whose page is not used, or may lack changes.
    pub(crate) fn cancel_read(&mut self, ticket: Ticket) {
        self.log.end(ticket);
    }

    /// Applies the changes since the read began to `span`, which was made of the page, and keeps a copy of it. Returns
    /// false if changes are missing: then `span` stays as it was read.
    pub(crate) fn finish_read(
        &mut self,
        ticket: Ticket,
        page: &LeasedPage<'_>,
        span: &mut Span,
    ) -> Result<bool, RecordError> {
        let changes = self.log.since(&ticket).map(|changes| {
            let is_within = |change: &&Change| {
                let key = without_tenant(&change.key);
                page.start <= key && span.reaches(key)
            };
            changes.filter(is_within).cloned().collect::<Vec<_>>()
        });
        self.log.end(ticket);
        let Some(changes) = changes else {
            return Ok(false);
        };
        changes.iter().try_for_each(|change| span.put(change))?;
        span.lease = Some(page.lease.clone());
        if page.keeping == Keeping::Never || self.span_at(page.start).is_some() {
            return Ok(true);
        }
        let mut kept = match self.clip(page, span) {
            Some(end) => {
                let mut clipped = Span::of(page.rows, Some(end.into()))?;
                let mut within = changes.iter().filter(|it| without_tenant(&it.key) < end);
                within.try_for_each(|change| clipped.put(change))?;
                clipped.lease = Some(page.lease.clone());
                clipped
            }
            None => span.copy(),
        };
        kept.is_loaded = page.keeping == Keeping::Loaded;
        if kept.is_loaded {
            self.insert_loaded(page.start, kept);
        } else {
            self.insert(page.start.into(), kept);
        }
        Ok(true)
    }

    /// The start of the span before which a page has to end.
    fn clip(&self, page: &LeasedPage<'_>, span: &Span) -> Option<&[u8]> {
        let later = self
            .spans
            .range::<[u8], _>((Excluded(page.start), Unbounded));
        let mut overlapped = later.take_while(|(start, _)| span.reaches(start));
        let stays = |(_, other): &(_, &Span)| {
            let is_within = match (&other.end, &span.end) {
                (_, None) => true,
                (None, Some(_)) => false,
                (Some(other), Some(own)) => other <= own,
            };
            page.keeping != Keeping::Loaded || !is_within
        };
        overlapped.find(stays).map(|(start, _)| &**start)
    }

    fn insert_loaded(&mut self, start: &[u8], mut span: Span) {
        self.may_have_loaded = true;
        while let Some((next_start, next)) = self.after(start) {
            let is_next = span.is_continued_by(next_start, next);
            if !is_next && !span.reaches(next_start) {
                break;
            }
            if let Some((next_start, next)) = self.remove(&Box::<[u8]>::from(next_start))
                && is_next
            {
                span.append(&next_start, next);
            }
        }
        let mut earlier = self.spans.range::<[u8], _>((Unbounded, Excluded(start)));
        let before = (earlier.next_back()).filter(|(_, it)| it.is_continued_by(start, &span));
        let before = before.map(|(first, _)| first.clone());
        match before.and_then(|first| self.remove(&first)) {
            Some((first, mut before)) => {
                before.append(start, span);
                self.insert(first, before);
            }
            None => self.insert(start.into(), span),
        }
    }

    fn after(&self, key: &[u8]) -> Option<(&[u8], &Span)> {
        let mut later = self.spans.range::<[u8], _>((Excluded(key), Unbounded));
        later.next().map(|(start, span)| (&**start, span))
    }

    fn insert(&mut self, start: Box<[u8]>, span: Span) {
        self.bytes += span.bytes(&start);
        self.spans.insert(start, span);
    }

    fn remove(&mut self, start: &[u8]) -> Option<(Box<[u8]>, Span)> {
        let (start, span) = self.spans.remove_entry(start)?;
        self.bytes -= span.bytes(&start);
        Some((start, span))
    }

    /// The span that has a key without its tenant.
    #[inline]
    fn span_at(&self, key: &[u8]) -> Option<&Span> {
        // Most tenants have one span, which needs no comparison of keys.
        let (_, span) = match self.spans.last_key_value()? {
            last @ (start, _) if start.is_empty() => last,
            _ => (self.spans.range::<[u8], _>((Unbounded, Included(key)))).next_back()?,
        };
        span.reaches(key).then_some(span)
    }

    /// The same if its lease is valid at this time.
    #[inline]
    fn leased_span_at(&self, key: &[u8], now_ms: u64) -> Option<&Span> {
        let is_leased = |span: &&Span| span.lease.as_ref().is_some_and(|it| it.covers(now_ms));
        self.span_at(key).filter(is_leased)
    }

    /// Changes the span that has a key without its tenant, if there is one.
    fn change_at(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut Span) -> Result<(), RecordError>,
    ) -> Result<(), RecordError> {
        let mut up_to = self.spans.range_mut::<[u8], _>((Unbounded, Included(key)));
        let Some((_, span)) = up_to.next_back().filter(|(_, span)| span.reaches(key)) else {
            return Ok(());
        };
        let before = span.routes.bytes();
        let changed = change(span);
        self.bytes = self.bytes - before + span.routes.bytes();
        changed
    }

    /// Applies a change.
    pub(crate) fn apply(&mut self, change: Change) -> Result<(), RecordError> {
        self.change_at(without_tenant(&change.key), |span| span.put(&change))?;
        self.log.add(change);
        Ok(())
    }

    /// Applies changes of different live routes, each with its key and its mask of shards.
    pub(crate) fn apply_live(&mut self, mut routes: Vec<(&Bytes, u64)>) -> Result<(), RecordError> {
        if self.log.is_open() || self.spans.len() != 1 || self.first_hole().is_some() {
            return routes.into_iter().try_for_each(|(key, mask)| {
                let row = LiveRoute::of(mask, Hlc::default()).encode();
                self.apply(Change::new(key.clone(), Some(row)))
            });
        }
        routes.sort_unstable();
        let routes = routes.into_iter().map(|(key, mask)| {
            let (levels, end) = parts(key)?;
            let value = RouteValue::Shards(mask).pack();
            Ok(Route { levels, end, value })
        });
        let routes = routes.collect::<Result<Vec<_>, RecordError>>()?;
        self.change_at(&[], |span| {
            span.routes.put_all(&routes);
            Ok(())
        })
    }

    /// Whether the route with this key has this value. `None` if no span with a lease at this time has the key.
    pub(crate) fn contains(&self, key: &[u8], value: Wanted, now_ms: u64) -> Option<bool> {
        let span = self.leased_span_at(without_tenant(key), now_ms)?;
        span.note_use();
        Some(span.contains(key, value))
    }

    /// Goes on with the search for a topic's receivers, in the spans with a lease at this time. Adds its steps to `steps`.
    #[inline]
    pub(crate) fn search(
        &self,
        topic: &str,
        progress: &mut Progress,
        now_ms: u64,
        steps: &Steps,
    ) -> Result<(), Stop> {
        if let Some(only) = self.leased_span_at(&[], now_ms)
            && only.routes.is_empty()
            && only.end.is_none()
        {
            progress.note(only);
            return Ok(());
        }
        let span_at = |key: &[u8]| self.leased_span_at(key, now_ms);
        progress.search(self.tenant, topic, span_at, (STEPS_MAX, steps))
    }

    /// Removes the spans for which `is_unwanted` is true. Returns them, so that the caller can free them without a lock.
    fn remove_all(&mut self, is_unwanted: impl Fn(&Span) -> bool) -> Vec<Span> {
        let removed = self.spans.extract_if(.., |_, span| is_unwanted(span));
        let count = |(start, span): (Box<[u8]>, Span)| {
            self.bytes -= span.bytes(&start);
            span
        };
        removed.map(count).collect()
    }

    /// Removes all spans.
    pub(crate) fn clear(&mut self) -> Vec<Span> {
        self.remove_all(|_| true)
    }

    /// Removes the spans whose lease has ended for good.
    pub(crate) fn remove_unleased(&mut self) -> Vec<Span> {
        self.remove_all(|span| span.lease.as_ref().is_none_or(|lease| !lease.covers(0)))
    }

    /// Removes all spans of the loader, and then other spans by a clock, until at least `bytes` are free.
    pub(crate) fn evict(&mut self, bytes: usize) -> Vec<Span> {
        let left = self.bytes.saturating_sub(bytes);
        let mut removed = Vec::new();
        if std::mem::take(&mut self.may_have_loaded) {
            removed = self.remove_all(|span| span.is_loaded);
        }
        while self.bytes > left {
            let behind = (Excluded(&*self.hand), Unbounded);
            let mut later = self.spans.range_mut::<[u8], _>(behind);
            let due = later.find_map(|(start, span)| (!span.take_chance()).then(|| start.clone()));
            // Without such a span, the hand begins its next turn.
            let start = due.unwrap_or_default();
            let is_due = !start.is_empty()
                || (self.spans.get_mut(&start)).is_some_and(|it| !it.take_chance());
            if is_due {
                removed.extend(self.remove(&start).map(|(_, span)| span));
            }
            self.hand = start;
        }
        removed
    }
}

/// The part of a key behind its tenant.
#[inline]
pub(crate) fn without_tenant(key: &[u8]) -> &[u8] {
    key.get(TENANT_BYTES..).unwrap_or_default()
}

/// The levels of a key's filter, and the rest of the key.
fn parts(key: &[u8]) -> Result<(&[u8], &[u8]), RecordError> {
    route_key::split_levels(without_tenant(key)).ok_or(RecordError::Invalid("route key"))
}
