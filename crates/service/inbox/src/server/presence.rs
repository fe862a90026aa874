//! Tells without reading rows that a client has no persistent session and no unsent will, which is the most common
//! case.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::{AtomicU32, Ordering};

use ahash::RandomState;
use bifrust_model::SessionKey;
use bifrust_storage::{Direction, Read, StorageError};
use parking_lot::{Mutex, MutexGuard};

use super::RouteEnd;
use crate::schema::{DEADLINE, DeadlineKey, SessionDeadline, parse_deadline};

/// Number of counters. Together they take 256 KiB.
const BUCKETS: usize = 1 << 16;

/// Number of persistent sessions per hash of tenant and client identifier.
pub(crate) struct Presence {
    /// Whether this node knows of all sessions. Otherwise each of them may exist.
    is_complete: bool,
    buckets: Box<[AtomicU32]>,
    /// The wills of connections that have ended: the hash of the session, and the epoch. One entry per row, and some for
    /// rows that were just deleted.
    wills: Mutex<BTreeSet<(u64, u64)>>,
    hasher: RandomState,
}

impl Presence {
    /// Counters of a node on its own, or of one that shares its sessions and cannot count them.
    pub(crate) fn new(is_replicated: bool) -> Self {
        Self {
            is_complete: !is_replicated,
            buckets: (0..BUCKETS).map(|_| AtomicU32::new(0)).collect(),
            wills: Mutex::default(),
            hasher: RandomState::new(),
        }
    }

    /// Counts the stored sessions and wills. Returns those whose routes may differ from their subscriptions.
    pub(crate) fn count(&self, read: &dyn Read) -> Result<Vec<RouteEnd>, StorageError> {
        let mut in_doubt = Vec::new();
        let all = (Bound::Unbounded, Bound::Unbounded);
        for row in read.range(DEADLINE, all.0, all.1, Direction::Forward) {
            let (key, value) = row?;
            let session = match parse_deadline(&key) {
                Some((session, DeadlineKey::Session)) => session,
                Some((session, DeadlineKey::Will { epoch })) => {
                    self.will_left(&session, epoch);
                    continue;
                }
                _ => continue,
            };
            self.begun(&session);
            let deadline = SessionDeadline::decode(value)
                .map_err(|error| StorageError::Engine(format!("a session's deadline: {error}")))?;
            if deadline.is_unrouted {
                in_doubt.push(RouteEnd::of(&session, deadline.incarnation));
            }
        }
        Ok(in_doubt)
    }

    /// Counts a new session. Call this before its connection learns of it.
    pub(crate) fn begun(&self, session: &SessionKey) {
        self.bucket(session).fetch_add(1, Ordering::Relaxed);
    }

    /// Removes an ended session from the count.
    pub(crate) fn ended(&self, session: &SessionKey) {
        if self.is_complete {
            let before = self.bucket(session).fetch_sub(1, Ordering::Relaxed);
            debug_assert!(before > 0, "only what has begun ends");
        }
    }

    /// Whether the session may exist. False is always right; true may be wrong.
    pub(crate) fn may_exist(&self, session: &SessionKey) -> bool {
        !self.is_complete || self.bucket(session).load(Ordering::Relaxed) > 0
    }

    /// Records the will of a connection that has ended. Call this before the connection releases its session.
    pub(crate) fn will_left(&self, session: &SessionKey, epoch: u64) {
        if self.is_complete {
            self.wills().insert((self.hasher.hash_one(session), epoch));
        }
    }

    /// Records that the rows of a will are deleted.
    pub(crate) fn will_gone(&self, session: &SessionKey, epoch: u64) {
        self.wills().remove(&(self.hasher.hash_one(session), epoch));
    }

    /// Whether an ended connection of the client may have an unsent will. False is always right; true may be wrong.
    pub(crate) fn may_have_will(&self, session: &SessionKey) -> bool {
        let hash = self.hasher.hash_one(session);
        let of_session = (hash, 0)..=(hash, u64::MAX);
        !self.is_complete || self.wills().range(of_session).next().is_some()
    }

    fn wills(&self) -> MutexGuard<'_, BTreeSet<(u64, u64)>> {
        self.wills.lock()
    }

    fn bucket(&self, session: &SessionKey) -> &AtomicU32 {
        let hash = self.hasher.hash_one(session);
        &self.buckets[hash as usize % BUCKETS]
    }
}
