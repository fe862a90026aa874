//! Counts the bytes that are on their way from a shard to durable stores, in total and by tenant.

use bifrust_model::TenantNumber;

/// Bytes that a command counts in addition to its message. The stores also limit the number of commands, and refuse
/// further ones.
const OVERHEAD: usize = 4 << 10;

/// Number of counters; tenants share them by their numbers.
const COUNTERS: usize = 64;

/// The bytes of one command. The default counts nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ticket {
    bytes: u32,
    counter: u8,
}

pub(crate) struct StoreLoad {
    limit: usize,
    all: usize,
    by_tenant: [usize; COUNTERS],
}

impl StoreLoad {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            limit,
            all: 0,
            by_tenant: [0; COUNTERS],
        }
    }

    pub(crate) fn begin(&mut self, tenant: TenantNumber, bytes: usize) -> Ticket {
        let ticket = Ticket {
            bytes: u32::try_from(bytes + OVERHEAD).unwrap_or(u32::MAX),
            counter: counter(tenant),
        };
        self.all += ticket.bytes as usize;
        self.by_tenant[usize::from(ticket.counter)] += ticket.bytes as usize;
        ticket
    }

    pub(crate) fn end(&mut self, ticket: Ticket) {
        self.all -= ticket.bytes as usize;
        self.by_tenant[usize::from(ticket.counter) % COUNTERS] -= ticket.bytes as usize;
    }

    pub(crate) fn is_full(&self) -> bool {
        self.all > self.limit
    }

    /// Whether waiting publishers may continue.
    pub(crate) fn has_room(&self) -> bool {
        self.all <= self.limit / 2
    }

    /// Whether the tenant has so little under way that it need not wait for the backlog of others. All such tenants
    /// together add at most a quarter of the limit.
    pub(crate) fn is_light(&self, tenant: TenantNumber) -> bool {
        self.by_tenant[usize::from(counter(tenant))] <= self.limit / (4 * COUNTERS)
    }
}

fn counter(tenant: TenantNumber) -> u8 {
    (tenant.0 % COUNTERS as u64) as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_with_little_under_way_does_not_wait_for_a_flood() {
        let (flood, quiet) = (TenantNumber(1), TenantNumber(2));
        let mut load = StoreLoad::new(8 << 20);
        let large = load.begin(flood, 8 << 20);
        load.begin(quiet, 100);
        assert!(load.is_full() && !load.has_room());
        assert!(load.is_light(quiet) && !load.is_light(flood));
        load.end(large);
        assert!(load.has_room() && load.is_light(flood));
    }
}
