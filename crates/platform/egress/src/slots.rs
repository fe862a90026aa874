//! A limit of simultaneous requests that tenants share.
//!
//! Taking turns is not enough, because a server that hangs keeps its slot until the time limit. So half of the slots are
//! only for the first request of each tenant, and the other half only for servers that answered their last request.

use std::sync::Arc;

use tokio::sync::{Semaphore, SemaphorePermit, watch};

/// Maximum number of simultaneous requests of a tenant, besides its first.
const FURTHER_MAX: usize = 31;

/// Maximum size of the requests of a tenant that wait for a slot, in KiB. Each counts as at least 1 KiB.
const WAITING_KIB_MAX: usize = 4096;

/// The slots of all tenants.
pub struct Slots {
    first: Semaphore,
    further: Semaphore,
}

impl Slots {
    /// Slots for this many simultaneous requests.
    pub fn new(count: usize) -> Arc<Self> {
        Arc::new(Self {
            first: Semaphore::new(count.div_ceil(2)),
            further: Semaphore::new(count / 2),
        })
    }

    /// The share of one tenant.
    pub fn lane(self: &Arc<Self>) -> Arc<Lane> {
        Arc::new(Lane {
            all: self.clone(),
            own: Self {
                first: Semaphore::new(1),
                further: Semaphore::new(FURTHER_MAX),
            },
            waiting: Semaphore::new(WAITING_KIB_MAX),
        })
    }
}

/// One tenant's way to the slots.
pub struct Lane {
    all: Arc<Slots>,
    own: Slots,
    waiting: Semaphore,
}

/// One slot of the tenant and one of all.
pub(crate) type Slot<'a> = [SemaphorePermit<'a>; 2];

impl Lane {
    /// Waits for a slot; `None` if too many requests wait. `answers` says whether the server answered its last request.
    pub(crate) async fn take(
        &self,
        bytes: usize,
        mut answers: watch::Receiver<bool>,
    ) -> Option<Slot<'_>> {
        let _waiting = self
            .waiting
            .try_acquire_many(u32::try_from(bytes / 1024 + 1).ok()?)
            .ok()?;
        let further = async {
            loop {
                answers.wait_for(|answers| *answers).await.ok()?;
                let slot = both(&self.own.further, &self.all.further).await;
                if *answers.borrow() {
                    return slot;
                }
            }
        };
        tokio::select! {
            biased;
            slot = both(&self.own.first, &self.all.first) => slot,
            slot = further => slot,
        }
    }
}

async fn both<'a>(own: &'a Semaphore, all: &'a Semaphore) -> Option<Slot<'a>> {
    Some([own.acquire().await.ok()?, all.acquire().await.ok()?])
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn take_all(lane: &Lane, answers: bool) -> Vec<Slot<'_>> {
        let answers = watch::Sender::new(answers);
        std::iter::from_fn(|| lane.take(0, answers.subscribe()).now_or_never()?).collect()
    }

    #[test]
    fn neither_silent_nor_busy_servers_take_the_first_slot_of_another_tenant() {
        let slots = Slots::new(80);
        let lanes = [false, true, true, true].map(|answers| (slots.lane(), answers));
        let held = lanes
            .each_ref()
            .map(|(lane, answers)| take_all(lane, *answers));
        assert_eq!(held.each_ref().map(Vec::len), [1, 32, 10, 1]);
    }

    #[test]
    fn a_tenant_with_too_many_waiting_bytes_is_refused_at_once() {
        let (lane, answers) = (Slots::new(2).lane(), watch::Sender::new(false));
        let _held = take_all(&lane, false);
        let mut waiting = Box::pin(lane.take(3 << 20, answers.subscribe()));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(matches!(
            lane.take(3 << 20, answers.subscribe()).now_or_never(),
            Some(None)
        ));
    }
}
