//! Reads the registry before this node says that a key or a tenant does not exist: another node may just have
//! created it. Anybody can cause such an answer, so all requests share a few reads per second.

use std::time::Duration;

use bifrust_kv::Then;
use bifrust_management::outage::{self, answer};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::{Instant, sleep_until, timeout};

/// Minimum time between the beginnings of two reads.
const PAUSE: Duration = Duration::from_millis(20);

/// Maximum time that a request waits. After it, the request is answered from what the node has.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Maximum number of requests that wait. Further ones are answered at once from what the node has.
const WAITING_MAX: usize = 128;

/// The time within which a deleted key stops working on all nodes.
const AGE_MAX: Duration = Duration::from_secs(1);

pub(super) struct CatchUp {
    waiting: Semaphore,
    reading: Mutex<()>,
    /// When the last finished read began.
    last: watch::Sender<Option<Instant>>,
}

impl Default for CatchUp {
    fn default() -> Self {
        Self {
            waiting: Semaphore::new(WAITING_MAX),
            reading: Mutex::default(),
            last: watch::Sender::default(),
        }
    }
}

impl CatchUp {
    /// Whether the node may lack older changes than it promises to have, as after a pause of its process.
    pub(super) fn is_due(&self) -> bool {
        self.last
            .borrow()
            .is_none_or(|last| last.elapsed() > AGE_MAX)
    }

    /// Waits for the end of a read that has begun after this call.
    pub(super) async fn wait(&self, read: impl FnOnce(Then<bool>)) {
        let Ok(_place) = self.waiting.try_acquire() else {
            return;
        };
        let asked = Instant::now();
        let Ok(_reading) = timeout(WAIT_MAX, self.reading.lock()).await else {
            return;
        };
        let last = *self.last.borrow();
        if last > Some(asked) {
            return;
        }
        sleep_until(last.map_or(asked, |last| last + PAUSE)).await;
        let begun = Instant::now();
        answer(
            outage::REGISTRY,
            WAIT_MAX.saturating_sub(asked.elapsed()),
            read,
        )
        .await;
        self.last.send_replace(Some(begun));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn only_few_requests_wait_for_a_registry_that_does_not_answer() {
        let catch_up = CatchUp::default();
        let mut all: Vec<_> = (0..1000)
            .map(|_| Box::pin(catch_up.wait(std::mem::forget)))
            .collect();
        all.retain_mut(|request| request.now_or_never().is_none());
        assert_eq!(all.len(), WAITING_MAX);
    }

    #[tokio::test]
    async fn many_requests_share_few_reads() {
        let (catch_up, reads, started) = (CatchUp::default(), Cell::new(0), Instant::now());
        let read = |done: Then<bool>| {
            reads.set(reads.get() + 1);
            done(true);
        };
        join_all((0..1000).map(|_| catch_up.wait(read))).await;
        let shared = reads.get();
        assert!(shared < 100, "{shared}");
        for _ in 0..5 {
            catch_up.wait(read).await;
        }
        assert_eq!(
            reads.get(),
            shared + 5,
            "an earlier read serves no later request"
        );
        assert!(started.elapsed() >= PAUSE * 5);
    }
}
