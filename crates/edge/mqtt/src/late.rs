//! Waits for the late answers of providers without a thread: each turn of the server polls those that were woken.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use bifrust_plugin_api::Later;
use parking_lot::{Mutex, MutexGuard};

use crate::mailbox::Then;

/// The answers of providers that a [`Server`](crate::memory::Server) waits for. They are polled without a tokio runtime, so they
/// can wait for a channel, but not for a timer or a socket. Clones share them.
#[derive(Clone, Default)]
pub struct LateAnswers(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// In the order of the questions.
    waiting: Mutex<Vec<Waiting>>,
    woken: Arc<Woken>,
}

struct Waiting {
    timeout: Duration,
    /// Set by the first poll, because only the server knows the time.
    deadline: Option<Instant>,
    poll: Box<PollAnswer>,
}

/// Gets whether the deadline has passed, and returns whether the wait is over.
type PollAnswer = dyn FnMut(&mut Context<'_>, bool) -> bool + Send;

/// Whether an answer is new, or may have arrived.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl LateAnswers {
    /// Calls `done` with the answer, or with `None` after `timeout`.
    pub(crate) fn wait<T: 'static>(
        &self,
        mut answer: Later<T>,
        timeout: Duration,
        done: Then<Option<T>>,
    ) {
        let mut done = Some(done);
        let poll = Box::new(move |context: &mut Context<'_>, is_late: bool| {
            let answer = match answer.as_mut().poll(context) {
                Poll::Ready(answer) => Some(answer),
                Poll::Pending if is_late => None,
                Poll::Pending => return false,
            };
            if let Some(done) = done.take() {
                done(answer);
            }
            true
        });
        self.lock().push(Waiting {
            timeout,
            deadline: None,
            poll,
        });
        self.0.woken.0.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_woken(&self) -> bool {
        self.0.woken.0.load(Ordering::SeqCst)
    }

    /// The earliest deadline.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.lock().iter().filter_map(|one| one.deadline).min()
    }

    /// Passes on the answers that have arrived, and ends the waits whose deadline has passed.
    pub(crate) fn poll(&self, now: Instant) {
        let is_late = |deadline: Option<Instant>| deadline.is_some_and(|at| at <= now);
        if !self.0.woken.0.swap(false, Ordering::SeqCst) && !is_late(self.due()) {
            return;
        }
        let waker = Waker::from(self.0.woken.clone());
        let mut context = Context::from_waker(&waker);
        // Without the lock, because an answer may lead to the next question.
        let mut older = std::mem::take(&mut *self.lock());
        older.retain_mut(|one| {
            one.deadline = one.deadline.or_else(|| now.checked_add(one.timeout));
            !(one.poll)(&mut context, is_late(one.deadline))
        });
        self.lock().splice(..0, older);
    }

    /// Drops the answers that are still outstanding.
    pub(crate) fn clear(&self) {
        let waiting = std::mem::take(&mut *self.lock());
        drop(waiting);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Waiting>> {
        self.0.waiting.lock()
    }
}
