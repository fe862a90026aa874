//! Collects the failures of a node's threads, and reports the first one.

use std::any::Any;
use std::cell::RefCell;
use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, OnceLock};

use bifrust_planted::panics::Trigger;
use parking_lot::Mutex;

use crate::job_status::Jobs;

thread_local! {
    static CURRENT: RefCell<Supervisor> = const { RefCell::new(Supervisor(None)) };
}

/// Why a node cannot continue: a thread has ended unexpectedly, or has met a fatal error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    thread: String,
    cause: String,
}

impl Failure {
    /// The name of the thread.
    pub fn thread(&self) -> &str {
        &self.thread
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (thread {})", self.cause, self.thread)
    }
}

impl std::error::Error for Failure {}

/// Watches the threads of one node. Clones share the state.
/// Outside of a node, only the panic hook reports a panic.
#[derive(Clone)]
pub struct Supervisor(Option<Arc<State>>);

type Callback = Box<dyn FnOnce(&Failure) + Send>;

struct State {
    failure: OnceLock<Failure>,
    callbacks: Mutex<Vec<Callback>>,
    trigger: Trigger,
    jobs: Jobs,
}

impl Supervisor {
    /// The supervisor of a new node.
    pub fn for_node() -> Self {
        Self(Some(Arc::new(State {
            failure: OnceLock::new(),
            callbacks: Mutex::default(),
            trigger: Trigger::take(),
            jobs: Jobs::default(),
        })))
    }

    /// The supervisor of the calling thread. A pool that starts threads on demand keeps the supervisor of its creator,
    /// because its callers may be threads of a library.
    pub fn current() -> Self {
        CURRENT.with_borrow(Self::clone)
    }

    /// Runs `work`, and supervises the threads that it starts.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(self.clone());
        let result = catch_unwind(AssertUnwindSafe(work));
        CURRENT.set(outer);
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Calls `callback` on the first thread that fails, or now if a thread has failed. Callbacks run in order.
    pub fn on_failure(&self, callback: impl FnOnce(&Failure) + Send + 'static) {
        let Some(state) = &self.0 else { return };
        let mut callbacks = state.callbacks.lock();
        let Some(failure) = state.failure.get() else {
            return callbacks.push(Box::new(callback));
        };
        drop(callbacks);
        callback(failure);
    }

    /// Fails the node in the name of the calling thread.
    pub fn fail(&self, cause: String) {
        let thread = std::thread::current();
        let thread = thread.name().unwrap_or("without a name").to_owned();
        let failure = Failure { thread, cause };
        if let Some(state) = &self.0
            && state.failure.set(failure.clone()).is_ok()
        {
            let callbacks = std::mem::take(&mut *state.callbacks.lock());
            for callback in callbacks {
                contain(|| callback(&failure));
            }
        }
    }

    /// The first failure.
    pub fn failure(&self) -> Option<&Failure> {
        self.0.as_ref()?.failure.get()
    }

    pub(crate) fn jobs(&self) -> Option<&Jobs> {
        self.0.as_ref().map(|state| &state.jobs)
    }

    pub(crate) fn panic_if_planted(&self) {
        if let Some(state) = &self.0 {
            state.trigger.check();
        }
    }
}

/// Makes a panic of an async task fail the node whose thread polls it. A runtime would drop the task and continue.
pub fn supervised<F: Future>(name: &'static str, task: F) -> impl Future<Output = F::Output> {
    let mut task = Box::pin(task);
    poll_fn(move |context| {
        let poll = || {
            CURRENT.with_borrow(Supervisor::panic_if_planted);
            task.as_mut().poll(context)
        };
        catch_unwind(AssertUnwindSafe(poll)).unwrap_or_else(|panic| {
            let cause = format!("fatal panic of the task {name}: {}", message(&*panic));
            Supervisor::current().fail(cause);
            resume_unwind(panic)
        })
    })
}

/// Runs the work of one request or plugin, whose panic must not fail the node. Returns `None` after a panic, which the
/// panic hook has printed.
pub fn contain<T>(work: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(work)).ok()
}

pub(crate) fn message(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    (formatted.or_else(|| panic.downcast_ref::<&str>().copied())).unwrap_or("no message")
}
