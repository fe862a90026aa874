//! Lets a thread finish a burst of commands or replies before it wakes the threads that handle them.
//!
//! Where cores are scarce, the woken thread takes the core of the one that wakes it. Woken at once, it would get a single
//! command, go back to sleep, and be woken for the next.

use std::cell::RefCell;
use std::task::Waker;

thread_local! {
    /// `None` outside of [`gather_wakes`].
    static GATHERED: RefCell<Option<Vec<Waker>>> = const { RefCell::new(None) };
}

/// Wakes a thread: at once, or at the end of the [`gather_wakes`] in which this is called.
pub fn wake(waker: Waker) {
    let mut waker = Some(waker);
    // Fails only while the thread ends.
    let _ = GATHERED.try_with(|gathered| {
        if let Some(gathered) = &mut *gathered.borrow_mut() {
            gathered.extend(waker.take());
        }
    });
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// Runs `burst`, and then wakes what it has passed to [`wake`], also after a panic. `burst` must not wait for these threads.
pub fn gather_wakes<T>(burst: impl FnOnce() -> T) -> T {
    let _burst = Burst {
        outer: GATHERED.replace(Some(Vec::new())),
    };
    burst()
}

struct Burst {
    outer: Option<Vec<Waker>>,
}

impl Drop for Burst {
    fn drop(&mut self) {
        let gathered = GATHERED.replace(self.outer.take());
        gathered.into_iter().flatten().for_each(wake);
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
    fn wakes_wait_for_the_end_of_the_outermost_burst_and_survive_a_panic() {
        let count = Arc::new(Count::default());
        let ring = || wake(count.clone().into());
        let woken = || count.0.load(Ordering::Relaxed);
        gather_wakes(|| {
            ring();
            gather_wakes(ring);
            assert_eq!(woken(), 0);
        });
        assert_eq!(woken(), 2);
        let panics = || {
            ring();
            panic!("asked to");
        };
        assert!(std::panic::catch_unwind(|| gather_wakes(panics)).is_err());
        ring();
        assert_eq!(woken(), 4);
    }
}
