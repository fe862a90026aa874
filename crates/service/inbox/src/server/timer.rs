//! The thread that starts chores when they are due.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use bifrust_kv::Clock;

use super::{Agenda, Chore, Outcome};
use crate::Config;

/// Longest wait between checks of the clock. While the system is suspended the clock advances, but
/// a wait on a condition variable may not.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The agenda with its thread. Chores only start between [`Timer::start`] and [`Timer::stop`].
pub(crate) struct Timer {
    inner: Arc<Inner>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

struct Inner {
    clock: Clock,
    state: Mutex<State>,
    wake: Condvar,
}

struct State {
    agenda: Agenda,
    is_started: bool,
    is_stopped: bool,
}

impl State {
    /// Starts the next chore that is due.
    fn next(&mut self, now_ms: u64) -> Option<Chore> {
        if self.is_started {
            self.agenda.next(now_ms)
        } else {
            None
        }
    }
}

impl Timer {
    pub(crate) fn new(clock: Clock, config: &Config) -> Self {
        Self {
            inner: Arc::new(Inner {
                clock,
                state: Mutex::new(State {
                    agenda: Agenda::new(config),
                    is_started: false,
                    is_stopped: false,
                }),
                wake: Condvar::new(),
            }),
            thread: Mutex::default(),
        }
    }

    /// Starts the thread. `begin` starts a chore and must not wait for its end.
    pub(crate) fn spawn(&self, begin: impl Fn(Chore) + Send + 'static) -> std::io::Result<()> {
        let inner = self.inner.clone();
        let thread = std::thread::Builder::new()
            .name("inbox-timer".to_owned())
            .spawn(move || inner.run(&begin))?;
        *lock(&self.thread) = Some(thread);
        Ok(())
    }

    /// The next chore that is due, for simulations, which have no thread.
    pub(crate) fn next(&self) -> Option<Chore> {
        let now_ms = self.inner.clock.now_ms();
        self.inner.lock().next(now_ms)
    }

    /// Allows chores to start.
    pub(crate) fn start(&self) {
        self.inner.lock().is_started = true;
        self.inner.wake.notify_one();
    }

    /// Ends the thread. The next start finds the remaining chores in the rows again.
    pub(crate) fn stop(&self) {
        self.inner.lock().is_stopped = true;
        self.inner.wake.notify_all();
        let thread = lock(&self.thread).take();
        if let Some(thread) = thread {
            let _ = thread.join(); // The panic handler has reported a panic.
        }
    }

    pub(crate) fn add(&self, at_ms: u64, chore: Chore) {
        let now_ms = self.inner.clock.now_ms();
        self.inner.lock().agenda.add(at_ms, chore, now_ms);
        self.inner.wake.notify_one();
    }

    /// Schedules a chore that a connection waits for.
    pub(crate) fn add_urgent(&self, at_ms: u64, chore: Chore) {
        self.inner.lock().agenda.add_urgent(at_ms, chore);
        self.inner.wake.notify_one();
    }

    /// Schedules a chore for now.
    pub(crate) fn add_now(&self, chore: Chore) {
        self.add(0, chore);
    }

    pub(crate) fn finish(&self, chore: Chore, outcome: Outcome) {
        let now_ms = self.inner.clock.now_ms();
        self.inner.lock().agenda.finish(chore, outcome, now_ms);
        self.inner.wake.notify_one();
    }

    pub(crate) fn plan_scan(&self) {
        let now_ms = self.inner.clock.now_ms();
        self.inner.lock().agenda.plan_scan(now_ms);
    }
}

impl Inner {
    fn run(&self, begin: &dyn Fn(Chore)) {
        loop {
            let mut state = self.lock();
            let chore = loop {
                if state.is_stopped {
                    return;
                }
                let now_ms = self.clock.now_ms();
                if let Some(chore) = state.next(now_ms) {
                    break chore;
                }
                state = self.wait(state, now_ms);
            };
            drop(state);
            begin(chore);
        }
    }

    /// Waits until a chore may be due.
    fn wait<'a>(&self, state: MutexGuard<'a, State>, now_ms: u64) -> MutexGuard<'a, State> {
        let Some(at_ms) = state.agenda.next_at().filter(|_| state.is_started) else {
            let woken = self.wake.wait(state);
            return woken.unwrap_or_else(PoisonError::into_inner);
        };
        let wait = Duration::from_millis(at_ms.saturating_sub(now_ms).max(1)).min(LOOK_EVERY);
        let woken = self.wake.wait_timeout(state, wait);
        woken.unwrap_or_else(PoisonError::into_inner).0
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code that holds these locks can panic, so a poisoned lock is safe to use.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
