//! A thread with its name, its stop and its join.

use std::fmt;
use std::io::{self, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::supervisor::{Supervisor, message};

/// How long a failed node waits for a thread, which may itself wait for the failed thread for ever.
const JOIN_AFTER_FAILURE: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 5 });

/// The owner's handle of a thread. Dropping the handle stops and joins the thread.
#[must_use = "dropping the handle stops the thread"]
pub struct Thread {
    state: Arc<State>,
    thread: thread::Thread,
    handle: Mutex<Option<JoinHandle<()>>>,
    joins_on_drop: bool,
}

/// Tells the code of a thread when to return.
pub struct Stop(Arc<State>);

struct State {
    supervisor: Supervisor,
    is_stopping: AtomicBool,
    on_stop: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    is_finished: Mutex<bool>,
    finished: Condvar,
}

impl Thread {
    /// Starts a thread that has to run until it is stopped. A panic or an earlier return fails the node.
    pub fn service(name: &str, run: impl FnOnce(&Stop) + Send + 'static) -> io::Result<Self> {
        Self::job(name, |stop| {
            run(stop);
            let supervisor = &stop.0.supervisor;
            if !stop.is_requested() && supervisor.failure().is_none() {
                supervisor.fail("unexpected end".to_owned());
            }
        })
    }

    /// Starts a thread that may end by itself. A panic fails the node.
    pub fn job(name: &str, run: impl FnOnce(&Stop) + Send + 'static) -> io::Result<Self> {
        Self::start(name, Box::new(run))
    }

    fn start(name: &str, run: Box<dyn FnOnce(&Stop) + Send>) -> io::Result<Self> {
        let state = Arc::new(State {
            supervisor: Supervisor::current(),
            is_stopping: AtomicBool::new(false),
            on_stop: Mutex::default(),
            is_finished: Mutex::new(false),
            finished: Condvar::new(),
        });
        let stop = Stop(state.clone());
        let handle = thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                let supervisor = &stop.0.supervisor;
                let run = || supervisor.run(|| run(&stop));
                if let Err(panic) = catch_unwind(AssertUnwindSafe(run)) {
                    supervisor.fail(format!("fatal panic: {}", message(&*panic)));
                }
                *stop.0.is_finished.lock() = true;
                stop.0.finished.notify_all();
            })?;
        Ok(Self {
            state,
            thread: handle.thread().clone(),
            handle: Mutex::new(Some(handle)),
            joins_on_drop: true,
        })
    }

    /// Sets how a stop reaches a thread that waits elsewhere than in [`Stop::sleep`], such as on a queue.
    pub fn on_stop(self, wake: impl FnOnce() + Send + 'static) -> Self {
        *self.state.on_stop.lock() = Some(Box::new(wake));
        self
    }

    /// Also requests the stop as soon as the node fails. Call this after [`Self::on_stop`].
    pub fn stop_on_failure(self) -> Self {
        let (state, thread) = (Arc::downgrade(&self.state), self.thread.clone());
        self.state.supervisor.on_failure(move |_| {
            if let Some(state) = state.upgrade() {
                state.request_stop(&thread);
            }
        });
        self
    }

    /// Makes the drop of this handle request the stop without waiting for the thread.
    pub fn without_join_on_drop(mut self) -> Self {
        self.joins_on_drop = false;
        self
    }

    /// Lets a job that ignores its [`Stop`] run to its end without a handle. The job stays supervised.
    pub fn detach(self) {
        drop(self.without_join_on_drop());
    }

    /// Asks the thread to return, and does not wait.
    pub fn request_stop(&self) {
        self.state.request_stop(&self.thread);
    }

    /// Asks the thread to return, and joins it.
    pub fn stop(&self) {
        self.request_stop();
        self.join();
    }

    /// Waits for the end of the thread; in a failed node only for a few seconds. Returns at once on the thread itself,
    /// where a callback may drop the last handle of a service.
    pub fn join(&self) {
        if self.is_current() {
            return;
        }
        let Some(handle) = self.handle.lock().take() else {
            return;
        };
        while !self.finishes_within(JOIN_AFTER_FAILURE) {
            if self.state.supervisor.failure().is_some() {
                let name = self.thread.name().unwrap_or_default();
                // Beside the message of the panic. Unlike `eprintln!`, this cannot panic in a drop.
                let _ = writeln!(
                    io::stderr(),
                    "bifrust: thread {name} of the failed node does not stop"
                );
                return;
            }
        }
        let _ = handle.join(); // The thread catches its panics.
    }

    /// Waits for at most `time`, and returns whether the thread has ended.
    pub fn finishes_within(&self, time: Duration) -> bool {
        let mut is_finished = self.state.is_finished.lock();
        (self.state.finished).wait_while_for(&mut is_finished, |it| !*it, time);
        *is_finished
    }

    /// Whether the thread has ended.
    pub fn is_finished(&self) -> bool {
        *self.state.is_finished.lock()
    }

    /// Whether the caller runs on this thread.
    pub fn is_current(&self) -> bool {
        self.thread.id() == thread::current().id()
    }

    /// Wakes the thread from [`thread::park`].
    pub fn unpark(&self) {
        self.thread.unpark();
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.request_stop();
        if self.joins_on_drop {
            self.join();
        }
    }
}

impl fmt::Debug for Thread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.thread.fmt(f)
    }
}

impl State {
    fn request_stop(&self, thread: &thread::Thread) {
        self.is_stopping.store(true, Ordering::SeqCst);
        thread.unpark();
        let wake = self.on_stop.lock().take();
        if let Some(wake) = wake {
            wake();
        }
    }
}

impl Stop {
    /// Whether the thread has to return.
    pub fn is_requested(&self) -> bool {
        self.0.supervisor.panic_if_planted();
        self.0.is_stopping.load(Ordering::SeqCst)
    }

    /// Sleeps for `time`. Returns false as soon as the thread has to return.
    pub fn sleep(&self, time: Duration) -> bool {
        let began = Instant::now();
        while !self.is_requested() {
            let Some(left) = time.checked_sub(began.elapsed()) else {
                return true;
            };
            thread::park_timeout(left);
        }
        false
    }
}

/// Starts a thread for a part of one request. Its panic reaches the caller, and does not fail the node.
pub fn scoped<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    work: impl FnOnce() -> T + Send + 'scope,
) -> io::Result<ScopedJoinHandle<'scope, T>> {
    let supervisor = Supervisor::current();
    let thread = thread::Builder::new().name(name.to_owned());
    thread.spawn_scoped(scope, move || supervisor.run(work))
}
