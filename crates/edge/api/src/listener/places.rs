//! The connections of one listener. Ends those that [`shares`] chooses.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bifrust_management::access::holder::Holder;
use bifrust_plugin_api::Counter;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::shares::{self, Share};

struct Entry {
    share: Share,
    /// Bytes that have arrived since the last response.
    received: usize,
    is_prolonged: bool,
    /// The task of the connection.
    waker: Option<Waker>,
}

struct Table {
    entries: BTreeMap<u64, Entry>,
    places: usize,
    next_id: u64,
    displaced: Counter,
}

impl Table {
    fn make_room(&mut self) {
        loop {
            let all = self.entries.iter().map(|(id, entry)| (*id, &entry.share));
            let loser = shares::loser(all, self.places);
            let Some(id) = loser else {
                return;
            };
            self.displace(id);
        }
    }

    fn displace(&mut self, id: u64) {
        if let Some(entry) = self.entries.remove(&id) {
            self.displaced.add(1);
            if let Some(waker) = entry.waker {
                waker.wake();
            }
        }
    }
}

/// All places of a listener. Clones share them.
#[derive(Clone)]
pub(super) struct Places(Arc<Mutex<Table>>);

impl Places {
    pub(super) fn new(places: usize, displaced: Counter) -> Self {
        Self(Arc::new(Mutex::new(Table {
            entries: BTreeMap::new(),
            places,
            next_id: 0,
            displaced,
        })))
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock()
    }

    /// A place for a new connection, at the cost of another one if none is free.
    pub(super) fn take(&self, holder: Holder, now: Instant) -> Place {
        let mut table = self.table();
        let id = table.next_id;
        table.next_id += 1;
        let entry = Entry {
            share: Share {
                holder,
                is_working: false,
                since: now,
                bytes: 0,
            },
            received: 0,
            is_prolonged: false,
            waker: None,
        };
        table.entries.insert(id, entry);
        table.make_room();
        let all = self.clone();
        Place { all, id }
    }
}

/// The place of one connection. Each request carries it as an extension. Once it is lost, changes have no effect.
#[derive(Clone)]
pub(crate) struct Place {
    all: Places,
    id: u64,
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Place({})", self.id)
    }
}

impl Place {
    fn change<T>(&self, change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        let mut table = self.all.table();
        let result = change(table.entries.get_mut(&self.id)?);
        table.make_room();
        Some(result)
    }

    /// Counts the connection for the caller of its request. A proxy sends those of many callers, one after the other.
    pub(crate) fn assign(&self, holder: Holder) {
        self.change(|entry| entry.share.holder = holder);
    }

    pub(super) fn receive(&self, bytes: usize) {
        self.change(|entry| {
            entry.received = entry.received.saturating_add(bytes);
            entry.share.bytes = entry.share.bytes.max(entry.received);
        });
    }

    pub(super) fn begin_request(&self, stranger: Holder, now: Instant) {
        self.change(|entry| {
            entry.is_prolonged = false;
            let share = &mut entry.share;
            (share.holder, share.is_working, share.since) = (stranger, true, now);
        });
    }

    /// Lets the present request outlast the lifetime of connections. Only for operations that no tenant may call.
    pub(crate) fn prolong(&self) {
        self.change(|entry| entry.is_prolonged = true);
    }

    pub(super) fn is_prolonged(&self) -> bool {
        (self.all.table().entries.get(&self.id)).is_some_and(|it| it.is_prolonged)
    }

    /// Counts a response of this size. Returns the bytes that the connection is charged.
    pub(super) fn end_request(&self, bytes: usize, now: Instant) -> usize {
        let charged = self.change(|entry| {
            let both = std::mem::take(&mut entry.received).saturating_add(bytes);
            let share = &mut entry.share;
            (share.bytes, share.is_working, share.since) = (share.bytes.max(both), false, now);
            share.bytes
        });
        charged.unwrap_or_default()
    }

    /// Since when the connection has had no request under way; `None` while it has one.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        let table = self.all.table();
        let share = &table.entries.get(&self.id)?.share;
        (!share.is_working).then_some(share.since)
    }

    /// Ready once the connection has to give way. Only the connection's own task may call this.
    pub(super) fn poll_lost(&self, context: &Context<'_>) -> Poll<()> {
        match self.all.table().entries.get_mut(&self.id) {
            Some(entry) => {
                entry.waker = Some(context.waker().clone());
                Poll::Pending
            }
            None => Poll::Ready(()),
        }
    }

    /// Closes the connection to make room for others.
    pub(crate) fn displace(&self) {
        self.all.table().displace(self.id);
    }

    pub(super) fn leave(&self) {
        self.all.table().entries.remove(&self.id);
    }
}
