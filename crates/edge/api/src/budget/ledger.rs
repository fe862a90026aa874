//! Decides which requests get memory, and which slow transfer ends to make room.
//!
//! All tenants share one pool, of which each may hold half. Each key of the operator has as much room outside the pool, so
//! tenants cannot keep the operator out.

use std::collections::HashMap;
use std::time::Duration;

use bifrust_management::access::holder::{Account, Holder};
use tokio::time::Instant;

/// A tenant gets this much memory even if the pool is full, so that its small requests never wait for other tenants.
const CERTAIN_BYTES: usize = 128 << 10;

/// The age from which a transfer may be ended for the request of a tenant that holds less.
const SLOW: Duration = Duration::from_secs(1);

struct Entry<C> {
    holder: Holder,
    bytes: usize,
    /// Since when the caller has been sending or reading, and its connection.
    transfer: Option<(Instant, C)>,
}

/// The memory of each request. `C` stands for a connection.
pub(super) struct Ledger<C> {
    pool_max: usize,
    pool_used: usize,
    entries: HashMap<u64, Entry<C>>,
    /// The sum of each holder that has any memory.
    held: HashMap<Holder, usize>,
    next_id: u64,
}

fn is_tenant(holder: &Holder) -> bool {
    matches!(holder, Holder::Account(Account::Tenant(_)))
}

impl<C> Ledger<C> {
    pub(super) fn new(pool_max: usize) -> Self {
        Self {
            pool_max,
            pool_used: 0,
            entries: HashMap::new(),
            held: HashMap::new(),
            next_id: 0,
        }
    }

    pub(super) fn open(&mut self, holder: Holder) -> u64 {
        self.next_id += 1;
        let entry = Entry {
            holder,
            bytes: 0,
            transfer: None,
        };
        self.entries.insert(self.next_id, entry);
        self.next_id
    }

    pub(super) fn close(&mut self, id: u64) {
        self.set(id, 0);
        self.entries.remove(&id);
    }

    fn holder_max(&self) -> usize {
        self.pool_max / 2
    }

    /// One request counts as at most three quarters of its holder's room. So none is too large to be served alone, and
    /// small ones pass beside it.
    fn counted(&self, bytes: usize) -> usize {
        bytes.min(self.holder_max() / 4 * 3)
    }

    fn held_by(&self, holder: &Holder) -> usize {
        self.held.get(holder).copied().unwrap_or_default()
    }

    /// Sets the memory of a request, whether or not there is room.
    pub(super) fn set(&mut self, id: u64, bytes: usize) {
        let bytes = self.counted(bytes);
        let Some(entry) = self.entries.get_mut(&id) else {
            return;
        };
        let before = std::mem::replace(&mut entry.bytes, bytes);
        if is_tenant(&entry.holder) {
            self.pool_used = self.pool_used - before + bytes;
        }
        let held = self.held.remove(&entry.holder).unwrap_or_default() - before + bytes;
        if held > 0 {
            self.held.insert(entry.holder.clone(), held);
        }
    }

    /// The request, and by how much it would grow. `None` if its holder would have too much.
    fn growth(&self, id: u64, bytes: usize) -> Option<(&Entry<C>, usize)> {
        let entry = self.entries.get(&id)?;
        let more = self.counted(entry.bytes.saturating_add(bytes)) - entry.bytes;
        (self.held_by(&entry.holder) + more <= self.holder_max()).then_some((entry, more))
    }

    /// Adds to the memory of a request if there is room. Returns whether there was.
    pub(super) fn grow(&mut self, id: u64, bytes: usize) -> bool {
        let Some((entry, more)) = self.growth(id, bytes) else {
            return false;
        };
        let has_room = !is_tenant(&entry.holder)
            || self.pool_used + more <= self.pool_max
            || self.held_by(&entry.holder) + more <= CERTAIN_BYTES;
        if has_room {
            self.set(id, entry.bytes + more);
        }
        has_room
    }

    pub(super) fn set_transfer(&mut self, id: u64, transfer: Option<(Instant, C)>) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.transfer = transfer;
        }
    }

    /// The connection to close for a request that waits for the pool: the largest slow transfer of the tenant that holds
    /// the most, if that is more than the request's tenant would hold.
    pub(super) fn take_slow_transfer(&mut self, id: u64, bytes: usize, now: Instant) -> Option<C> {
        let (waiting, more) = self.growth(id, bytes)?;
        let wanted = self.held_by(&waiting.holder) + more;
        let slow = self.entries.iter().filter(|(_, entry)| {
            is_tenant(&entry.holder)
                && self.held_by(&entry.holder) > wanted
                && (entry.transfer.as_ref()).is_some_and(|(since, _)| now >= *since + SLOW)
        });
        let (&loser, _) = slow.max_by_key(|(_, it)| (self.held_by(&it.holder), it.bytes))?;
        Some(self.entries.get_mut(&loser)?.transfer.take()?.1)
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantName;

    use super::*;

    const MIB: usize = 1 << 20;

    fn tenant(name: &str) -> Holder {
        Holder::Account(Account::Tenant(TenantName::new(name).unwrap()))
    }

    /// Adds requests of 4 MiB until one has no room.
    fn fill(ledger: &mut Ledger<u64>, holder: &Holder) -> Vec<u64> {
        let add = || Some(ledger.open(holder.clone())).filter(|id| ledger.grow(*id, 4 * MIB));
        std::iter::from_fn(add).take(100).collect()
    }

    #[test]
    fn a_full_pool_keeps_out_neither_small_requests_nor_the_operator() {
        let mut ledger = Ledger::new(32 * MIB);
        let holders = [
            tenant("a"),
            tenant("b"),
            tenant("c"),
            Holder::Administrators,
        ];
        let held = holders.each_ref().map(|it| fill(&mut ledger, it));
        assert_eq!(held.each_ref().map(Vec::len), [4, 4, 0, 4]);
        let small = ledger.open(tenant("c"));
        assert!(ledger.grow(small, CERTAIN_BYTES) && !ledger.grow(small, 1));
        (held.into_iter().flatten().chain([small])).for_each(|id| ledger.close(id));
        assert!(ledger.held.is_empty() && ledger.pool_used == 0);
        let [huge, small] = [(); 2].map(|()| ledger.open(tenant("a")));
        assert!(ledger.grow(huge, usize::MAX) && ledger.grow(small, MIB));
    }

    #[test]
    fn a_slow_transfer_ends_only_for_a_tenant_that_would_hold_less() {
        let (mut ledger, start) = (Ledger::new(32 * MIB), Instant::now());
        let [first, _] = ["a", "b"].map(|it| fill(&mut ledger, &tenant(it))[0]);
        ledger.set_transfer(first, Some((start, first)));
        let [of_equal, of_small] = ["b", "c"].map(|it| ledger.open(tenant(it)));
        assert_eq!(ledger.take_slow_transfer(of_small, MIB, start), None);
        assert_eq!(ledger.take_slow_transfer(of_equal, 0, start + SLOW), None);
        assert_eq!(
            ledger.take_slow_transfer(of_small, MIB, start + SLOW),
            Some(first)
        );
    }
}
