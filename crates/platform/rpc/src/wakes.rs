//! Lets a thread finish a burst of commands, messages or replies before it wakes what handles them.
//!
//! Where cores are scarce, the woken thread takes the core of the one that wakes it. Woken at once, it would get a single
//! command, go back to sleep, and be woken for the next. Links and senders of commands are woken in the same way, so a
//! burst becomes one frame and one write.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::task::Waker;

thread_local! {
    /// `None` outside of [`gather_wakes`].
    static GATHERED: RefCell<Option<VecDeque<Waker>>> = const { RefCell::new(None) };
}

/// Number of the latest wakers among which a repeated one is recognised.
const REPEATS_SEEN: usize = 16;

/// Wakes something: at once, or at the end of the [`gather_wakes`] in which this is called.
pub fn wake(waker: Waker) {
    let mut waker = Some(waker);
    // Fails only while the thread ends.
    let _ = GATHERED.try_with(|gathered| {
        if let Some(gathered) = &mut *gathered.borrow_mut()
            && let Some(waker) = waker.take()
            && !(gathered.iter().rev().take(REPEATS_SEEN)).any(|other| other.will_wake(&waker))
        {
            gathered.push_back(waker);
        }
    });
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// Runs `burst`, and then wakes what it has passed to [`wake`], also after a panic. `burst` must not wait for any of that.
pub fn gather_wakes<T>(burst: impl FnOnce() -> T) -> T {
    if GATHERED.with_borrow(Option::is_some) {
        return burst();
    }
    GATHERED.set(Some(VecDeque::new()));
    let _end = EndOfBurst;
    let result = burst();
    // A waker may run code that wakes others, which are gathered too.
    while let Some(waker) = GATHERED.with_borrow_mut(|all| all.as_mut()?.pop_front()) {
        waker.wake();
    }
    result
}

/// Wakes what a panic has left.
struct EndOfBurst;

impl Drop for EndOfBurst {
    fn drop(&mut self) {
        GATHERED.take().into_iter().flatten().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn wakes_merge_until_the_end_of_the_outermost_burst_and_survive_a_panic() {
        let count = Arc::new(Count::default());
        let ring = || wake(count.clone().into());
        let woken = || count.0.load(Ordering::Relaxed);
        gather_wakes(|| {
            ring();
            gather_wakes(ring);
            assert_eq!(woken(), 0);
        });
        assert_eq!(woken(), 1);
        let panics = || {
            ring();
            panic!("asked to");
        };
        assert!(std::panic::catch_unwind(|| gather_wakes(panics)).is_err());
        ring();
        assert_eq!(woken(), 3);
    }
}
