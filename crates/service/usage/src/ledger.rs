//! Collects the accounts once per round, for metering, metrics and other nodes.

pub(crate) mod exchange;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bifrust_model::{TenantName, TenantNumber};
use bifrust_registry::{Metered, TenantUse};
use parking_lot::{Mutex, MutexGuard};

use crate::largest::Largest;
use crate::last_hour::LastHour;
use crate::statistics::Totals;
use crate::{Account, Activity, Level, STEP, Shown, Statistics, Usage};

/// Time between two calls of [`Ledger::collect`].
pub const ROUND: Duration = Duration::from_secs(1);

/// An empty account is closed after this many rounds without a change. Until then, other nodes learn that it is empty.
pub(crate) const ROUNDS_KEPT: u64 = 60;

/// A tenant competes with others for this many rounds after it had traffic.
const ACTIVE_ROUNDS: u64 = 10;

/// Maximum number of tenants without traffic in one result of [`Ledger::take_unreported`].
const QUIET_MAX: usize = 5_000;

/// The collected figures of all accounts. Clones share them. Shards and ranges never wait for it.
#[derive(Clone)]
pub struct Ledger(Arc<Mutex<Book>>);

pub(crate) struct Book {
    usage: Usage,
    /// Tells this ledger from those of other nodes and earlier runs.
    pub(crate) id: u64,
    pub(crate) round: u64,
    pub(crate) entries: BTreeMap<TenantNumber, Entry>,
    largest: Largest,
    last_hour: LastHour,
    statistics: Totals,
    /// The last tenant without traffic whose use was reported.
    quiet_after: TenantNumber,
    /// Up to two tenants that had traffic on this node in the last round. Other nodes need no more to know whether
    /// tenants compete.
    pub(crate) active: Vec<TenantNumber>,
}

pub(crate) struct Entry {
    pub(crate) account: Arc<Account>,
    /// Kept, because the registry forgets the name of a deleted tenant.
    pub(crate) name: Option<TenantName>,
    /// The last round in which the account's own levels changed.
    pub(crate) changed: u64,
    /// Bytes in and out since the largest tenants were chosen.
    pub(crate) recent_bytes: u64,
    /// The use that metrics have shown under the tenant's name.
    pub(crate) shown: Option<Box<Shown>>,
    unreported: Metered,
    /// The first round in which the tenant no longer competes with others.
    active_until: u64,
}

impl Ledger {
    /// An empty ledger. A [`Usage`] can have only one.
    pub fn new(usage: Usage) -> Self {
        // Steps begin at the same time on all nodes, so that their figures can be added up.
        let (now, wall) = (Instant::now(), UNIX_EPOCH.elapsed().unwrap_or_default());
        let in_step = Duration::new(wall.as_secs() % STEP.as_secs(), wall.subsec_nanos());
        Self(Arc::new(Mutex::new(Book {
            last_hour: LastHour::new(now.checked_sub(in_step).unwrap_or(now)),
            usage,
            id: fastrand::u64(..),
            round: 0,
            entries: BTreeMap::new(),
            largest: Largest::default(),
            statistics: Totals::default(),
            quiet_after: TenantNumber(0),
            active: Vec::new(),
        })))
    }

    /// Runs a round: collects all accounts, and closes those that are no longer used. It also tells the queues of the
    /// node whether tenants compete. A tenant whose clients are only connected does not count.
    pub fn collect(&self, now: Instant) {
        let book = &mut *self.lock();
        book.round += 1;
        let (usage, round, largest) = (&book.usage, book.round, &mut book.largest);
        for (tenant, account) in usage.take_new() {
            let entry = Entry {
                account,
                name: usage.name(tenant),
                changed: round,
                recent_bytes: 0,
                shown: None,
                unreported: Metered::default(),
                active_until: 0,
            };
            book.entries.insert(tenant, entry);
        }
        largest.choose(&mut book.entries, round, now);
        book.last_hour.begin_round(now);
        book.active.clear();
        let mut competing = 0;
        book.entries.retain(|tenant, entry| {
            let collected = entry.account.collect(now);
            if collected.is_active || collected.is_active_elsewhere {
                entry.active_until = round + ACTIVE_ROUNDS;
            }
            if collected.is_active && book.active.len() < 2 {
                book.active.push(*tenant);
            }
            competing += usize::from(round < entry.active_until);
            if collected.is_changed {
                entry.changed = round;
            }
            if entry.name.is_none() {
                entry.name = usage.name(*tenant);
            }
            entry.unreported.add(&collected.metered);
            let connections = collected.own.amount(Level::Connections);
            book.last_hour.add(*tenant, connections, &collected.metered);
            largest.add(*tenant, entry, &collected);
            if let Some(statistics) = &collected.statistics {
                book.statistics.add(*tenant, round, statistics);
            }
            let is_old = |changed: u64| round - changed > ROUNDS_KEPT;
            let is_idle = is_old(entry.changed)
                && round >= entry.active_until
                && collected.own.is_zero()
                && !collected.is_used_elsewhere
                && (entry.unreported.is_zero() || entry.name.is_none())
                && book.statistics.changed(*tenant).is_none_or(is_old);
            !(is_idle && usage.close(*tenant, &entry.account))
        });
        usage.set_contended(competing > 1);
        if round.is_multiple_of(ROUNDS_KEPT) {
            (book.statistics).forget_idle(round, |tenant| book.entries.contains_key(&tenant));
        }
    }

    /// Takes the use that metering has not got yet. Tenants with traffic are always included. The others take turns if
    /// they are many, unless `is_last`: their records only grow by the time that has passed.
    pub fn take_unreported(&self, is_last: bool) -> Vec<TenantUse> {
        let book = &mut *self.lock();
        let mut taken = Vec::new();
        let mut quiet_left = if is_last { usize::MAX } else { QUIET_MAX };
        let after = book.quiet_after;
        let later = (Bound::Excluded(after), Bound::Unbounded);
        for part in [later, (Bound::Unbounded, Bound::Included(after))] {
            for (tenant, entry) in book.entries.range_mut(part) {
                let Some(name) = entry.name.as_ref().filter(|_| !entry.unreported.is_zero()) else {
                    continue;
                };
                if entry.unreported.bytes() == 0 && entry.unreported.http_bytes() == 0 {
                    if quiet_left == 0 {
                        continue;
                    }
                    quiet_left -= 1;
                    book.quiet_after = *tenant;
                }
                taken.push(TenantUse {
                    number: *tenant,
                    name: name.clone(),
                    metered: std::mem::take(&mut entry.unreported),
                });
            }
        }
        taken
    }

    /// This node's figures of the largest tenants, and last those of all others together.
    pub fn shown(&self) -> Vec<Shown> {
        self.lock().largest.shown()
    }

    /// What a tenant did on this node in each of the last [`crate::STEPS`] steps, from old to new.
    pub fn last_hour(&self, tenant: TenantNumber) -> Vec<Activity> {
        self.lock().last_hour.of(tenant)
    }

    /// A tenant's statistics on this node. They begin at 0 again after an hour in which the tenant has used nothing.
    pub fn statistics(&self, tenant: TenantNumber) -> Statistics {
        self.lock().statistics.of(tenant)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Book> {
        self.0.lock()
    }
}
