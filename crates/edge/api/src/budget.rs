//! Limits the memory that requests and responses take.
//!
//! A request has a [`Charge`] from its header until its response has been sent, or until its operation has ended if the
//! caller has gone. The charge grows before the memory is used, so a body that has no room stays in the socket.

pub(crate) mod ceiling;
mod ledger;
mod sizes;
mod turns;

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use bifrust_management::access::holder::Holder;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use self::ledger::Ledger;
pub(crate) use self::sizes::{RETAINED_MESSAGE_PATH, Sizes};
pub(crate) use self::turns::Turns;
use crate::listener::Place;
use crate::problem::Problem;

/// The requests of all tenants may take this part of the node's memory limit.
const PART_OF_LIMIT: usize = 4;

/// Maximum time that a request waits for room.
const ROOM_WITHIN: Duration = Duration::from_secs(2);

/// Time between two searches for a slow transfer that holds the room of a waiting request.
const SEARCH_EVERY: Duration = Duration::from_millis(250);

const NO_ROOM: Problem = Problem::fixed(
    StatusCode::TOO_MANY_REQUESTS,
    "large requests and responses use all the memory that this node has for them; send fewer at once, and read each \
     response completely",
);

/// The memory of all requests of a node.
pub(crate) struct Budget {
    ledger: Mutex<Ledger<Place>>,
    freed: Notify,
}

impl Budget {
    pub(crate) fn new(memory_limit: usize) -> Arc<Self> {
        Arc::new(Self {
            ledger: Mutex::new(Ledger::new(memory_limit / PART_OF_LIMIT)),
            freed: Notify::new(),
        })
    }

    /// An empty charge for a request on this connection.
    pub(crate) fn open(self: &Arc<Self>, holder: Holder, place: Option<Place>) -> Arc<Charge> {
        Arc::new(Charge {
            id: self.ledger().open(holder),
            budget: self.clone(),
            place,
        })
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger<Place>> {
        self.ledger.lock()
    }
}

/// The memory of one request. It counts until this is dropped.
pub(crate) struct Charge {
    budget: Arc<Budget>,
    id: u64,
    place: Option<Place>,
}

impl Charge {
    /// Adds memory that is about to be used. Waits a short time for room.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<(), Problem> {
        let began = Instant::now();
        let mut search_at = began + SEARCH_EVERY;
        loop {
            let freed = self.budget.freed.notified();
            if self.try_reserve(bytes).is_ok() {
                return Ok(());
            }
            let now = Instant::now();
            if now >= began + ROOM_WITHIN {
                return Err(NO_ROOM);
            }
            if now >= search_at {
                search_at = now + SEARCH_EVERY;
                let slow = self.budget.ledger().take_slow_transfer(self.id, bytes, now);
                slow.iter().for_each(Place::displace);
            }
            let _ = timeout_at(search_at, freed).await; // Either is a reason to look again.
        }
    }

    /// Like [`Self::reserve`] without waiting, for a request that holds memory which others may be waiting for.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Result<(), Problem> {
        let has_room = self.budget.ledger().grow(self.id, bytes);
        has_room.then_some(()).ok_or(NO_ROOM)
    }

    /// Replaces the charge by memory that is in use already.
    pub(crate) fn set(&self, bytes: usize) {
        self.budget.ledger().set(self.id, bytes);
        self.budget.freed.notify_waiters();
    }

    /// From now on the caller decides how long the memory is held: it sends a body, or reads a response.
    pub(crate) fn begin_transfer(&self) {
        let transfer = self.place.clone().map(|place| (Instant::now(), place));
        self.budget.ledger().set_transfer(self.id, transfer);
    }

    /// The body has arrived, so closing the connection would free nothing.
    pub(crate) fn end_transfer(&self) {
        self.budget.ledger().set_transfer(self.id, None);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.ledger().close(self.id);
        self.budget.freed.notify_waiters();
    }
}
