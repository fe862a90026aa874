//! Passes a single answer from another thread to a future, without an async runtime.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

struct Slot<T> {
    answer: Option<T>,
    waker: Option<Waker>,
}

/// The receiving end. Dropping it tells the other end that the answer is not needed.
pub(crate) struct Waiting<T>(Arc<Mutex<Slot<T>>>);

/// The sending end.
pub(crate) struct Answering<T>(Weak<Mutex<Slot<T>>>);

/// Creates both ends.
pub(crate) fn later<T>() -> (Answering<T>, Waiting<T>) {
    let slot = Arc::new(Mutex::new(Slot {
        answer: None,
        waker: None,
    }));
    (Answering(Arc::downgrade(&slot)), Waiting(slot))
}

impl<T> Answering<T> {
    /// Whether the receiving end still exists.
    pub(crate) fn is_awaited(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Sends the answer, unless the receiving end was dropped.
    pub(crate) fn answer(self, answer: T) {
        let Some(slot) = self.0.upgrade() else {
            return;
        };
        let waker = {
            let mut slot = slot.lock();
            slot.answer = Some(answer);
            slot.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> Future for Waiting<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut slot = self.0.lock();
        match slot.answer.take() {
            Some(answer) => Poll::Ready(answer),
            None => {
                slot.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_reaches_the_waiting_caller() {
        let (answering, waiting) = later();
        let thread = std::thread::spawn(move || answering.answer(7));
        assert_eq!(block_on(waiting), 7);
        thread.join().unwrap();
    }

    #[test]
    fn a_dropped_wait_is_noticed() {
        let (answering, waiting) = later::<()>();
        assert!(answering.is_awaited());
        drop(waiting);
        assert!(!answering.is_awaited());
        answering.answer(());
    }

    fn block_on<T>(mut future: Waiting<T>) -> T {
        struct Unpark(std::thread::Thread);
        impl std::task::Wake for Unpark {
            fn wake(self: Arc<Self>) {
                self.0.unpark();
            }
        }
        let waker = Arc::new(Unpark(std::thread::current())).into();
        loop {
            match Pin::new(&mut future).poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(answer) => return answer,
                Poll::Pending => std::thread::park(),
            }
        }
    }
}
