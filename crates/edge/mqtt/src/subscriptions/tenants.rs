//! The wildcard filters of each tenant in a shard.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use ahash::RandomState;
use bifrust_model::TenantNumber;
use hashbrown::HashMap;

use super::trie::Trie;

#[derive(Default)]
pub(super) struct Tenant {
    pub(super) trie: Trie,
    /// Counts the changes of the trie. Each match of the tenant shares it.
    pub(super) wildcards: Arc<AtomicU64>,
}

/// The tenants that have a wildcard filter or a match, and some that had one.
#[derive(Default)]
pub(super) struct Tenants(HashMap<TenantNumber, Tenant, RandomState>);

impl Tenants {
    pub(super) fn get(&mut self, tenant: TenantNumber) -> Option<&mut Tenant> {
        self.0.get_mut(&tenant)
    }

    /// Adds the tenant if necessary. Unused tenants make room before the table grows.
    #[inline]
    pub(super) fn open(&mut self, tenant: TenantNumber) -> &mut Tenant {
        if self.0.len() == self.0.capacity() {
            self.remove_unused();
        }
        self.0.entry(tenant).or_default()
    }

    #[cold]
    fn remove_unused(&mut self) {
        (self.0).retain(|_, it| !it.trie.is_empty() || Arc::strong_count(&it.wildcards) > 1);
        // So that the next search is as many additions away as it has steps.
        self.0.reserve(self.0.len() + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tenants_with_a_filter_or_a_match_stay() {
        let mut tenants = Tenants::default();
        tenants.open(TenantNumber(1)).trie.insert("#", 0);
        tenants.open(TenantNumber(2)).trie.insert("a/+", 1);
        let _of_match = tenants.open(TenantNumber(3)).wildcards.clone();
        for number in 4..1000 {
            tenants.open(TenantNumber(number));
        }
        assert!(tenants.0.len() < 30, "{} tenants", tenants.0.len());
        assert!((1..=3).all(|it| tenants.get(TenantNumber(it)).is_some()));
    }
}
