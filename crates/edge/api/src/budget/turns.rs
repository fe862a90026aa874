//! Lets callers take turns at work that needs a core for itself.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bifrust_management::access::holder::Holder;
use parking_lot::Mutex;
use tokio::sync::{Mutex as Queue, MutexGuard, OwnedMutexGuard};

use crate::problem::Problem;

/// Maximum time that a job waits for its turn.
const TURN_WITHIN: Duration = Duration::from_secs(20);

/// One job runs at a time, and only one job of each holder waits for it. So a job waits for at most one job of each other
/// holder, however many that holder has.
pub(crate) struct Turns {
    /// What the jobs do, for errors.
    purpose: &'static str,
    all: Queue<()>,
    /// The queue of each holder with a job that runs or waits.
    holders: Mutex<Vec<(Holder, Weak<Queue<()>>)>>,
}

impl Turns {
    /// `purpose` completes "too many requests wait to".
    pub(crate) const fn new(purpose: &'static str) -> Self {
        Self {
            purpose,
            all: Queue::const_new(()),
            holders: Mutex::new(Vec::new()),
        }
    }

    /// Runs a job on another thread when its holder has the turn.
    pub(crate) async fn run<T: Send + 'static>(
        &'static self,
        holder: Holder,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Problem> {
        let purpose = self.purpose;
        // In its own task, because the operation of a busy tenant is paused, and must not hold the turn meanwhile.
        let done = tokio::spawn(async move {
            let _turn = (tokio::time::timeout(TURN_WITHIN, self.take(holder)).await).ok()?;
            Some(tokio::task::spawn_blocking(job).await)
        });
        let why = match done.await {
            Ok(Some(Ok(result))) => return Ok(result),
            Ok(None) => format!("too many requests wait to {purpose}"),
            Ok(Some(Err(error))) | Err(error) => format!("the node failed to {purpose}: {error}"),
        };
        Err(Problem::unavailable(why))
    }

    /// Waits only for the earlier jobs of this holder, for a job that shares its threads with others in small steps.
    pub(crate) async fn among_own(&self, holder: Holder) -> Result<OwnedMutexGuard<()>, Problem> {
        let own = tokio::time::timeout(TURN_WITHIN, self.queue_of(holder).lock_owned()).await;
        own.map_err(|_| Problem::unavailable(format!("too many requests wait to {}", self.purpose)))
    }

    async fn take(&self, holder: Holder) -> (MutexGuard<'_, ()>, OwnedMutexGuard<()>) {
        let own = self.queue_of(holder).lock_owned().await;
        (self.all.lock().await, own)
    }

    fn queue_of(&self, holder: Holder) -> Arc<Queue<()>> {
        let mut holders = self.holders.lock();
        let mut own = holders.iter().filter(|it| it.0 == holder);
        if let Some(queue) = own.find_map(|it| it.1.upgrade()) {
            return queue;
        }
        holders.retain(|it| it.1.strong_count() > 0);
        let queue = Arc::default();
        holders.push((holder, Arc::downgrade(&queue)));
        queue
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_job_among_its_own_waits_for_no_other_holder() {
        let turns = Turns::new("test");
        let running = turns.among_own(Holder::User(1)).await;
        let mut waiting = [1, 2].map(|user| Box::pin(turns.among_own(Holder::User(user))));
        let next = waiting.each_mut().map(|it| it.now_or_never().is_some());
        assert_eq!(next, [false, true]);
        drop(running);
        assert!(waiting[0].as_mut().now_or_never().is_some());
    }

    #[test]
    fn a_job_waits_for_only_one_job_of_another_holder() {
        let turns = Turns::new("test");
        let running = turns.take(Holder::User(1)).now_or_never();
        let mut waiting = [1, 1, 2].map(|user| Box::pin(turns.take(Holder::User(user))));
        assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
        drop(running);
        let next = waiting.each_mut().map(|it| it.now_or_never());
        assert_eq!(next.each_ref().map(Option::is_some), [false, false, true]);
    }
}
