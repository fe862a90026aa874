//! Keeps a node's copy of the registry up to date. The node asks the range for the latest revision, and then for the
//! items that changed since its own. At start, and if the history no longer goes back that far, it reads everything.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::Duration;

use bifrust_kv::{Client, QueryError, Then};
use bifrust_model::TenantNumber;
use bifrust_threads::{Stop, Thread};
use bytes::Bytes;

use crate::items::Items;
use crate::schema::item::{CLUSTER, Id};
use crate::schema::tenant;
use crate::store::{Answer, Known, Names, Query, Row};
use crate::tenants::Tenants;
use crate::{Item, Kind, Mark, Target, TenantStatus};

/// Interval between two queries in a cluster. A change has to be in effect on all nodes within a second.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Tenants read at once.
const PAGE: u32 = 4_000;

/// Maximum number of callers that wait for the follower.
const WAITING_MAX: usize = 1_024;

/// A caller that waits until the copy has everything that was acknowledged before its call. It gets whether that
/// succeeded.
pub(crate) type Waiter = Then<bool>;

/// Sends a query to the range, and waits for the answer.
pub(crate) type Ask = Box<dyn Fn(Query) -> Result<Answer, QueryError> + Send>;

pub(crate) struct Follower {
    pub(crate) ask: Ask,
    is_replicated: bool,
    tenants: Arc<Tenants>,
    items: Arc<Items>,
    /// The revision of the copy.
    revision: u64,
    /// The last number at the time when all names were read.
    last: u64,
    /// The reading of everything, if a query has failed on the way. It takes thousands of queries, and a busy cluster
    /// refuses some, so it must not begin anew after each failure.
    unfinished: Option<Reading>,
}

/// How far the follower has come with reading everything.
struct Reading {
    /// The last number at its beginning.
    last: u64,
    /// What changes meanwhile has a revision after this one, and is read from the history.
    revision: u64,
    next: Next,
    tenants: HashSet<TenantNumber>,
    /// `None` at a start. Then no item can be left over, and a set of millions of names is not needed.
    items: Option<HashSet<Id>>,
}

/// The next query of a [`Reading`], with the key after which it reads.
enum Next {
    Names(Option<Bytes>),
    Items(Option<Bytes>),
}

impl Reading {
    fn note(&mut self, id: &Id) {
        if id.kind == Kind::Tenant {
            self.tenants.insert(id.owner);
        } else if let Some(items) = &mut self.items {
            items.insert(id.clone());
        }
    }
}

/// The follower's thread. Dropping this ends it and waits, because the thread keeps the data folder locked.
pub(crate) struct Following {
    /// The first field, so that the thread sees its end before it is joined.
    pub(crate) waiters: SyncSender<Waiter>,
    _thread: Thread,
}

impl Follower {
    pub(crate) fn new(range: Client<Names>, tenants: Arc<Tenants>, items: Arc<Items>) -> Self {
        let is_replicated = range.is_replicated();
        let ask = move |query| {
            let (tell, told) = mpsc::channel();
            let done = Box::new(move |answer| drop(tell.send(answer)));
            range.query(&tenant::PREFIX, query, done);
            told.recv().unwrap_or(Err(QueryError::Stopping))
        };
        Self {
            ask: Box::new(ask),
            is_replicated,
            tenants,
            items,
            revision: 0,
            last: 0,
            unfinished: None,
        }
    }

    /// Starts the thread.
    pub(crate) fn spawn(mut self) -> std::io::Result<Following> {
        let (sender, waiters) = mpsc::sync_channel::<Waiter>(WAITING_MAX);
        // Without a cluster, each change comes with a waiter.
        let pause = if self.is_replicated {
            LOOK_EVERY
        } else {
            Duration::MAX
        };
        let follow = move |_: &Stop| {
            loop {
                let first = waiters.recv_timeout(pause);
                if matches!(first, Err(RecvTimeoutError::Disconnected)) {
                    return;
                }
                let more = waiters.try_iter().take(WAITING_MAX);
                let waiting: Vec<_> = first.into_iter().chain(more).collect();
                let is_current = self.catch_up().is_ok();
                waiting.into_iter().for_each(|done| done(is_current));
            }
        };
        Ok(Following {
            waiters: sender,
            _thread: Thread::job("tenants", follow)?,
        })
    }

    pub(crate) fn catch_up(&mut self) -> Result<(), QueryError> {
        let mut result = self.read_changes();
        if result.is_ok() && self.items.tell_converter() {
            result = self.read_changes();
            self.items.forget_replaced();
        } else if result.is_err() && self.unfinished.is_none() {
            self.items.tell_converter();
        }
        // A tenant's users are read before its topic roles, and must not be in force without their default role.
        if result.is_ok() || self.unfinished.is_none() {
            self.items.tell_watcher();
            (self.tenants.has_had_changes).fetch_or(self.revision > 0, Ordering::Release);
        }
        result
    }

    fn read_changes(&mut self) -> Result<(), QueryError> {
        let Answer::Last { last, revision } = self.ask(Query::Last)? else {
            return Err(QueryError::Failed);
        };
        if revision == 0 {
            // There is no history yet. A node without a cluster has all tenants from the effects of the range.
            if last > self.last && self.is_replicated {
                let add = |known| drop(self.tenants.add(known));
                let mut after = self.read_names(None, add)?;
                while after.is_some() {
                    after = self.read_names(after, add)?;
                }
                self.last = last;
            }
            return Ok(());
        }
        if let Some(reading) = self.unfinished.take() {
            // The range has lost changes if its revision is lower now.
            if reading.revision > revision {
                return self.read_all(last, revision);
            }
            // The earlier pages may lack what a waiter needs, so the history follows.
            self.finish(reading)?;
        }
        if self.revision == 0 || self.revision > revision {
            return self.read_all(last, revision);
        }
        while self.revision < revision {
            let rows = match self.ask(Query::Changes(self.revision))? {
                Answer::Items(rows) if !rows.is_empty() => rows,
                _ => return self.read_all(last, revision),
            };
            self.revision += rows.len() as u64;
            rows.into_iter().for_each(|row| self.take_change(row));
        }
        Ok(())
    }

    fn read_all(&mut self, last: u64, revision: u64) -> Result<(), QueryError> {
        self.finish(Reading {
            last,
            revision,
            next: Next::Names(None),
            tenants: HashSet::new(),
            items: (!self.items.is_empty()).then(HashSet::new),
        })
    }

    /// Reads the remaining pages, and removes what they did not have.
    fn finish(&mut self, mut reading: Reading) -> Result<(), QueryError> {
        loop {
            match self.read_page(&mut reading) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    tracing::info!(%error, "the reading of the tenant registry was interrupted, and goes on");
                    self.unfinished = Some(reading);
                    return Err(error);
                }
            }
        }
        self.tenants.set_followed(reading.last);
        let gone = self.tenants.others(&reading.tenants, reading.last);
        let left_over = reading.items.map(|seen| self.items.others(&seen));
        for id in (gone.into_iter().map(Id::tenant)).chain(left_over.unwrap_or_default()) {
            self.take((id, None));
        }
        (self.last, self.revision) = (reading.last, reading.revision);
        Ok(())
    }

    /// Returns false after the last page.
    fn read_page(&self, reading: &mut Reading) -> Result<bool, QueryError> {
        let after = match &reading.next {
            Next::Items(after) => after.clone(),
            Next::Names(after) => {
                let next = self.read_names(after.clone(), |known| {
                    reading.tenants.insert(known.number);
                    if self.free_name(&known) {
                        self.tenants.add(known);
                    }
                })?;
                reading.next = next.map_or(Next::Items(None), |key| Next::Names(Some(key)));
                return Ok(true);
            }
        };
        let Answer::Items(rows) = self.ask(Query::Items(after))? else {
            return Err(QueryError::Failed);
        };
        let Some((id, _)) = rows.last() else {
            return Ok(false);
        };
        reading.next = Next::Items(Some(id.key()));
        for row in rows {
            reading.note(&row.0);
            self.take(row);
        }
        // An import renews the whole history in less time than a million items take to read. If the history were left
        // for the end, the node would read everything again and again until the import has ended.
        if let Answer::Items(changed) = self.ask(Query::Changes(reading.revision))? {
            reading.revision += changed.len() as u64;
            for row in changed {
                reading.note(&row.0);
                self.take_change(row);
            }
        }
        Ok(true)
    }

    /// Reads one page of names, and returns the key after which the next one begins.
    fn read_names(
        &self,
        after: Option<Bytes>,
        take: impl FnMut(Known),
    ) -> Result<Option<Bytes>, QueryError> {
        let Answer::Page { tenants, next } = self.ask(Query::Page { after, limit: PAGE })? else {
            return Err(QueryError::Failed);
        };
        tenants.into_iter().for_each(take);
        Ok(next)
    }

    /// Takes the next row of the history.
    fn take_change(&self, row: Row) {
        if row.0.kind == Kind::Tenant && row.1.is_none() {
            // From here on, a late report cannot add the tenant again.
            self.tenants.set_followed(row.0.owner.0);
        }
        self.take(row);
    }

    /// Brings one item of the copy up to date.
    fn take(&self, (id, stored): Row) {
        let number = id.owner;
        if (number, id.kind) == (CLUSTER, Kind::Mark)
            && let Some(Mark::DeletedTenant(name)) = Mark::of(&Target::new(None, id.kind, &id.name))
        {
            self.tenants.set_deleted_name(name, stored.is_some());
        }
        let Some(stored) = stored else {
            if id.kind == Kind::Plan {
                self.tenants.set_plan(&id.name, None);
            }
            if id.kind != Kind::Tenant {
                return self.items.remove(&id);
            }
            self.delete(number);
            return self.tenants.remove(number);
        };
        match (stored.item, stored.tenant) {
            (Item::Tenant(state), Some(name)) => {
                let known = Known { name, number };
                if !stored.is_deleted && self.free_name(&known) {
                    self.tenants.set(known, state);
                } else {
                    self.tenants.delete(known);
                    self.items.remove_all_of(number);
                }
            }
            (Item::Tenant(_), None) => {}
            (item, tenant) => {
                if let Item::Plan(plan) = &item {
                    self.tenants.set_plan(&id.name, Some(plan));
                }
                if number == CLUSTER || self.tenants.tenant_status(number) != TenantStatus::Deleted
                {
                    // All items of a tenant share the allocation of its name.
                    let known = self.tenants.by_number(number).map(|it| it.name.clone());
                    self.items
                        .put(id, tenant.map(|name| known.unwrap_or(name)), &item);
                }
            }
        }
    }

    /// Of two tenants with the same name, the one with the lower number was deleted. Returns false if that is `known`.
    fn free_name(&self, known: &Known) -> bool {
        let Some(holder) = self.tenants.by_name(&known.name) else {
            return true;
        };
        if holder.number < known.number {
            self.delete(holder.number);
        }
        holder.number <= known.number
    }

    fn delete(&self, number: TenantNumber) {
        if let Some(tenant) = self.tenants.by_number(number) {
            let name = tenant.name.clone();
            self.tenants.delete(Known { name, number });
            self.items.remove_all_of(number);
        }
    }

    fn ask(&self, query: Query) -> Result<Answer, QueryError> {
        (self.ask)(query)
    }
}
