//! The accounts of a node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use ahash::RandomState;
use bifrust_model::{TenantName, TenantNumber};
use bifrust_plugin_api::{Counter, Meter, Meters};
use bifrust_registry::{Limits, Quota, Registry};
use parking_lot::{Mutex, MutexGuard};

use crate::rate::Time;
use crate::{Account, Level, Levels};

/// The accounts of all active tenants. Clones share them.
#[derive(Clone)]
pub struct Usage(Arc<Inner>);

struct Inner {
    registry: Registry,
    time: Time,
    accounts: Mutex<Accounts>,
    /// By quota.
    exceeded: Vec<Counter>,
}

#[derive(Default)]
struct Accounts {
    all: HashMap<TenantNumber, Arc<Account>, RandomState>,
    /// Accounts that the ledger does not have yet.
    new: Vec<(TenantNumber, Arc<Account>)>,
}

/// A quota refused or delayed something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the tenant has reached its quota {0}")]
pub struct Exceeded(Quota);

impl Usage {
    /// No accounts yet. The registry has the limits.
    pub fn new(registry: Registry, meters: &dyn Meters) -> Self {
        Self::with_time(registry, meters, Time::default())
    }

    /// Like [`Self::new`], but rates are measured by the time that `now` returns.
    pub fn over(
        registry: Registry,
        meters: &dyn Meters,
        now: impl Fn() -> Instant + Send + Sync + 'static,
    ) -> Self {
        Self::with_time(registry, meters, Time(Some(Arc::new(now))))
    }

    fn with_time(registry: Registry, meters: &dyn Meters, time: Time) -> Self {
        let counter = |quota: &Quota| {
            let help = "Requests that a quota refused, and pauses that it caused.";
            meters.counter(Meter::new("bifrust_quota_exceeded", help).label("quota", quota.name()))
        };
        Self(Arc::new(Inner {
            registry,
            time,
            accounts: Mutex::default(),
            exceeded: Quota::ALL.iter().map(counter).collect(),
        }))
    }

    /// The tenant's account. It is opened if necessary, and stays while the caller holds it.
    pub fn account(&self, tenant: TenantNumber) -> Arc<Account> {
        let Accounts { all, new } = &mut *self.lock();
        let account = all.entry(tenant).or_insert_with(|| {
            let account = Arc::new(Account::new(self.0.time.clone()));
            new.push((tenant, account.clone()));
            account
        });
        account.clone()
    }

    /// What the tenant uses in the whole cluster. Opens no account.
    pub fn total(&self, tenant: TenantNumber) -> Levels {
        let account = self.lock().all.get(&tenant).cloned();
        account.map(|account| account.total()).unwrap_or_default()
    }

    /// The tenant's limits; `None` if it has none. Takes no lock.
    pub fn limits(&self, tenant: TenantNumber) -> Option<Arc<Limits>> {
        let limits = self.0.registry.limits(tenant);
        (!limits.is_empty()).then(|| Arc::new(limits))
    }

    /// Whether the queues of the tenant's persistent sessions are below their quota.
    pub fn has_queue_space(&self, tenant: TenantNumber) -> bool {
        let limit = (self.0.registry.limits(tenant)).get(Quota::TotalPersistentSessionSpaceBytes);
        limit.is_none_or(|limit| self.account(tenant).has_room(Level::QueuedBytes, 1, limit))
    }

    /// Increases when the limits of any tenant change.
    pub fn limits_version(&self) -> u64 {
        self.0.registry.limits_version()
    }

    /// Counts that a quota refused or delayed something. The caller reports the result as an event.
    pub fn exceeded(&self, quota: Quota) -> Exceeded {
        self.0.exceeded[quota as usize].add(1);
        Exceeded(quota)
    }

    pub(crate) fn name(&self, tenant: TenantNumber) -> Option<TenantName> {
        (self.0.registry.by_number(tenant)).map(|tenant| tenant.name.clone())
    }

    pub(crate) fn set_contended(&self, is_contended: bool) {
        self.0.registry.weights().set_contended(is_contended);
    }

    pub(crate) fn take_new(&self) -> Vec<(TenantNumber, Arc<Account>)> {
        std::mem::take(&mut self.lock().new)
    }

    /// Closes an account if it is empty and only the ledger holds it.
    pub(crate) fn close(&self, tenant: TenantNumber, account: &Arc<Account>) -> bool {
        let all = &mut self.lock().all;
        let is_unused = Arc::strong_count(account) == 2 && account.is_empty();
        if is_unused {
            all.remove(&tenant);
            if all.len() < all.capacity() / 8 {
                all.shrink_to_fit();
            }
        }
        is_unused
    }

    fn lock(&self) -> MutexGuard<'_, Accounts> {
        self.0.accounts.lock()
    }
}
