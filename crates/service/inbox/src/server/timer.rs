//! The thread that starts tasks when they are due.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bifrust_kv::Clock;
use bifrust_threads::{JobStatus, Stop, Thread};
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::{Outcome, Schedule, Task};
use crate::Config;

/// Longest wait between checks of the clock. While the system is suspended the clock advances, but
/// a wait on a condition variable may not.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The schedule with its thread. Tasks only start between [`Timer::start`] and [`Timer::stop`], except for
/// [`Task::CallRoutes`]: a reconciliation changes routes before the start.
pub(crate) struct Timer {
    inner: Arc<Inner>,
    thread: OnceLock<Thread>,
}

struct Inner {
    clock: Clock,
    state: Mutex<State>,
    wake: Condvar,
}

struct State {
    schedule: Schedule,
    is_started: bool,
    /// When the thread looks at the schedule again by itself.
    wakes_at_ms: u64,
}

impl State {
    /// Starts the next task that is due.
    fn next(&mut self, now_ms: u64) -> Option<Task> {
        match self.schedule.next_route_call(now_ms) {
            None if self.is_started => self.schedule.next(now_ms),
            route_call => route_call,
        }
    }

    /// When the next task is due.
    fn next_at(&self) -> Option<u64> {
        let other = self.schedule.next_at().filter(|_| self.is_started);
        (other.into_iter().chain(self.schedule.next_route_call_at())).min()
    }
}

impl Timer {
    pub(crate) fn new(clock: Clock, config: &Config) -> Self {
        Self {
            inner: Arc::new(Inner {
                clock,
                state: Mutex::new(State {
                    schedule: Schedule::new(config),
                    is_started: false,
                    wakes_at_ms: 0,
                }),
                wake: Condvar::new(),
            }),
            thread: OnceLock::new(),
        }
    }

    /// Starts the thread. `begin` starts a task and must not wait for its end.
    pub(crate) fn spawn(&self, begin: impl Fn(Task) + Send + 'static) -> std::io::Result<()> {
        let (inner, waking) = (self.inner.clone(), self.inner.clone());
        let thread = Thread::service("inbox-timer", move |stop| inner.run(stop, &begin))?;
        self.thread
            .set(thread.on_stop(move || {
                let _state = waking.lock(); // The thread may be between its check and its wait.
                waking.wake.notify_all();
            }))
            .expect("the timer has one thread");
        Ok(())
    }

    /// The next task that is due, for simulations, which have no thread.
    #[cfg(feature = "testing")]
    pub(crate) fn next(&self) -> Option<Task> {
        let now_ms = self.inner.clock.now_ms();
        self.inner.lock().next(now_ms)
    }

    /// Allows tasks to start.
    pub(crate) fn start(&self) {
        self.inner.lock().is_started = true;
        self.inner.wake.notify_one();
    }

    /// Ends the thread. The next start finds the remaining tasks in the rows again.
    pub(crate) fn stop(&self) {
        if let Some(thread) = self.thread.get() {
            thread.stop();
        }
    }

    pub(crate) fn add(&self, at_ms: u64, task: Task) {
        let now_ms = self.inner.clock.now_ms();
        let mut state = self.inner.lock();
        state.schedule.add(at_ms, task, now_ms);
        // Each end of a connection adds its session's expiry, which is mostly far away.
        let is_sooner = state.next_at().is_some_and(|it| it < state.wakes_at_ms);
        drop(state);
        if is_sooner {
            self.inner.wake.notify_one();
        }
    }

    /// Schedules a task that a connection waits for.
    pub(crate) fn add_urgent(&self, at_ms: u64, task: Task) {
        self.inner.lock().schedule.add_urgent(at_ms, task);
        self.inner.wake.notify_one();
    }

    /// Schedules a task for now.
    pub(crate) fn add_now(&self, task: Task) {
        self.add(0, task);
    }

    /// Moves a task to now, if it is waiting.
    pub(crate) fn hasten(&self, task: Task) {
        let is_waiting = self.inner.lock().schedule.is_waiting(&task);
        if is_waiting {
            self.add_now(task);
        }
    }

    /// Lets the caller drop tasks that have nothing left to do. That makes no task due, so the thread sleeps on.
    pub(crate) fn cancel(&self, cancel: impl FnOnce(&mut Schedule)) {
        cancel(&mut self.inner.lock().schedule);
    }

    pub(crate) fn finish(&self, task: Task, outcome: Outcome) {
        let now_ms = self.inner.clock.now_ms();
        self.inner.lock().schedule.finish(task, outcome, now_ms);
        self.inner.wake.notify_one();
    }

    pub(crate) fn plan_scan(&self) {
        let now_ms = self.inner.clock.now_ms();
        self.inner.lock().schedule.plan_scan(now_ms);
    }
}

impl Inner {
    fn run(&self, stop: &Stop, begin: &dyn Fn(Task)) {
        let status = JobStatus::new("the upkeep of sessions and groups");
        loop {
            let mut state = self.lock();
            let task = loop {
                if stop.is_requested() {
                    return;
                }
                let now_ms = self.clock.now_ms();
                if let Some(task) = state.next(now_ms) {
                    break task;
                }
                let stuck = state.schedule.stuck();
                let stuck = stuck.map(|task| format!("the node cannot {}", task.purpose()));
                status.report(&stuck.map_or(Ok(()), Err));
                self.wait(&mut state, now_ms);
            };
            drop(state);
            begin(task);
        }
    }

    /// Waits until a task may be due.
    fn wait(&self, state: &mut MutexGuard<'_, State>, now_ms: u64) {
        let next_ms = state.next_at();
        state.wakes_at_ms = next_ms.unwrap_or(u64::MAX);
        let Some(at_ms) = next_ms else {
            return self.wake.wait(state);
        };
        let wait = Duration::from_millis(at_ms.saturating_sub(now_ms).max(1)).min(LOOK_EVERY);
        self.wake.wait_for(state, wait);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantNumber;

    use super::*;

    #[test]
    fn only_refused_changes_of_routes_go_on_before_the_start() {
        let mut state = State {
            schedule: Schedule::new(&Config::default()),
            is_started: false,
            wakes_at_ms: 0,
        };
        let tenant = TenantNumber(1);
        state.schedule.add(1, Task::SCAN, 0);
        state.schedule.add(5, Task::CallRoutes { tenant }, 0);
        assert_eq!(state.next_at(), Some(5));
        assert_eq!(state.next(5), Some(Task::CallRoutes { tenant }));
        assert_eq!((state.next(5), state.next_at()), (None, None));
        state.is_started = true;
        assert_eq!(state.next(5), Some(Task::SCAN));
    }
}
