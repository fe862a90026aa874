//! Allows one change of a session's routes at a time. Otherwise an addition and a removal could
//! overtake each other.

use std::collections::VecDeque;
use std::sync::Arc;

use ahash::RandomState;
use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use parking_lot::{Mutex, MutexGuard};

use super::RouteEnd;

type Job = Box<dyn FnOnce(RouteLock) + Send>;

/// Sessions whose routes are being changed, each with the changes that wait. Each connection has
/// one change in progress, so the number of connections bounds the number of waiting changes.
#[derive(Clone, Default)]
pub(crate) struct RouteLocks(Arc<Mutex<Waiting>>);

type Waiting = HashMap<RouteEnd, VecDeque<Job>, RandomState>;

/// The right to change a session's routes. Dropping it starts the next change.
pub(crate) struct RouteLock {
    locks: RouteLocks,
    end: RouteEnd,
}

impl RouteLocks {
    /// Runs `job` after all earlier changes of this session have ended, or immediately if there are
    /// none.
    pub(crate) fn take(&self, end: RouteEnd, job: impl FnOnce(RouteLock) + Send + 'static) {
        let locked_end = end.clone();
        match self.lock().entry(end) {
            Entry::Occupied(mut waiting) => {
                waiting.get_mut().push_back(Box::new(job));
                return;
            }
            Entry::Vacant(vacant) => {
                vacant.insert(VecDeque::new());
            }
        }
        job(RouteLock {
            locks: self.clone(),
            end: locked_end,
        });
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock()
    }
}

impl Drop for RouteLock {
    fn drop(&mut self) {
        let mut waiting = self.locks.lock();
        let next = waiting.get_mut(&self.end).and_then(VecDeque::pop_front);
        if next.is_none() {
            waiting.remove(&self.end);
        }
        drop(waiting);
        if let Some(job) = next {
            job(Self {
                locks: self.locks.clone(),
                end: self.end.clone(),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, TenantNumber};

    use super::*;

    fn end(incarnation: u64) -> RouteEnd {
        RouteEnd {
            tenant: TenantNumber(1),
            client: ClientId::new("c").unwrap(),
            incarnation,
        }
    }

    #[test]
    fn changes_of_one_session_come_one_after_the_other() {
        let locks = RouteLocks::default();
        let log: Arc<Mutex<Vec<u32>>> = Arc::default();
        let held: Arc<Mutex<Vec<RouteLock>>> = Arc::default();
        let take = |number, incarnation| {
            let (log, held) = (log.clone(), held.clone());
            locks.take(end(incarnation), move |lock| {
                log.lock().push(number);
                held.lock().push(lock);
            });
        };
        take(1, 7);
        take(2, 7);
        take(3, 7);
        take(4, 8);
        assert_eq!(*log.lock(), [1, 4], "another session does not wait");
        for so_far in [&[1, 4, 2][..], &[1, 4, 2, 3], &[1, 4, 2, 3]] {
            let first = held.lock().extract_if(.., |lock| lock.end == end(7)).next();
            drop(first);
            assert_eq!(*log.lock(), so_far);
        }
        held.lock().clear();
        assert!(locks.lock().is_empty());
    }

    #[test]
    fn a_job_that_is_dropped_gives_up_its_lock() {
        let locks = RouteLocks::default();
        locks.take(end(7), drop);
        let log: Arc<Mutex<Vec<u32>>> = Arc::default();
        let told = log.clone();
        locks.take(end(7), move |_lock| told.lock().push(1));
        assert_eq!(*log.lock(), [1]);
    }
}
