//! The hashes with which the passwords of unknown users are checked.

use std::sync::Arc;

use ahash::RandomState;
use bifrust_model::TenantName;
use hashbrown::HashMap;

use super::hash::{Cost, Hash};
use super::table::Account;

/// For each tenant with passwords, a hash of the cost that is usual among its users.
#[derive(Debug, Default)]
pub(super) struct Decoys(HashMap<TenantName, Costs, RandomState>);

#[derive(Debug)]
struct Costs {
    /// Changes when another cost overtakes it, and when its last user goes.
    usual: Cost,
    all: HashMap<Cost, Decoy, RandomState>,
}

#[derive(Clone, Debug)]
pub(super) struct Decoy {
    /// Number of users whose hash has the same cost.
    pub(super) users: usize,
    pub(super) hash: Arc<Hash>,
}

impl Decoys {
    pub(super) fn get(&self, tenant: &TenantName) -> Option<Decoy> {
        let costs = self.0.get(tenant)?;
        costs.all.get(&costs.usual).cloned()
    }

    pub(super) fn add(&mut self, account: &Account) {
        let Some(hash) = &account.hash else {
            return;
        };
        let cost = hash.cost();
        let costs = (self.0.entry(account.tenant.clone())).or_insert_with(|| Costs {
            usual: cost,
            all: HashMap::default(),
        });
        let usual = costs.all.get(&costs.usual).map_or(0, |it| it.users);
        let decoy = costs.all.entry(cost).or_insert_with(|| Decoy {
            users: 0,
            hash: Arc::new(hash.clone()),
        });
        decoy.users += 1;
        if decoy.users > usual {
            costs.usual = cost;
        }
    }

    pub(super) fn remove(&mut self, account: &Account) {
        let cost = account.hash.as_ref().map(Hash::cost);
        let (Some(cost), Some(costs)) = (cost, self.0.get_mut(&account.tenant)) else {
            return;
        };
        if let Some(decoy) = costs.all.get_mut(&cost).filter(|decoy| decoy.users > 1) {
            decoy.users -= 1;
            return;
        }
        costs.all.remove(&cost);
        if cost == costs.usual {
            match costs.all.iter().max_by_key(|(_, decoy)| decoy.users) {
                Some((cost, _)) => costs.usual = *cost,
                None => drop(self.0.remove(&account.tenant)),
            }
        }
    }
}
