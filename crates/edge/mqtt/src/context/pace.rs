//! Limits the pages of retained messages that a tenant has under way in a shard.
//!
//! Turns among queries are not enough: reader threads that never run out of one tenant's scans take the cores from the
//! shards, for a whole time slice of the kernel each. With a few pages under way, they soon wait for the shard.

use std::collections::VecDeque;

use ahash::RandomState;
use bifrust_fair_queue::Key as _;
use bifrust_model::TenantNumber;
use hashbrown::HashMap;

use super::Context;
use crate::id::ConnectionId;

/// Messages that a tenant of weight 1 may have under way: three full pages.
const WINDOW: usize = 3 * (PAGE_MESSAGES + PAGE_COST);

/// What a page costs in addition to its messages, in messages: in a cluster, it is a request to another node.
const PAGE_COST: usize = 32;

/// Maximum number of messages and bytes per page.
pub(crate) const PAGE_MESSAGES: usize = 128;

/// The tenants with pages under way.
#[derive(Default)]
pub(crate) struct Pace(HashMap<TenantNumber, Pages, RandomState>);

struct Pages {
    under_way: usize,
    /// The cost of the latest page, which the next ones are expected to have too.
    cost: usize,
    waiting: VecDeque<ConnectionId>,
}

impl Pages {
    fn has_room(&self, window: usize) -> bool {
        (self.under_way + 1) * self.cost <= window
    }
}

impl Pace {
    /// Counts a page as under way if the window has room for it. Otherwise queues the connection and returns false.
    pub(crate) fn begin(&mut self, tenant: TenantNumber, id: ConnectionId, window: usize) -> bool {
        let pages = self.0.entry(tenant).or_insert_with(|| Pages {
            under_way: 0,
            cost: PAGE_MESSAGES + PAGE_COST,
            waiting: VecDeque::new(),
        });
        let has_room = pages.has_room(window);
        if has_room {
            pages.under_way += 1;
        } else {
            pages.waiting.push_back(id);
        }
        has_room
    }

    /// A page with this many messages has arrived. Call [`next`](Self::next) until it returns `None`.
    pub(crate) fn end(&mut self, tenant: TenantNumber, messages: usize) {
        if let Some(pages) = self.0.get_mut(&tenant) {
            pages.under_way -= 1;
            pages.cost = messages.min(PAGE_MESSAGES) + PAGE_COST;
        }
    }

    /// The connection that has waited longest, if the window has room for its page.
    pub(crate) fn next(&mut self, tenant: TenantNumber, window: usize) -> Option<ConnectionId> {
        let pages = self.0.get_mut(&tenant)?;
        if pages.under_way == 0 && pages.waiting.is_empty() {
            self.0.remove(&tenant);
            return None;
        }
        pages.has_room(window).then(|| pages.waiting.pop_front())?
    }
}

impl Context {
    /// The messages that a tenant may have under way. There is no limit while it has the shard to itself.
    pub(crate) fn page_window(&self, tenant: TenantNumber) -> usize {
        if !self.scheduler.is_contended(self.now_ms) {
            return usize::MAX;
        }
        let weight = tenant.weight(self.edge.services.registry.weights());
        WINDOW * usize::from(weight.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOOD: TenantNumber = TenantNumber(1);

    fn id_at(slot: u32) -> ConnectionId {
        let generation = 0;
        ConnectionId { slot, generation }
    }

    /// Ends a page, and begins those that may follow.
    fn end(pace: &mut Pace, messages: usize) -> Vec<u32> {
        pace.end(FLOOD, messages);
        let next = || {
            let id = pace.next(FLOOD, WINDOW)?;
            assert!(pace.begin(FLOOD, id, WINDOW));
            Some(id.slot)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn a_tenant_has_few_large_pages_under_way_or_many_small_ones() {
        let mut pace = Pace::default();
        let begun = (0..50).filter(|slot| pace.begin(FLOOD, id_at(*slot), WINDOW));
        assert_eq!(begun.count(), 3);
        assert!(pace.begin(TenantNumber(2), id_at(99), WINDOW));
        assert_eq!(end(&mut pace, PAGE_MESSAGES), [3]);
        assert_eq!(end(&mut pace, 1), Vec::from_iter(4..16));
        let further: Vec<_> = (0..48).flat_map(|_| end(&mut pace, 1)).collect();
        assert_eq!(further, Vec::from_iter(16..50));
        assert!(!pace.0.contains_key(&FLOOD));
    }
}
