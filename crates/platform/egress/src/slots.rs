//! A limit of simultaneous requests that tenants share.
//!
//! Taking turns is not enough, because a server that hangs keeps its slot until the time limit. So half of the slots are
//! only for the first request of each tenant, and the other half only for servers that answered their last request.

use std::sync::Arc;

use tokio::sync::{Mutex, Semaphore, SemaphorePermit, watch};
use tokio::time::Instant;

use crate::pace::Pace;

/// Maximum number of simultaneous requests of a tenant, besides its first.
const FURTHER_MAX: usize = 31;

/// Maximum size of the requests of a tenant that wait for a slot, in KiB for each [`Cause`].
/// Each counts as at least 1 KiB.
const WAITING_KIB_MAX: usize = 4096;

/// Who has caused a request. Anybody can claim a tenant in a CONNECT, so the two share no room, and take turns.
#[derive(Clone, Copy)]
pub enum Cause {
    /// A client that is not authenticated.
    Stranger,
    /// The tenant's clients, or the node.
    Tenant,
}

/// What decides about the slots for one URL.
pub(crate) struct Gate {
    /// Whether the server answered the last request.
    pub(crate) answers: watch::Sender<bool>,
    /// Only one request of each cause waits for the slots themselves.
    heads: [Semaphore; 2],
}

impl Gate {
    pub(crate) fn new(answers: bool) -> Self {
        Self {
            answers: watch::Sender::new(answers),
            heads: [1; 2].map(Semaphore::new),
        }
    }
}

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
            waiting: [WAITING_KIB_MAX; 2].map(Semaphore::new),
            pace: Pace::new(),
            next_handshake: Mutex::default(),
        })
    }
}

/// One tenant's way to the slots.
pub struct Lane {
    all: Arc<Slots>,
    own: Slots,
    waiting: [Semaphore; 2],
    pub(crate) pace: Pace,
    /// The earliest time at which another receiver is asked for its consent. Locked while one is asked.
    pub(crate) next_handshake: Mutex<Option<Instant>>,
}

/// One slot of the tenant and one of all.
pub(crate) type Slot<'a> = [SemaphorePermit<'a>; 2];

impl Lane {
    /// Waits for a slot; `None` if too many requests wait.
    pub(crate) async fn take(&self, cause: Cause, bytes: usize, gate: &Gate) -> Option<Slot<'_>> {
        let _waiting = self.waiting[cause as usize]
            .try_acquire_many(u32::try_from(bytes / 1024 + 1).ok()?)
            .ok()?;
        let _head = gate.heads[cause as usize].acquire().await.ok()?;
        let mut answers = gate.answers.subscribe();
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
        let gate = Gate::new(answers);
        std::iter::from_fn(|| lane.take(Cause::Tenant, 0, &gate).now_or_never()?).collect()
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
    fn strangers_take_neither_the_room_nor_the_turns_of_the_tenant() {
        let (lane, gate) = (Slots::new(2).lane(), Gate::new(false));
        let held = take_all(&lane, false);
        let mut waiting = [Cause::Stranger, Cause::Stranger, Cause::Tenant]
            .map(|it| Box::pin(lane.take(it, 2_000_000, &gate)));
        assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
        assert!(matches!(
            lane.take(Cause::Stranger, 2_000_000, &gate).now_or_never(),
            Some(None)
        ));
        drop(held);
        assert_eq!(
            waiting
                .each_mut()
                .map(|it| it.now_or_never().flatten().is_some()),
            [true, false, true]
        );
    }
}
