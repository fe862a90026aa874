//! The three pools for stored messages, and the levels up to which each kind of client gets their memory.
//!
//! | Pool | Slow and new clients | Fast clients |
//! |---|---|---|
//! | pages that are being read | 1/2 | 1/2 |
//! | small messages | 1/2 | 3/4, also for new clients |
//! | large messages | 3/4, or what the node can spare | a further 1/4 |
//!
//! The fractions refer to the size of the shard's pool for queues. A request below its level succeeds whatever its size.

use ahash::RandomState;
use bifrust_model::TenantNumber;
use hashbrown::HashMap;

use crate::session::charge::{Loan, Pool};

/// The expected bytes of a tenant's first page: a full page, and a message of the default maximum size.
const FIRST_PAGE_BYTES: usize = 3 << 19;

/// The least that a page is expected to have, which limits the harm if many pages are larger than the last ones.
const PAGE_BYTES_MIN: usize = 256 << 10;

/// A shard takes this part of its spare memory in one tick, because the figure can be a tick old.
const SPARE_PART: i64 = 4;

/// What a connection waits for, and how fast its client has been with such messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// The page may well have a large message that finds no room.
    Unknown,
    Small,
    SlowSmall,
    FastLarge,
    FirstLarge,
    SlowLarge,
}

impl Lane {
    pub(super) const ALL: [Self; 6] = [
        Self::Unknown,
        Self::Small,
        Self::SlowSmall,
        Self::FastLarge,
        Self::FirstLarge,
        Self::SlowLarge,
    ];
}

pub(super) struct Budget {
    pages: Pool<TenantNumber>,
    small: Pool<TenantNumber>,
    large: Pool<TenantNumber>,
    quarter: usize,
    /// The level of large messages for slow and new clients.
    large_level: usize,
    /// Whether the node has too little spare memory for pages that are larger than expected.
    pub(super) is_tight: bool,
    /// The bytes that each tenant's next page is expected to have.
    page_bytes: HashMap<TenantNumber, usize, RandomState>,
    /// The bytes of the large messages that each tenant has read in vain since the last tick.
    wasted: HashMap<TenantNumber, usize, RandomState>,
}

impl Budget {
    pub(super) fn of(pool_bytes: usize) -> Self {
        let quarter = (pool_bytes / 4).max(1);
        Self {
            pages: Pool::of(pool_bytes / 2),
            small: Pool::of(pool_bytes),
            large: Pool::of(pool_bytes),
            quarter,
            large_level: 3 * quarter,
            is_tight: false,
            page_bytes: HashMap::default(),
            wasted: HashMap::default(),
        }
    }

    pub(super) fn used(&self) -> [usize; 3] {
        [&self.pages, &self.small, &self.large].map(Pool::used)
    }

    pub(super) fn admits_read(&self, tenant: TenantNumber, lane: Lane) -> bool {
        // A crowd of such reads would take the cores and the disk from other tenants.
        let has_wasted = || self.wasted.get(&tenant) >= Some(&self.quarter);
        self.pages.admits(&tenant, 2 * self.quarter)
            && self.admits(tenant, lane)
            && !(lane == Lane::Unknown && has_wasted())
    }

    pub(super) fn admits(&self, tenant: TenantNumber, lane: Lane) -> bool {
        let (pool, level) = match lane {
            Lane::Unknown | Lane::Small => (&self.small, 3 * self.quarter),
            Lane::SlowSmall => (&self.small, 2 * self.quarter),
            Lane::FastLarge => (&self.large, self.large_level + self.quarter),
            Lane::FirstLarge | Lane::SlowLarge => (&self.large, self.large_level),
        };
        pool.admits(&tenant, level)
    }

    pub(super) fn is_small_short(&self, tenant: TenantNumber) -> bool {
        !self.small.admits(&tenant, self.quarter)
    }

    pub(super) fn is_large_short(&self, tenant: TenantNumber) -> bool {
        !self.large.admits(&tenant, self.large_level / 2)
    }

    pub(super) fn lend_small(&mut self, tenant: TenantNumber) -> Loan {
        self.small.room(tenant).lend()
    }

    /// A message that is larger than the pool leaves the reserve of fast clients free.
    pub(super) fn reserve_large(&mut self, tenant: TenantNumber, bytes: usize) -> Loan {
        let mut loan = self.large.room(tenant).lend();
        loan.resize(bytes.min(self.large_level));
        loan
    }

    pub(super) fn reserve_page(&mut self, tenant: TenantNumber) -> Loan {
        let expected = self.page_bytes.get(&tenant).copied();
        let expected = expected.filter(|bytes| !self.is_tight || *bytes > FIRST_PAGE_BYTES);
        let mut loan = self.pages.room(tenant).lend();
        loan.resize(expected.unwrap_or(FIRST_PAGE_BYTES).min(2 * self.quarter));
        loan
    }

    /// The expected size follows a larger page at once, and smaller ones slowly.
    pub(super) fn expect_pages_like(&mut self, tenant: TenantNumber, bytes: usize) {
        let expected = self.page_bytes.entry(tenant).or_insert(FIRST_PAGE_BYTES);
        *expected = bytes.max(*expected / 16 * 15).max(PAGE_BYTES_MIN);
    }

    /// Allows the tenant few reads at once after one has failed, because the store may be overloaded.
    pub(super) fn back_off(&mut self, tenant: TenantNumber) {
        self.expect_pages_like(tenant, 2 * FIRST_PAGE_BYTES);
    }

    pub(super) fn note_wasted_page(&mut self, tenant: TenantNumber, bytes: usize) {
        *self.wasted.entry(tenant).or_default() += bytes;
    }

    pub(super) fn tick(&mut self, spare: Option<i64>) {
        // The level falls slowly, so that the reserve of fast clients stays within their reach.
        let least_step = -(self.quarter as i64 / 2);
        let step = spare.map(|bytes| (bytes / SPARE_PART).max(least_step) as isize);
        let level = step.map_or(0, |step| self.large.used().saturating_add_signed(step));
        self.large_level = level.max(3 * self.quarter);
        for pool in [&mut self.pages, &mut self.small, &mut self.large] {
            pool.tidy();
        }
        self.wasted.clear();
        self.page_bytes.retain(|tenant, _| self.pages.knows(tenant));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const CROWD: TenantNumber = TenantNumber(1);

    /// Takes messages of 1 MiB until the budget refuses one.
    fn fill(budget: &mut Budget, tenant: TenantNumber, lane: Lane) -> Vec<Loan> {
        let take = || {
            let is_admitted = budget.admits(tenant, lane);
            is_admitted.then(|| budget.reserve_large(tenant, MIB))
        };
        std::iter::from_fn(take).collect()
    }

    #[test]
    fn slow_clients_leave_room_for_fast_ones_and_for_other_tenants_up_to_a_limit() {
        let mut budget = Budget::of(16 * MIB);
        let slow = fill(&mut budget, CROWD, Lane::SlowLarge);
        assert_eq!(slow.len(), 12);
        assert_eq!(fill(&mut budget, CROWD, Lane::FastLarge).len(), 4);
        let others = (2..100).map(|it| fill(&mut budget, TenantNumber(it), Lane::FirstLarge));
        let others: Vec<_> = others.collect();
        assert_eq!(others[0].len(), 6);
        assert_eq!(budget.used(), [0, 0, 24 * MIB]);
    }

    #[test]
    fn large_messages_follow_the_spare_memory_in_both_directions() {
        let mut budget = Budget::of(16 * MIB);
        budget.tick(Some(400 << 20));
        let mut slow = fill(&mut budget, CROWD, Lane::SlowLarge);
        assert_eq!(slow.len(), 100);
        budget.tick(Some(-400 << 20));
        slow.truncate(98);
        assert!(!budget.admits(CROWD, Lane::SlowLarge));
        assert!(budget.admits(CROWD, Lane::FastLarge));
    }

    #[test]
    fn a_tenant_reads_many_small_pages_at_once_or_few_large_ones() {
        let mut budget = Budget::of(24 * MIB);
        let reads = |budget: &mut Budget| {
            let read = || {
                let is_admitted = budget.admits_read(CROWD, Lane::Small);
                is_admitted.then(|| budget.reserve_page(CROWD))
            };
            Vec::from_iter(std::iter::from_fn(read)).len()
        };
        assert_eq!(reads(&mut budget), 8);
        (0..40).for_each(|_| budget.expect_pages_like(CROWD, 100));
        assert_eq!(reads(&mut budget), 48);
        budget.back_off(CROWD);
        assert_eq!(reads(&mut budget), 4);
        budget.expect_pages_like(CROWD, 4 * MIB);
        assert_eq!(reads(&mut budget), 3);
    }

    /// The devices of a fleet can all reach a large message at the same moment.
    #[test]
    fn a_node_with_little_spare_memory_expects_a_large_message_in_each_page() {
        let mut budget = Budget::of(24 * MIB);
        budget.is_tight = true;
        (0..40).for_each(|_| budget.expect_pages_like(CROWD, 100));
        assert_eq!(budget.reserve_page(CROWD).bytes(), FIRST_PAGE_BYTES);
    }

    #[test]
    fn wasted_reads_hold_up_only_the_unknown_pages_of_their_tenant_until_the_next_tick() {
        let mut budget = Budget::of(16 * MIB);
        budget.note_wasted_page(CROWD, 4 * MIB);
        assert!(!budget.admits_read(CROWD, Lane::Unknown));
        assert!(budget.admits_read(CROWD, Lane::Small));
        assert!(budget.admits_read(TenantNumber(2), Lane::Unknown));
        budget.tick(None);
        assert!(budget.admits_read(CROWD, Lane::Unknown));
    }
}
