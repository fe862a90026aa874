//! Keeps a node's copy of the registry up to date. The node asks the range for the latest revision, and then for the
//! items that changed since its own. At start, and if the history no longer goes back that far, it reads everything.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::Duration;

use bifrust_kv::{Client, QueryError, Then};
use bifrust_model::TenantNumber;
use bifrust_threads::{Stop, Thread};

use crate::items::Items;
use crate::schema::item::{CLUSTER, Id};
use crate::schema::tenant;
use crate::store::{Answer, Known, Names, Query, Row};
use crate::tenants::Tenants;
use crate::{Item, Kind, TenantStatus};

/// Interval between two queries in a cluster. A change has to be in effect on all nodes within a second.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Tenants read at once.
const PAGE: u32 = 4_000;

/// Maximum number of callers that wait for the follower.
const WAITING_MAX: usize = 1_024;

/// A caller that waits until the copy has everything that was acknowledged before its call. It gets whether that
/// succeeded.
pub(crate) type Waiter = Then<bool>;

pub(crate) struct Follower {
    range: Client<Names>,
    tenants: Arc<Tenants>,
    items: Arc<Items>,
    /// The revision of the copy.
    revision: u64,
    /// The last number at the time when all names were read.
    last: u64,
    /// Whether the latest attempt to read everything has failed on the way.
    is_partial: bool,
}

/// The follower's thread. Dropping this ends it and waits, because the thread keeps the data folder locked.
pub(crate) struct Following {
    /// The first field, so that the thread sees its end before it is joined.
    pub(crate) waiters: SyncSender<Waiter>,
    _thread: Thread,
}

impl Follower {
    pub(crate) fn new(range: Client<Names>, tenants: Arc<Tenants>, items: Arc<Items>) -> Self {
        Self {
            range,
            tenants,
            items,
            revision: 0,
            last: 0,
            is_partial: false,
        }
    }

    /// Starts the thread.
    pub(crate) fn spawn(mut self) -> std::io::Result<Following> {
        let (sender, waiters) = mpsc::sync_channel::<Waiter>(WAITING_MAX);
        // Without a cluster, each change comes with a waiter.
        let pause = if self.range.is_replicated() {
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
        let result = self.read_changes();
        // A tenant's users are read before its topic roles, and must not be in force without their default role.
        if result.is_ok() || !self.is_partial {
            self.items.tell_watcher();
        }
        result
    }

    fn read_changes(&mut self) -> Result<(), QueryError> {
        let Answer::Last { last, revision } = self.ask(Query::Last)? else {
            return Err(QueryError::Failed);
        };
        if revision == 0 {
            // There is no history yet. A node without a cluster has all tenants from the effects of the range.
            if last > self.last && self.range.is_replicated() {
                self.read_names(|known| drop(self.tenants.add(known)))?;
                self.last = last;
            }
            return Ok(());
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

    /// Reads everything. What changes meanwhile has a revision after `revision`, and is read from the history.
    fn read_all(&mut self, last: u64, mut revision: u64) -> Result<(), QueryError> {
        self.is_partial = true;
        let (mut tenants, mut items) = (HashSet::new(), HashSet::new());
        // At a start, no item can be left over, and a set of millions of names is not needed.
        let had_items = !self.items.is_empty();
        self.read_names(|known| {
            tenants.insert(known.number);
            if self.free_name(&known) {
                self.tenants.add(known);
            }
        })?;
        let mut note = |id: &Id| {
            if id.kind == Kind::Tenant {
                tenants.insert(id.owner);
            } else if had_items {
                items.insert(id.clone());
            }
        };
        let mut after = None;
        loop {
            let Answer::Items(rows) = self.ask(Query::Items(after))? else {
                return Err(QueryError::Failed);
            };
            let Some((id, _)) = rows.last() else {
                break;
            };
            after = Some(id.key());
            for row in rows {
                note(&row.0);
                self.take(row);
            }
            // An import renews the whole history in less time than a million items take to read. If the history were left
            // for the end, the node would read everything again and again until the import has ended.
            if let Answer::Items(changed) = self.ask(Query::Changes(revision))? {
                revision += changed.len() as u64;
                for row in changed {
                    note(&row.0);
                    self.take_change(row);
                }
            }
        }
        self.tenants.set_followed(last);
        let gone = self.tenants.others(&tenants, last).into_iter();
        let left_over = had_items.then(|| self.items.others(&items));
        for id in gone.map(Id::tenant).chain(left_over.unwrap_or_default()) {
            self.take((id, None));
        }
        (self.last, self.revision, self.is_partial) = (last, revision, false);
        Ok(())
    }

    fn read_names(&self, mut take: impl FnMut(Known)) -> Result<(), QueryError> {
        let mut after = None;
        loop {
            let Answer::Page { tenants, next } = self.ask(Query::Page { after, limit: PAGE })?
            else {
                return Err(QueryError::Failed);
            };
            tenants.into_iter().for_each(&mut take);
            if next.is_none() {
                return Ok(());
            }
            after = next;
        }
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
        let (tell, told) = mpsc::channel();
        let done = Box::new(move |answer| drop(tell.send(answer)));
        self.range.query(&tenant::PREFIX, query, done);
        told.recv().unwrap_or(Err(QueryError::Stopping))
    }
}
