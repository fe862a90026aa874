//! Reads the pages of routes that searches miss, and loads the others in the background.
//!
//! A key has one read at a time. Those who miss the key during that read get its page only if the range's lease was valid
//! when the read began and still is: then the page has every acknowledged change. Otherwise they share the next read,
//! because the older one can predate an acknowledged SUBSCRIBE (guarantee C2).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bifrust_kv::{InRange, QueryError};
use bifrust_model::{Qos, TenantNumber};
use bifrust_planted::{planted, ranges::Fault};
use bifrust_plugin_api::{Counter, Meter, Meters};
use bytes::Bytes;
use parking_lot::Mutex;

use super::Inner;
use super::walks::Walk;
use crate::indexes::{Held, Read};
use crate::leases::Lease;
use crate::route_index::{End, Keeping, LeasedPage, Span, Steps, common, without_tenant};
use crate::schema::route_value::Wanted;
use crate::store::{Answer, Page, PageQuery, Query};
use crate::{MatchError, Then};

/// Rows of the first page that a search misses: the routes of one device, and the next key. Each further page of the
/// search has twice as many.
pub(super) const FIRST_ROWS: usize = 2;

/// Rows of the largest page of a search.
pub(super) const PAGE_ROWS_MAX: usize = 4096;

/// Rows of the loader's pages. Reading them takes about a millisecond. Larger pages of searches are not kept, so that a
/// broadcast does not evict the spans of all devices.
const LOADED_ROWS: usize = 1000;

/// Least rows of a page without a lease. It is not kept, so its size costs no room, and saves round trips.
const UNLEASED_ROWS: usize = 32;

/// Size of the keys after which a page ends, in bytes. This keeps each answer far below the limit of a link.
const PAGE_BYTES: usize = 256 << 10;

/// Those who may wait for the next read of one key. Further ones get [`MatchError::Busy`].
const WAITERS_MAX: usize = 65_536;

/// What waits for a page.
pub(super) enum Waiter {
    Walk(Box<Walk>),
    /// Asks whether the route with this key has this value.
    Route(Bytes, Wanted, Then<bool>),
}

/// The reads of pages that are under way.
pub(super) struct Pages {
    /// By first key, those who have missed the key since its read was sent.
    later: Mutex<BTreeMap<Bytes, Vec<Waiter>>>,
    rows_max: usize,
    missed: Counter,
    loaded: Counter,
    pub(super) unleased: Counter,
}

/// A read that was sent.
struct Sent {
    tenant: TenantNumber,
    from: Bytes,
    /// The valid lease on the range of `from` before the read, and the end of that range.
    lease: Option<(Arc<Lease>, Option<Bytes>, Read)>,
    keeping: Keeping,
    waiters: Vec<Waiter>,
    /// Whether others can wait for this read in [`Pages::later`].
    is_shared: bool,
    /// The index whose loader goes on after this page.
    loader: Option<Arc<Held>>,
}

impl Pages {
    pub(super) fn new(rows_max: usize, meters: &dyn Meters) -> Self {
        let counter = |reason| {
            let help = "Pages of routes that this node has read: `miss` for a key that is not in memory, \
                        `no_lease` for a key whose range has not renewed its lease, `load` in the background.";
            meters.counter(Meter::new(crate::READS_METER, help).label("reason", reason))
        };
        Self {
            later: Mutex::default(),
            rows_max,
            missed: counter("miss"),
            loaded: counter("load"),
            unleased: counter("no_lease"),
        }
    }
}

impl Inner {
    /// Gets a page for those who have missed a key, which is without its tenant. Also starts the loader.
    pub(super) fn await_page(
        self: &Arc<Self>,
        tenant: TenantNumber,
        key: Vec<u8>,
        waiters: Vec<Waiter>,
    ) {
        let held = self.indexes.of(tenant);
        let hole = self.indexes.begin_loading(&held);
        let is_walk = |waiter: &Waiter| matches!(waiter, Waiter::Walk(_));
        if key.is_empty() && hole.as_ref() == Some(&key) && waiters.iter().all(is_walk) {
            // The first page of a small tenant has all its routes.
            return self.join_read(tenant, &key, waiters, Some(held));
        }
        self.join_read(tenant, &key, waiters, None);
        self.load_page(tenant, held, hole);
    }

    /// Starts to load the tenant's routes, unless they are there, on their way, or too many.
    pub(super) fn load(self: &Arc<Self>, tenant: TenantNumber) {
        let held = self.indexes.of(tenant);
        let hole = self.indexes.begin_loading(&held);
        self.load_page(tenant, held, hole);
    }

    fn load_page(self: &Arc<Self>, tenant: TenantNumber, held: Arc<Held>, hole: Option<Vec<u8>>) {
        if let Some(hole) = hole {
            let from = Bytes::from([&tenant.key()[..], &hole].concat());
            self.send_read(tenant, from, Vec::new(), Some(held));
        }
    }

    fn join_read(
        self: &Arc<Self>,
        tenant: TenantNumber,
        key: &[u8],
        waiters: Vec<Waiter>,
        loader: Option<Arc<Held>>,
    ) {
        let from = Bytes::from([&tenant.key()[..], key].concat());
        let mut later = self.pages.later.lock();
        let refused = match later.entry(from.clone()) {
            Entry::Vacant(entry) => {
                entry.insert(Vec::new());
                drop(later);
                return self.send_read(tenant, from, waiters, loader);
            }
            Entry::Occupied(entry) if entry.get().len() >= WAITERS_MAX => waiters,
            Entry::Occupied(mut entry) => {
                entry.get_mut().extend(waiters);
                Vec::new()
            }
        };
        drop(later);
        loader.inspect(|held| held.stop_loading());
        self.fail(refused, MatchError::Busy);
    }

    fn send_read(
        self: &Arc<Self>,
        tenant: TenantNumber,
        from: Bytes,
        waiters: Vec<Waiter>,
        mut loader: Option<Arc<Held>>,
    ) {
        let lease = self.holding.lease_on(&from);
        if let Some(held) = loader.take_if(|_| lease.is_none()) {
            held.stop_loading();
        }
        let wanted = waiters.iter().map(|waiter| match waiter {
            Waiter::Walk(walk) => walk.rows,
            Waiter::Route(..) => FIRST_ROWS,
        });
        let (rows, keeping, counter) = match wanted.max() {
            _ if loader.is_some() => (LOADED_ROWS, Keeping::Loaded, &self.pages.loaded),
            None => return,
            Some(rows) if lease.is_none() => {
                let rows = rows.max(UNLEASED_ROWS);
                (rows, Keeping::Never, &self.pages.unleased)
            }
            Some(rows) if rows > LOADED_ROWS => (rows, Keeping::Never, &self.pages.missed),
            Some(rows) => (rows, Keeping::Alone, &self.pages.missed),
        };
        counter.add(1);
        let held = || loader.clone().unwrap_or_else(|| self.indexes.of(tenant));
        let sent = Sent {
            tenant,
            from: from.clone(),
            lease: lease.map(|(lease, end)| (lease, end, held().begin_read())),
            keeping,
            is_shared: !waiters.is_empty(),
            waiters,
            loader,
        };
        let query = Query::Page(PageQuery {
            tenant,
            from: from.clone(),
            rows_max: rows.min(self.pages.rows_max),
            bytes_max: PAGE_BYTES,
        });
        let inner = self.clone();
        let answered = move |answer| inner.handle_page(sent, answer);
        self.range.ask_range(&from, query, Box::new(answered));
    }

    fn handle_page(self: &Arc<Self>, mut sent: Sent, answer: Result<InRange<Answer>, QueryError>) {
        // Before the lease is checked: it has to be valid after the last of these has arrived.
        let later = (sent.is_shared).then(|| self.pages.later.lock().remove(&sent.from));
        let mut later = later.flatten().unwrap_or_default();
        let page = self.span_of(&mut sent, answer);
        let Sent {
            tenant,
            mut waiters,
            ..
        } = sent;
        let is_current = page.as_ref().is_ok_and(|(_, is_current)| *is_current);
        if is_current || page.is_err() || planted(Fault::OlderReadJoined) {
            waiters.append(&mut later);
        }
        if !later.is_empty() {
            self.join_read(tenant, without_tenant(&sent.from), later, None);
        }
        match page {
            Ok((page, _)) => self.serve(tenant, waiters, &page),
            Err(error) => self.fail(waiters, error),
        }
        match sent.loader {
            Some(held) if is_current => {
                let hole = self.indexes.go_on_loading(&held);
                self.load_page(tenant, held, hole);
            }
            Some(held) => held.stop_loading(),
            None => {}
        }
    }

    /// Makes a span of an answer, and keeps it if it may. Also returns whether it has all changes that are acknowledged now.
    fn span_of(
        &self,
        sent: &mut Sent,
        answer: Result<InRange<Answer>, QueryError>,
    ) -> Result<(Span, bool), MatchError> {
        let lease = sent.lease.take();
        let leased_end = lease.as_ref().and_then(|(_, end, _)| end.as_ref());
        let decoded = decode(sent, answer, leased_end);
        let Some((lease, _, read)) = lease else {
            return decoded.map(|(_, span)| (span, false));
        };
        let (rows, mut span) = match decoded {
            Ok((page, span)) => (page.rows, span),
            Err(error) => {
                read.cancel();
                return Err(error);
            }
        };
        let is_refused = sent.loader.as_ref().is_some_and(|held| held.is_refused());
        let page = LeasedPage {
            start: without_tenant(&sent.from),
            rows: &rows,
            lease,
            keeping: if is_refused {
                Keeping::Never
            } else {
                sent.keeping
            },
        };
        let is_valid = || page.lease.covers(self.holding.now_ms(Qos::AtLeastOnce));
        let is_current = self.indexes.finish_read(read, &page, &mut span, is_valid);
        Ok((span, is_current))
    }

    fn serve(self: &Arc<Self>, tenant: TenantNumber, waiters: Vec<Waiter>, page: &Span) {
        let mut walks = Vec::new();
        for waiter in waiters {
            match waiter {
                Waiter::Walk(walk) => walks.push(walk),
                Waiter::Route(key, value, done) => done(page.contains(&key, value)),
            }
        }
        self.walk(tenant, walks, Some(page), &Steps::default());
    }

    fn fail(self: &Arc<Self>, waiters: Vec<Waiter>, error: MatchError) {
        for waiter in waiters {
            match waiter {
                Waiter::Walk(walk) => self.end_walk(*walk, Err(error)),
                Waiter::Route(_, _, done) => done(false),
            }
        }
    }
}

/// The page of an answer, and its span. `leased_end` is the end of the range as this node's lease has it.
fn decode(
    sent: &Sent,
    answer: Result<InRange<Answer>, QueryError>,
    leased_end: Option<&Bytes>,
) -> Result<(Page, Span), MatchError> {
    let tenant = sent.tenant.0;
    let (page, range_end) = match answer {
        Ok((Answer::Page(page), end)) => (page, end),
        Ok(_) => return Err(MatchError::Failed),
        // Clients can cause this error at will, so it is reported as an event, not in the log.
        Err(QueryError::Busy) => return Err(MatchError::Busy),
        Err(error) => {
            if sent.is_shared {
                tracing::warn!(%error, tenant, "could not read the routes of a topic");
            }
            return Err(error.into());
        }
    };
    let range_ends = [range_end.as_deref(), leased_end.map(|end| &**end)];
    let is_bounded = !planted(Fault::GapsUnbounded);
    let end = end_of(
        sent.tenant,
        &page,
        range_ends.map(|it| it.filter(|_| is_bounded)),
    );
    let span = Span::of(&page.rows, end).map_err(|error| {
        tracing::warn!(%error, tenant, "could not decode a stored route");
        MatchError::Failed
    })?;
    // A page that ends at its own start would be read again and again.
    if !span.reaches(without_tenant(&sent.from)) {
        return Err(MatchError::Failed);
    }
    Ok((page, span))
}

/// The key before which a page has all routes of its tenant.
fn end_of(tenant: TenantNumber, page: &Page, range_ends: [Option<&[u8]>; 2]) -> End {
    // Any key between the last row and the next one will do, and a short one saves a quarter of a small span.
    let next = page.next.as_deref().map(|next| match page.rows.last() {
        Some((last, _)) => next.get(..=common(last, next)).unwrap_or(next),
        None => next,
    });
    let end = range_ends.into_iter().chain([next]).flatten().min()?;
    end.strip_prefix(&tenant.key()).map(Box::from)
}
