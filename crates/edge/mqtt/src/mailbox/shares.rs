//! A limit at which tenants wait instead of being refused. Only those with a large part of it wait.

use ahash::RandomState;
use bifrust_model::TenantNumber;
use hashbrown::HashMap;

/// What tenants hold of one limit. Above the limit, a tenant waits while it holds more than half of an equal share.
pub(crate) struct Shares {
    limit: usize,
    all: usize,
    by_tenant: HashMap<TenantNumber, Held, RandomState>,
    /// Whether a tenant that was told to wait may continue.
    has_relief: bool,
}

#[derive(Default)]
struct Held {
    amount: usize,
    is_waiting: bool,
}

impl Shares {
    pub(crate) fn of(limit: usize) -> Self {
        Self {
            limit,
            all: 0,
            by_tenant: HashMap::default(),
            has_relief: false,
        }
    }

    #[inline]
    pub(crate) fn add(&mut self, tenant: TenantNumber, amount: usize) {
        self.all += amount;
        self.by_tenant.entry(tenant).or_default().amount += amount;
    }

    #[inline]
    pub(crate) fn subtract(&mut self, tenant: TenantNumber, amount: usize) {
        self.all -= amount;
        let tenants = self.by_tenant.len();
        let Some(held) = self.by_tenant.get_mut(&tenant) else {
            return;
        };
        held.amount -= amount;
        if held.is_waiting && held.amount <= self.limit / (4 * tenants) {
            (held.is_waiting, self.has_relief) = (false, true);
        }
        if held.amount == 0 {
            self.by_tenant.remove(&tenant);
        }
    }

    /// Whether the tenant has to wait before it takes more.
    #[inline]
    pub(crate) fn must_wait(&mut self, tenant: TenantNumber) -> bool {
        self.all > self.limit && self.exceeds(tenant, self.limit)
    }

    /// Whether a tenant that waits has to go on waiting. It continues at half of the limit, so that pauses are few.
    pub(crate) fn must_stay(&mut self, tenant: TenantNumber) -> bool {
        !self.has_room() && self.exceeds(tenant, self.limit / 2)
    }

    /// Whether all tenants may continue.
    pub(crate) fn has_room(&self) -> bool {
        self.all <= self.limit / 2
    }

    /// Whether a tenant that was told to wait has got rid of its part since the last call.
    pub(crate) fn take_relief(&mut self) -> bool {
        std::mem::take(&mut self.has_relief)
    }

    fn exceeds(&mut self, tenant: TenantNumber, limit: usize) -> bool {
        let tenants = self.by_tenant.len();
        let held = self.by_tenant.get_mut(&tenant);
        let exceeding = held.filter(|held| held.amount > limit / (2 * tenants));
        exceeding.map(|held| held.is_waiting = true).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOOD: TenantNumber = TenantNumber(1);

    #[test]
    fn a_tenant_with_little_under_way_does_not_wait_for_a_flood() {
        let mut shares = Shares::of(1_000);
        shares.add(FLOOD, 1_000);
        assert!(!shares.must_wait(FLOOD));
        for quiet in [2, 65].map(TenantNumber) {
            shares.add(quiet, 100);
            assert!(shares.must_wait(FLOOD) && !shares.must_wait(quiet));
        }
        shares.subtract(FLOOD, 600);
        assert!(!shares.must_wait(FLOOD) && shares.must_stay(FLOOD));
        shares.subtract(FLOOD, 100);
        assert!(!shares.must_stay(FLOOD));
    }

    #[test]
    fn a_tenant_whose_burst_has_ended_continues_although_the_flood_goes_on() {
        let (mut shares, burst) = (Shares::of(1_000), TenantNumber(2));
        shares.add(FLOOD, 1_000);
        shares.add(burst, 300);
        assert!(shares.must_wait(burst) && !shares.take_relief());
        shares.subtract(burst, 200);
        assert!(shares.take_relief() && !shares.take_relief());
        assert!(!shares.must_stay(burst) && shares.must_stay(FLOOD));
    }
}
