//! Worker threads. Each one runs several ranges in turn.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::Wake;
use std::time::{Duration, Instant};

use bifrust_threads::Thread;
use parking_lot::{Condvar, Mutex, MutexGuard};

/// Deferred rows are stored after this time at the latest. Deleted rows keep their disk space until then.
const DEFERRED_MAX: Duration = Duration::from_secs(10);

/// What a worker needs of a range.
pub(crate) trait Hosted: Send {
    /// Applies one batch, if commands wait.
    fn turn(&mut self, pace: Pace) -> AfterTurn;

    /// Refuses new commands from now on.
    fn close(&mut self);

    /// Stores the deferred rows.
    fn store_deferred(&mut self);

    /// Stops the range after an error: refuses new and waiting commands, and reports the error.
    fn fail(&mut self, what: &str);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// While a sync runs, wait until enough commands have arrived to justify another one.
    Gather,
    /// Apply waiting commands without delay.
    Drain,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterTurn {
    /// No commands wait. The [`Bell`] reports new ones.
    Idle,
    /// More commands wait.
    More,
}

/// A worker thread and its mailbox.
pub(crate) struct Worker {
    mailbox: Arc<Mailbox>,
    thread: Thread,
}

struct Mailbox {
    state: Mutex<State>,
    wake: Condvar,
}

#[derive(Default)]
struct State {
    /// Ranges that the thread has not taken over yet.
    new: Vec<Box<dyn Hosted>>,
    hosted: usize,
    /// Numbers of ranges whose bell was rung.
    rung: Vec<usize>,
    is_stopping: bool,
    is_asleep: bool,
}

/// Wakes the worker to run one of its ranges.
#[derive(Clone)]
pub(crate) struct Bell {
    mailbox: Arc<Mailbox>,
    number: usize,
}

impl Bell {
    pub(crate) fn ring(&self) {
        let mut state = self.mailbox.lock();
        if !state.rung.contains(&self.number) {
            state.rung.push(self.number);
        }
        self.mailbox.wake_if_asleep(state);
    }
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.ring();
    }
}

impl Worker {
    pub(crate) fn start(number: usize) -> std::io::Result<Self> {
        let mailbox = Arc::new(Mailbox {
            state: Mutex::default(),
            wake: Condvar::new(),
        });
        let (own, stopping) = (mailbox.clone(), mailbox.clone());
        let thread = Thread::service(&format!("kv-worker-{number}"), move |_| run(&own))?
            .on_stop(move || stopping.stop())
            .without_join_on_drop();
        Ok(Self { mailbox, thread })
    }

    /// Adds the range that `make` creates from its bell. Returns the bell.
    pub(crate) fn host(&self, make: impl FnOnce(Bell) -> Box<dyn Hosted>) -> Bell {
        let mut state = self.mailbox.lock();
        let bell = Bell {
            mailbox: self.mailbox.clone(),
            number: state.hosted,
        };
        state.hosted += 1;
        state.new.push(make(bell.clone()));
        self.mailbox.wake_if_asleep(state);
        bell
    }

    /// Asks the thread to apply the waiting commands and to end.
    pub(crate) fn stop(&self) {
        self.thread.request_stop();
    }

    /// Waits until the thread has ended.
    pub(crate) fn join(&self) {
        self.thread.join();
    }
}

impl Mailbox {
    fn stop(&self) {
        let mut state = self.lock();
        state.is_stopping = true;
        self.wake_if_asleep(state);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn wake_if_asleep(&self, mut state: MutexGuard<'_, State>) {
        let is_asleep = std::mem::take(&mut state.is_asleep);
        drop(state);
        if is_asleep {
            self.wake.notify_one();
        }
    }

    /// Collects new ranges, and those whose bell was rung. Sleeps if there are none, but not beyond `until`. Returns
    /// true if the thread must end.
    fn look(
        &self,
        tasks: &mut Vec<Box<dyn Hosted>>,
        due: &mut Vec<usize>,
        until: Option<Instant>,
    ) -> bool {
        let mut state = self.lock();
        while due.is_empty() && state.rung.is_empty() && state.new.is_empty() && !state.is_stopping
        {
            let left = until.map_or(Duration::MAX, |at| {
                at.saturating_duration_since(Instant::now())
            });
            if left.is_zero() {
                break;
            }
            state.is_asleep = true;
            self.wake.wait_for(&mut state, left);
            state.is_asleep = false;
        }
        tasks.append(&mut state.new);
        for number in state.rung.drain(..) {
            if !due.contains(&number) {
                due.push(number);
            }
        }
        state.is_stopping
    }
}

fn run(mailbox: &Mailbox) {
    let mut tasks = Vec::new();
    let mut due = Vec::new();
    let mut again = Vec::new();
    let mut stores_at = None;
    while !mailbox.look(&mut tasks, &mut due, stores_at) {
        let now = Instant::now();
        if stores_at.take_if(|at| *at <= now).is_some() {
            tasks.iter_mut().for_each(|task| task.store_deferred());
        }
        if !due.is_empty() {
            stores_at.get_or_insert(now + DEFERRED_MAX);
        }
        for number in due.drain(..) {
            if turn(&mut *tasks[number], Pace::Gather) == AfterTurn::More {
                again.push(number);
            }
        }
        std::mem::swap(&mut due, &mut again);
    }
    for task in &mut tasks {
        task.close();
        while turn(&mut **task, Pace::Drain) == AfterTurn::More {}
        task.store_deferred();
    }
}

/// Runs one turn. A panic stops only this range.
fn turn(task: &mut dyn Hosted, pace: Pace) -> AfterTurn {
    catch_unwind(AssertUnwindSafe(|| task.turn(pace))).unwrap_or_else(|_| {
        task.fail("panic while applying a batch of commands");
        AfterTurn::Idle
    })
}
