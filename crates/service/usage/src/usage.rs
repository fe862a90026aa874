//! The accounts of a node.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_model::{TenantName, TenantNumber};
use bifrust_plugin_api::{Counter, Meter, Meters};
use bifrust_registry::{Limits, Quota, Registry};
use parking_lot::{Mutex, MutexGuard};

use crate::rate::Time;
use crate::spans::CountedRanges;
use crate::table::Table;
use crate::{Account, Level, Levels};

/// The accounts of all active tenants, and the stored levels of all tenants. Clones share them.
#[derive(Clone)]
pub struct Usage(Arc<Inner>);

struct Inner {
    registry: Registry,
    time: Time,
    table: Table,
    counted: Mutex<CountedRanges>,
    notices: Arc<Notices>,
    /// By quota.
    exceeded: Vec<Counter>,
}

/// The accounts that need the ledger or the exchange, so that neither has to search for them.
#[derive(Default)]
pub(crate) struct Notices {
    due: Mutex<Vec<TenantNumber>>,
    /// `None` while no exchange runs.
    pub(crate) questions: Mutex<Option<Questions>>,
}

/// The tenants whose accounts have begun to follow their totals.
pub(crate) struct Questions {
    pub(crate) tenants: Vec<TenantNumber>,
    /// Makes the exchange take its next step.
    pub(crate) wake: Box<dyn Fn() + Send>,
}

impl Notices {
    #[cold]
    pub(crate) fn note_due(&self, tenant: TenantNumber) {
        self.due.lock().push(tenant);
    }

    pub(crate) fn take_due(&self) -> Vec<TenantNumber> {
        std::mem::take(&mut *self.due.lock())
    }

    /// Returns false if no exchange runs.
    pub(crate) fn ask(&self, tenant: TenantNumber) -> bool {
        let mut questions = self.questions.lock();
        if let Some(questions) = &mut *questions {
            questions.tenants.push(tenant);
            (questions.wake)();
        }
        questions.is_some()
    }

    pub(crate) fn wake_exchange(&self) {
        self.questions.lock().iter().for_each(|it| (it.wake)());
    }
}

impl fmt::Debug for Notices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Notices")
    }
}

/// A limit on what a tenant uses refused or delayed something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Exceeded {
    /// One of its quotas. [`Usage::exceeded`] counts this.
    #[error("the tenant has reached its quota {0}")]
    Quota(Quota),
    /// The free space of the disk.
    #[error(
        "the tenant stores more than the disk has free; empty its queues, delete retained messages, or enlarge the disk"
    )]
    Disk,
}

impl Usage {
    /// No accounts yet. The registry has the limits.
    pub fn new(registry: Registry, meters: &dyn Meters) -> Self {
        Self::with_time(registry, meters, Time::default())
    }

    /// Like [`Self::new`], for a simulation, which has to repeat itself: rates are measured by the time that `now` returns,
    /// and a new leader counts its rows at once instead of on a thread.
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
            table: Table::new(),
            counted: Mutex::default(),
            notices: Arc::default(),
            exceeded: Quota::ALL.iter().map(counter).collect(),
        }))
    }

    /// The tenant's account. It is opened if necessary, and stays while the caller holds it.
    pub fn account(&self, tenant: TenantNumber) -> Arc<Account> {
        let mut part = self.0.table.part_of(tenant);
        if let Some(slot) = part.slot_mut(tenant)
            && let Some(account) = &slot.account
        {
            slot.idle_checks = 0;
            return account.clone();
        }
        let slot = part.open_slot(tenant);
        let (notices, time) = (self.0.notices.clone(), self.0.time.clone());
        let account = Account::new(tenant, slot.stored_levels(), notices, time);
        slot.idle_checks = 0;
        slot.account.insert(Arc::new(account)).clone()
    }

    /// What the tenant uses on this node: its connections, and its rows in the ranges that the node leads.
    pub fn on_this_node(&self, tenant: TenantNumber) -> Levels {
        self.own(tenant, self.0.time.now()).0
    }

    /// The tenants that have a part of this level on this node, with their parts.
    pub fn amounts_on_this_node(&self, level: Level) -> Vec<(u64, TenantNumber)> {
        let mut amounts = Vec::new();
        self.each_own(self.0.time.now(), |tenant, levels, _| {
            amounts.extend(Some((levels.amount(level), tenant)).filter(|it| it.0 > 0));
        });
        amounts
    }

    /// The tenant's limits; `None` if it has none. Takes no lock.
    pub fn limits(&self, tenant: TenantNumber) -> Option<Arc<Limits>> {
        let limits = self.0.registry.limits(tenant);
        (!limits.is_empty()).then(|| Arc::new(limits))
    }

    /// The tenant's quota for the bytes of its queues.
    pub fn queue_quota(&self, tenant: TenantNumber) -> Option<u64> {
        (self.0.registry).limit(tenant, Quota::TotalPersistentSessionSpaceBytes)
    }

    /// The bytes of the tenant's queues and of its retained messages in the whole cluster, as far as this node knows.
    pub fn stored_bytes(&self, tenant: TenantNumber) -> (u64, u64) {
        let account = self.account(tenant);
        account.follow_totals();
        let total = account.total();
        (
            total.amount(Level::QueuedBytes),
            total.amount(Level::RetainedBytes),
        )
    }

    /// Whether the queues of the tenant's persistent sessions are below their quota.
    pub fn has_queue_space(&self, tenant: TenantNumber) -> bool {
        let limit = self.queue_quota(tenant);
        limit.is_none_or(|limit| self.account(tenant).has_room(Level::QueuedBytes, 1, limit))
    }

    /// By how many bytes the tenant's queues exceed this percentage of their quota; 0 without a quota.
    pub fn queued_bytes_above(&self, tenant: TenantNumber, percent: u64) -> u64 {
        self.queue_quota(tenant).map_or(0, |limit| {
            let (used, _) = self.stored_bytes(tenant);
            used.saturating_sub(limit.saturating_mul(percent) / 100)
        })
    }

    /// Increases when the limits of any tenant change.
    pub fn limits_version(&self) -> u64 {
        self.0.registry.limits_version()
    }

    /// Counts that a quota refused or delayed something. The caller reports the result as an event.
    pub fn exceeded(&self, quota: Quota) -> Exceeded {
        self.0.exceeded[quota as usize].add(1);
        Exceeded::Quota(quota)
    }

    pub(crate) fn is_simulated(&self) -> bool {
        self.0.time.0.is_some()
    }

    pub(crate) fn name(&self, tenant: TenantNumber) -> Option<TenantName> {
        (self.0.registry.by_number(tenant)).map(|tenant| tenant.name.clone())
    }

    /// The deleted tenants whose data may still exist.
    pub(crate) fn deleted_tenants(&self) -> Vec<TenantNumber> {
        let deleted = self.0.registry.unfinished_deletions();
        Vec::from_iter(deleted.iter().map(|tenant| tenant.number))
    }

    pub(crate) fn set_contended(&self, is_contended: bool) {
        self.0.registry.weights().set_contended(is_contended);
    }

    /// The tenant's account, if it is open.
    pub(crate) fn find(&self, tenant: TenantNumber) -> Option<Arc<Account>> {
        let part = self.0.table.part_of(tenant);
        part.slot(tenant)?.account.clone()
    }

    /// All open accounts.
    pub(crate) fn accounts(&self) -> Vec<Arc<Account>> {
        let mut accounts = Vec::new();
        for part in self.0.table.parts() {
            accounts.extend(part.walk().filter_map(|(_, slot)| slot.account.clone()));
        }
        accounts
    }

    /// What other nodes need to know about a tenant: its levels on this node, and its wait for the rate of copies.
    pub(crate) fn own(&self, tenant: TenantNumber, now: Instant) -> (Levels, Duration) {
        let part = self.0.table.part_of(tenant);
        (part.slot(tenant).map(|slot| slot.own(now))).unwrap_or_default()
    }

    /// Calls `visit` with [`Self::own`] of each tenant.
    pub(crate) fn each_own(
        &self,
        now: Instant,
        mut visit: impl FnMut(TenantNumber, Levels, Duration),
    ) {
        for part in self.0.table.parts() {
            for (tenant, slot) in part.walk() {
                let (levels, wait) = slot.own(now);
                visit(*tenant, levels, wait);
            }
        }
    }

    #[inline]
    pub(crate) fn table(&self) -> &Table {
        &self.0.table
    }

    pub(crate) fn notices(&self) -> &Notices {
        &self.0.notices
    }

    /// Hold this lock while the rows of a range are added or subtracted, or read together with the spans. Take it before
    /// the locks of ranges, of the table and of accounts.
    pub(crate) fn counted(&self) -> MutexGuard<'_, CountedRanges> {
        self.0.counted.lock()
    }
}
