//! What all queues of a node know: the weights of tenants, and whether they compete.

use std::fmt;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bifrust_model::{TenantName, TenantNumber};
use hashbrown::HashMap;
use parking_lot::RwLock;

/// The length of a tenant's turn, relative to the turns of other tenants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weight(u8);

/// Why a number is not a valid weight.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is not a weight: use a whole number from 1 to {max}", max = Weight::MAX)]
pub struct WeightError(u64);

impl Weight {
    /// The highest weight. It bounds how long other tenants wait for one turn to end.
    pub const MAX: u8 = 100;

    /// Checks that the number is from 1 to [`Self::MAX`].
    pub fn new(number: u64) -> Result<Self, WeightError> {
        match u8::try_from(number) {
            Ok(weight @ 1..=Self::MAX) => Ok(Self(weight)),
            _ => Err(WeightError(number)),
        }
    }

    /// The weight as a number.
    pub fn get(self) -> u8 {
        self.0
    }
}

impl Default for Weight {
    fn default() -> Self {
        Self(1)
    }
}

/// A sync counts as at most this much longer than the typical one, or as twice as long. One stall does not make a disk slow.
const SYNC_EXCESS_US: u64 = 2_000;

/// The weights of all tenants. Clones share them. Tenants with the default weight take no memory.
#[derive(Clone, Default)]
pub struct Weights(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// Whether the table has an entry. If not, readers take no lock.
    is_used: AtomicBool,
    table: RwLock<Table>,
    is_contended: AtomicBool,
    sync_time_us: AtomicU64,
}

#[derive(Default)]
struct Table {
    by_number: HashMap<TenantNumber, Weight>,
    numbers: HashMap<TenantName, TenantNumber>,
}

impl Weights {
    /// Sets the weight of a tenant. It applies from the tenant's next turn in each queue.
    pub fn set(&self, number: TenantNumber, name: &TenantName, weight: Weight) {
        let mut table = self.0.table.write();
        if weight == Weight::default() {
            table.by_number.remove(&number);
            // The name may already belong to a newer tenant.
            if table.numbers.get(name) == Some(&number) {
                table.numbers.remove(name);
            }
        } else {
            table.by_number.insert(number, weight);
            table.numbers.insert(name.clone(), number);
        }
        (self.0.is_used).store(!table.by_number.is_empty(), Ordering::Relaxed);
    }

    /// Sets whether several tenants have traffic in the cluster. Stages then [admit](crate::Admission) less at a time.
    pub fn set_contended(&self, is_contended: bool) {
        self.0.is_contended.store(is_contended, Ordering::Relaxed);
    }

    /// Whether several tenants have traffic in the cluster.
    #[inline]
    pub fn is_contended(&self) -> bool {
        self.0.is_contended.load(Ordering::Relaxed)
    }

    /// Notes how long a sync of the disk has taken. Only one thread may call it.
    pub fn note_sync(&self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let known_us = self.sync_time_us();
        // Windows grow with this time, and large windows make syncs longer. So short syncs count more than long ones.
        let next_us = match us.checked_sub(known_us) {
            Some(more_us) => known_us + more_us.min(known_us.max(SYNC_EXCESS_US)) / 32,
            None => known_us - (known_us - us) / 4,
        };
        self.0.sync_time_us.store(next_us, Ordering::Relaxed);
    }

    /// The typical duration of the shorter recent syncs, in microseconds.
    pub fn sync_time_us(&self) -> u64 {
        self.0.sync_time_us.load(Ordering::Relaxed)
    }

    fn find(&self, find: impl FnOnce(&Table) -> Option<&Weight>) -> Weight {
        if !self.0.is_used.load(Ordering::Relaxed) {
            return Weight::default();
        }
        let table = self.0.table.read();
        find(&table).copied().unwrap_or_default()
    }
}

impl fmt::Debug for Weights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Weights").finish_non_exhaustive()
    }
}

/// Identifies the tenant that owns an item.
pub trait Key: Clone + Eq + Hash {
    /// The current weight of the tenant.
    fn weight(&self, weights: &Weights) -> Weight;
}

impl Key for TenantNumber {
    fn weight(&self, weights: &Weights) -> Weight {
        weights.find(|table| table.by_number.get(self))
    }
}

impl Key for TenantName {
    fn weight(&self, weights: &Weights) -> Weight {
        weights.find(|table| table.by_number.get(table.numbers.get(self)?))
    }
}

/// All work whose tenant is not known yet shares the key `None`, which has the default weight.
impl<K: Key> Key for Option<K> {
    fn weight(&self, weights: &Weights) -> Weight {
        (self.as_ref()).map_or_else(Weight::default, |key| key.weight(weights))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_are_from_1_to_100() {
        for good in [1, 100] {
            assert_eq!(u64::from(Weight::new(good).unwrap().get()), good);
        }
        for bad in [0, 101, 257, u64::MAX] {
            assert_eq!(Weight::new(bad), Err(WeightError(bad)));
        }
    }

    #[test]
    fn a_deleted_tenant_does_not_reset_the_weight_of_a_new_one_with_its_name() {
        let (weights, name) = (Weights::default(), TenantName::new("acme").unwrap());
        let (old, new) = (TenantNumber(1), TenantNumber(2));
        weights.set(old, &name, Weight(3));
        weights.set(new, &name, Weight(5));
        weights.set(old, &name, Weight::default());
        assert_eq!(old.weight(&weights), Weight(1));
        assert_eq!(new.weight(&weights), Weight(5));
        assert_eq!(name.weight(&weights), Weight(5));

        weights.set(new, &name, Weight::default());
        let table = weights.0.table.read();
        assert!(table.by_number.is_empty() && table.numbers.is_empty());
    }
}
