//! Limits the operations that run at once. The limit of connections does not: an operation goes on when its caller
//! disconnects.

use std::collections::HashMap;
use std::hash::Hash;

use axum::http::StatusCode;
use parking_lot::{Mutex, MutexGuard};

use crate::problem::Problem;

/// Maximum number of operations of one account.
const OF_ACCOUNT_MAX: usize = 64;

/// Maximum number of operations of all accounts. Half of the audit log's queue, in which each has a place.
const OF_ALL_MAX: usize = 512;

/// The number of running operations of each account that has any.
pub(super) struct UnderWay<K>(Mutex<HashMap<K, usize>>);

impl<K> Default for UnderWay<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

/// An operation that counts until this is dropped.
pub(super) struct Entered<'a, K: Hash + Eq> {
    all: &'a UnderWay<K>,
    account: K,
}

impl<K: Hash + Eq> UnderWay<K> {
    fn counts(&self) -> MutexGuard<'_, HashMap<K, usize>> {
        self.0.lock()
    }

    pub(super) fn enter(&self, account: K) -> Result<Entered<'_, K>, Problem>
    where
        K: Clone,
    {
        let mut counts = self.counts();
        let own = counts.get(&account).copied().unwrap_or_default();
        if own >= OF_ACCOUNT_MAX || counts.values().sum::<usize>() >= OF_ALL_MAX {
            let why =
                "too many operations are running; wait for their answers before you send more";
            return Err(Problem::fixed(StatusCode::TOO_MANY_REQUESTS, why));
        }
        counts.insert(account.clone(), own + 1);
        Ok(Entered { all: self, account })
    }
}

impl<K: Hash + Eq> Drop for Entered<'_, K> {
    fn drop(&mut self) {
        let mut counts = self.all.counts();
        match counts.get_mut(&self.account) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.account)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_account_cannot_take_all_places() {
        let all = UnderWay::default();
        let mut held: Vec<_> = (0..1000).map_while(|_| all.enter(0).ok()).collect();
        assert_eq!(held.len(), OF_ACCOUNT_MAX);
        held.extend((1..1000).map_while(|account| all.enter(account).ok()));
        assert_eq!(held.len(), OF_ALL_MAX);
        drop(held);
        assert!(all.counts().is_empty());
    }
}
