//! The threads that check passwords, and their limited queue.
//!
//! Each tenant has its own lane in the queue, and unknown users share one. Lanes take turns by weight, so
//! many wrong passwords for one tenant delay only that tenant. A lane may hold as many checks as there are free places.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use bifrust_fair_queue::{FairQueue, Room, Usage, Weights};
use bifrust_model::TenantName;
use bifrust_plugin_api::{AuthAnswer, AuthError, Granted, Refusal};
use bytes::Bytes;

use super::hash::Hash;
use super::table::Account;
use crate::later::{Answering, Waiting, later};

/// The niceness of the hashing threads, which gives priority to connections.
const NICENESS: i32 = 10;

/// A password to check.
pub(super) struct Job {
    subject: Subject,
    password: Bytes,
}

enum Subject {
    Unknown(Hash),
    User {
        account: Arc<Account>,
        fingerprint: blake3::Hash,
        granted: Granted,
    },
}

impl Job {
    pub(super) fn new(
        account: Arc<Account>,
        password: Bytes,
        fingerprint: blake3::Hash,
        granted: Granted,
    ) -> Self {
        let subject = Subject::User {
            account,
            fingerprint,
            granted,
        };
        Self { subject, password }
    }

    /// A check that takes the same time and always fails.
    pub(super) fn for_unknown_user(hash: Hash, password: Bytes) -> Self {
        Self {
            subject: Subject::Unknown(hash),
            password,
        }
    }

    fn lane(&self) -> Option<TenantName> {
        match &self.subject {
            Subject::Unknown(_) => None,
            Subject::User { account, .. } => Some(account.tenant.clone()),
        }
    }

    fn run(self) -> AuthAnswer {
        match self.subject {
            Subject::Unknown(hash) => {
                let _ = hash.is_of(&self.password); // only the time counts
                Ok(Err(Refusal::BadUserOrPassword))
            }
            Subject::User {
                account,
                fingerprint,
                granted,
            } => {
                // The same password may have been verified for another connection meanwhile.
                if account.is_verified(&fingerprint) {
                    return Ok(Ok(granted));
                }
                if !(account.hash.as_ref()).is_some_and(|hash| hash.is_of(&self.password)) {
                    return Ok(Err(Refusal::BadUserOrPassword));
                }
                account.set_verified(fingerprint);
                Ok(Ok(granted))
            }
        }
    }
}

struct Queue {
    jobs: FairQueue<(Job, Answering<AuthAnswer>), Option<TenantName>>,
    room: Room<Option<TenantName>>,
    is_stopped: bool,
}

impl Queue {
    fn new(items: usize, weights: Weights) -> Self {
        let bytes = usize::MAX;
        Self {
            jobs: FairQueue::new(1, weights),
            room: Room::new(Usage { items, bytes }),
            is_stopped: false,
        }
    }

    fn next(&mut self) -> Option<(Job, Answering<AuthAnswer>)> {
        let (job, answering) = self.jobs.pop()?;
        self.room.give(job.lane(), Usage { items: 1, bytes: 0 });
        Some((job, answering))
    }
}

struct Inner {
    queue: Mutex<Queue>,
    ready: Condvar,
}

impl Inner {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The hashing threads.
pub(super) struct Pool {
    inner: Arc<Inner>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl std::fmt::Debug for Pool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pool")
            .field("waiting", &self.waiting())
            .finish_non_exhaustive()
    }
}

impl Pool {
    pub(super) fn start(threads: usize, queue_max: usize, weights: Weights) -> io::Result<Self> {
        let pool = Self {
            inner: Arc::new(Inner {
                queue: Mutex::new(Queue::new(queue_max, weights)),
                ready: Condvar::new(),
            }),
            threads: Mutex::default(),
        };
        for index in 0..threads {
            let inner = pool.inner.clone();
            let thread = std::thread::Builder::new()
                .name(format!("password-{index}"))
                .spawn(move || work(&inner))?;
            pool.threads
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(thread);
        }
        Ok(pool)
    }

    /// Adds a check to the queue; `None` if there is no room.
    pub(super) fn submit(&self, job: Job) -> Option<Waiting<AuthAnswer>> {
        let mut queue = self.inner.queue();
        if queue.is_stopped || !queue.room.take(job.lane(), 0) {
            return None;
        }
        let (answering, waiting) = later();
        queue.jobs.push(job.lane(), 1, (job, answering));
        drop(queue);
        self.inner.ready.notify_one();
        Some(waiting)
    }

    pub(super) fn waiting(&self) -> usize {
        self.inner.queue().jobs.len()
    }

    pub(super) fn stop(&self) {
        let left = {
            let mut queue = self.inner.queue();
            queue.is_stopped = true;
            queue.jobs.extract(|_| true)
        };
        self.inner.ready.notify_all();
        for (_, answering) in left {
            answering.answer(Err(AuthError::Busy));
        }
        let threads =
            std::mem::take(&mut *self.threads.lock().unwrap_or_else(PoisonError::into_inner));
        for thread in threads {
            let _ = thread.join(); // a panic was printed where it happened
        }
    }
}

fn work(inner: &Inner) {
    // Linux has a niceness per thread. If this fails, hashing competes with connections.
    let _ = rustix::process::setpriority_process(None, NICENESS);
    loop {
        let (job, answering) = {
            let mut queue = inner.queue();
            loop {
                if queue.is_stopped {
                    return;
                }
                if let Some(next) = queue.next() {
                    break next;
                }
                queue = inner
                    .ready
                    .wait(queue)
                    .unwrap_or_else(PoisonError::into_inner);
            }
        };
        // Skip checks for clients that have disconnected.
        if answering.is_awaited() {
            answering.answer(job.run());
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_fair_queue::Weight;
    use bifrust_model::TenantNumber;

    use super::*;
    use crate::password::tests::user;

    #[test]
    fn checks_take_turns_by_weight_and_two_tenants_cannot_fill_the_queue() {
        let weights = Weights::default();
        let heavy = TenantName::new("heavy").unwrap();
        weights.set(TenantNumber(1), &heavy, Weight::new(3).unwrap());
        // Without threads, all checks stay in the queue.
        let pool = Pool::start(0, 40, weights).unwrap();
        let accepted = |tenant: &str| {
            let account = Account::new(&user(tenant, "bob", "secret"), None, 1).unwrap();
            let granted = Granted {
                tenant: account.tenant.clone(),
                user: None,
            };
            let (account, fingerprint) = (Arc::new(account), blake3::hash(b""));
            let job = || Job::new(account.clone(), Bytes::new(), fingerprint, granted.clone());
            (0..40).filter_map(|_| pool.submit(job())).count()
        };
        assert_eq!(["light", "heavy", "late"].map(accepted), [20, 10, 5]);
        let next = || Some(pool.inner.queue().next()?.0.lane()?.to_string());
        let order: Vec<_> = std::iter::from_fn(next).take(6).collect();
        assert_eq!(order, ["light", "heavy", "heavy", "heavy", "late", "light"]);
    }
}
