//! Keeps one tenant from occupying the thread of all requests, as a server with costly handshakes could.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::ready;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Instant, sleep_until};

/// A tenant gets half of the thread's time.
const COST_FACTOR: u32 = 2;

/// The debt up to which a tenant goes on without a pause.
const BURST: Duration = Duration::from_millis(5);

/// The time by which a tenant's work so far is paid for.
pub(crate) struct Pace(Mutex<Instant>);

impl Pace {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Instant::now()))
    }

    /// Charges the processor time of each step of the work, and delays the next step while the tenant is in debt.
    pub(crate) async fn run<T>(&self, mut work: impl Future<Output = T> + Unpin) -> T {
        let paid_at = || self.0.lock();
        let mut pause = pin!(sleep_until(Instant::now()));
        poll_fn(|context| {
            let (now, paid) = (Instant::now(), *paid_at());
            if paid > now + BURST {
                pause.as_mut().reset(paid - BURST);
                ready!(pause.as_mut().poll(context));
            }
            let before = processor_time();
            let step = Pin::new(&mut work).poll(context);
            *paid_at() = paid.max(now) + processor_time().saturating_sub(before) * COST_FACTOR;
            step
        })
        .await
    }
}

fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime)
        .try_into()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn costly_steps_leave_half_of_the_time_to_others() {
        let (pace, step, began) = (Pace::new(), Duration::from_millis(20), Instant::now());
        let work = || async move {
            let until = processor_time() + step;
            while processor_time() < until {}
        };
        futures_util::future::join_all([(); 6].map(|()| pace.run(Box::pin(work())))).await;
        assert!(began.elapsed() >= step * 11 - BURST);
    }
}
