//! The queues that have lately dropped or refused messages because they were full, for the health of the cluster.

use bifrust_model::{ClientId, TenantNumber, TopicFilter};
use parking_lot::Mutex;

use super::Hub;

/// A queue is named for this many milliseconds after its last overflow.
const NAMED_FOR_MS: u64 = 60_000;

/// Maximum number of sessions, and of groups, that a node names. A fleet of full sessions must not hide a group.
const NAMED_MAX: usize = 5;

/// A queue that is full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FullQueue {
    /// The queue of this client's session.
    Session(ClientId),
    /// The queue of this group.
    Group(TopicFilter),
}

/// Each queue with the time of its last overflow. The first ones stay, so the warning does not change all the time.
#[derive(Default)]
pub(crate) struct Overflows(Mutex<Vec<(TenantNumber, FullQueue, u64)>>);

impl Hub {
    pub(crate) fn note_full_session(&self, tenant: TenantNumber, client: &ClientId) {
        let own = |queue: &FullQueue| match queue {
            FullQueue::Session(other) => Some(other == client),
            FullQueue::Group(_) => None,
        };
        self.note_overflow(tenant, own, || Some(FullQueue::Session(client.clone())));
    }

    pub(crate) fn note_full_partition(&self, tenant: TenantNumber, filter: &TopicFilter) {
        let own = |queue: &FullQueue| match queue {
            FullQueue::Group(other) => Some(other == filter),
            FullQueue::Session(_) => None,
        };
        // A filter from a command would keep the whole log entry in memory.
        self.note_overflow(tenant, own, || {
            TopicFilter::new(filter.as_str().into())
                .ok()
                .map(FullQueue::Group)
        });
    }

    /// `is_own` returns `None` for a queue of the other kind.
    fn note_overflow(
        &self,
        tenant: TenantNumber,
        is_own: impl Fn(&FullQueue) -> Option<bool>,
        own: impl FnOnce() -> Option<FullQueue>,
    ) {
        let (mut all, now_ms) = (self.overflows.0.lock(), self.clock.now_ms());
        all.retain(|(.., at_ms)| now_ms < at_ms + NAMED_FOR_MS);
        if let Some((.., at_ms)) = all
            .iter_mut()
            .find(|it| it.0 == tenant && is_own(&it.1) == Some(true))
        {
            *at_ms = now_ms;
        } else if all.iter().filter(|it| is_own(&it.1).is_some()).count() < NAMED_MAX {
            all.extend(own().map(|queue| (tenant, queue, now_ms)));
        }
    }

    pub(crate) fn full_queues(&self) -> Vec<(TenantNumber, FullQueue)> {
        let (all, now_ms) = (self.overflows.0.lock(), self.clock.now_ms());
        let recent = all
            .iter()
            .filter(|(.., at_ms)| now_ms < at_ms + NAMED_FOR_MS);
        recent
            .map(|(tenant, queue, _)| (*tenant, queue.clone()))
            .collect()
    }
}
