//! Collects the accounts once per round, for metering, metrics and other nodes.
//!
//! A round handles only the tenants that have connections or changes on this node.

pub(crate) mod unreported;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bifrust_model::{TenantName, TenantNumber};
use bifrust_registry::Record;
use parking_lot::{Mutex, MutexGuard};

use self::unreported::{TURN_ROWS, Unreported};
use crate::account::PAUSE_MAX;
use crate::largest::Largest;
use crate::last_hour::LastHour;
use crate::statistics::Totals;
use crate::stored_use::MeterTime;
use crate::{Account, Activity, Level, Levels, STEP, Shown, Statistics, Usage};

/// Time between two calls of [`Ledger::collect`].
pub const ROUND: Duration = Duration::from_secs(1);

/// Rounds between two searches for unused accounts.
pub(crate) const CHECK_EVERY: u64 = 60;

/// An account that follows its totals is closed after this many searches without use, so that a client that connects
/// every few minutes does not wait for the other nodes each time. Other accounts are closed after one.
pub(crate) const FOLLOWED_CHECKS: u8 = 10;

/// Other nodes can get the changes of this many rounds.
const ROUNDS_LISTED: usize = 30;

/// A tenant competes with others for this many rounds after it had traffic.
const ACTIVE_ROUNDS: u64 = 10;

/// The collected figures of all accounts. Clones share them. Shards never wait for it.
#[derive(Clone)]
pub struct Ledger(Arc<Mutex<Book>>);

pub(crate) struct Book {
    pub(crate) usage: Usage,
    /// Tells this ledger from those of other nodes and earlier runs.
    pub(crate) id: u64,
    pub(crate) round: u64,
    /// The epoch of the counted ranges in the last round.
    epoch: u64,
    time: MeterTime,
    metered_until: Option<Instant>,
    pub(crate) entries: BTreeMap<TenantNumber, Entry>,
    /// The tenants that had connections in the last round.
    connected: Vec<TenantNumber>,
    /// The sum of the levels of all entries.
    sum: Levels,
    /// The tenants whose levels have changed in each of the last rounds, from old to new.
    changed: VecDeque<Vec<TenantNumber>>,
    /// The deleted tenants that are not forgotten yet.
    deleted: BTreeSet<TenantNumber>,
    unreported: Unreported,
    largest: Largest,
    last_hour: LastHour,
    statistics: Totals,
    /// Up to two tenants that had traffic on this node in the last round. Other nodes need no more to know whether
    /// tenants compete.
    pub(crate) active: Vec<TenantNumber>,
    /// The last two tenants that had traffic on any node, each with the first round in which it no longer competes.
    competing: [(TenantNumber, u64); 2],
}

pub(crate) struct Entry {
    account: Arc<Account>,
    /// Kept, because the registry forgets the name of a deleted tenant.
    pub(crate) name: Option<TenantName>,
    /// The levels of the tenant's connections, and the last round that has collected them.
    pub(crate) own: Levels,
    collected: u64,
    /// Bytes in and out since the largest tenants were chosen.
    pub(crate) recent_bytes: u64,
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
            epoch: 0,
            time: MeterTime::default(),
            metered_until: None,
            entries: BTreeMap::new(),
            connected: Vec::new(),
            sum: Levels::default(),
            changed: VecDeque::new(),
            deleted: BTreeSet::new(),
            unreported: Unreported::default(),
            largest: Largest::default(),
            statistics: Totals::default(),
            active: Vec::new(),
            competing: [(TenantNumber(0), 0); 2],
        })))
    }

    /// Runs a round: collects the accounts, and closes those that are no longer used. It also tells the queues of the
    /// node whether tenants compete. A tenant whose clients are only connected does not count. `wall_ms` is the time
    /// since 1970, which decides the hour of metering records.
    pub fn collect(&self, now: Instant, wall_ms: u64) {
        let book = &mut *self.lock();
        book.round += 1;
        let is_new_hour = book.advance_time(now, wall_ms);
        let mut changed = book.collect_stored();
        let due = book.open_entries();
        (book.largest).choose(&book.usage, &mut book.entries, book.round);
        book.last_hour.begin_round(now);
        book.active.clear();
        for tenant in due {
            if book.collect_account(tenant, now) {
                changed.push(tenant);
            }
        }
        if book.changed.len() == ROUNDS_LISTED {
            book.changed.pop_front();
        }
        book.changed.push_back(changed);
        (book.largest).set_levels(book.usage.table(), &book.entries, book.sum);
        let is_contended = book.competing.iter().all(|(_, until)| book.round < *until);
        book.usage.set_contended(is_contended);
        if is_new_hour {
            (book.unreported).end_hour(book.time.earlier_hour, book.round);
        }
        if book.round.is_multiple_of(CHECK_EVERY) {
            book.close_unused();
        }
        book.forget_deleted();
    }

    /// Takes the use that is due for metering: all traffic, and a turn of the tenants that have only connections or
    /// much stored data. With `takes_all`, no tenant waits for its turn. Call this every [`crate::REPORT_EVERY`].
    pub fn take_due(&self, takes_all: bool) -> Vec<Record> {
        let book = &mut *self.lock();
        (book.unreported).take_due(&book.usage, (book.round, book.time.hour), takes_all)
    }

    /// Takes the stored bytes of resting tenants that are due. After each full hour, all become due within ten minutes.
    /// With `is_last`, it takes those of the present hour too, and all at once.
    pub fn take_resting(&self, is_last: bool) -> Vec<Record> {
        let book = &mut *self.lock();
        (book.unreported).take_resting(book.usage.table(), book.time.in_hour(), is_last)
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

impl Book {
    /// The tenants that have changed after this round, in the order of their numbers; `None` if it is too long ago.
    pub(crate) fn changed_since(&self, round: u64) -> Option<Vec<TenantNumber>> {
        let rounds = usize::try_from(self.round.checked_sub(round)?).ok()?;
        let lists = (self.changed).range(self.changed.len().checked_sub(rounds)?..);
        let mut tenants = Vec::from_iter(lists.flatten().copied());
        tenants.sort_unstable();
        tenants.dedup();
        Some(tenants)
    }

    /// Notes tenants that have traffic on another node. They need no account here.
    pub(crate) fn note_active_elsewhere(&mut self, tenants: &[u64]) {
        for tenant in tenants {
            self.note_competing(TenantNumber(*tenant), self.round + 1);
        }
    }

    fn note_competing(&mut self, tenant: TenantNumber, round: u64) {
        if self.competing[0].0 != tenant {
            self.competing[1] = self.competing[0];
        }
        self.competing[0] = (tenant, round + ACTIVE_ROUNDS);
    }

    /// Returns whether a new hour has begun.
    fn advance_time(&mut self, now: Instant, wall_ms: u64) -> bool {
        let until = self.metered_until.get_or_insert(now);
        let passed_ms = now.saturating_duration_since(*until).as_millis() as u64;
        // The rest of a millisecond is metered next time.
        *until += Duration::from_millis(passed_ms);
        (self.time).advance(passed_ms.min(PAUSE_MAX.as_secs() * 1000), wall_ms)
    }

    /// Returns the tenants whose stored levels have changed.
    fn collect_stored(&mut self) -> Vec<TenantNumber> {
        let (usage, mut changed) = (&self.usage, Vec::new());
        let epoch = usage.counted().epoch;
        let is_new_epoch = std::mem::replace(&mut self.epoch, epoch) != epoch;
        for mut part in usage.table().parts() {
            let note = |tenant, is_large| {
                changed.push(tenant);
                if is_large {
                    self.unreported.note_large(tenant);
                }
            };
            part.begin_round(self.time, |tenant| usage.name(tenant), note);
        }
        if is_new_epoch || !changed.is_empty() {
            self.largest.note_stored_change();
        }
        changed
    }

    /// Returns the tenants whose accounts this round collects. Each gets an entry.
    fn open_entries(&mut self) -> Vec<TenantNumber> {
        let mut due = self.usage.notices().take_due();
        for tenant in &due {
            if !self.entries.contains_key(tenant)
                && let Some(account) = self.usage.find(*tenant)
            {
                let entry = Entry {
                    account,
                    name: self.usage.name(*tenant),
                    own: Levels::default(),
                    collected: self.round,
                    recent_bytes: 0,
                };
                self.entries.insert(*tenant, entry);
            }
        }
        due.append(&mut self.connected);
        due
    }

    /// Returns whether other nodes need news of the tenant.
    fn collect_account(&mut self, tenant: TenantNumber, now: Instant) -> bool {
        let Some(entry) = self.entries.get_mut(&tenant) else {
            return false;
        };
        let (collected, round) = (entry.account.collect(now), self.round);
        let metered = &collected.metered;
        self.sum += -std::mem::replace(&mut entry.own, collected.own);
        self.sum += collected.own;
        entry.collected = round;
        if entry.name.is_none() {
            entry.name = self.usage.name(tenant);
        }
        let bytes = metered.bytes().saturating_add(metered.http_bytes());
        entry.recent_bytes = entry.recent_bytes.saturating_add(bytes);
        (self.unreported).add(tenant, entry.name.as_ref(), metered, round);
        let connections = collected.own.amount(Level::Connections);
        self.last_hour.add(tenant, connections, metered);
        self.largest.add(tenant, &collected);
        if let Some(statistics) = &collected.statistics {
            self.statistics.add(tenant, round, statistics);
        }
        if collected.is_due {
            self.connected.push(tenant);
        }
        if collected.is_active {
            self.note_competing(tenant, round);
            if self.active.len() < 2 {
                self.active.push(tenant);
            }
        }
        collected.is_changed
    }

    /// Forgets each tenant whose deletion is finished. The usual time limits would keep its figures for an hour.
    fn forget_deleted(&mut self) {
        let mut deleted = std::mem::take(&mut self.deleted);
        deleted.extend(self.usage.deleted_tenants());
        deleted.retain(|tenant| self.usage.name(*tenant).is_some() || !self.forget(*tenant));
        self.deleted = deleted;
    }

    /// Returns false, and keeps everything, if the tenant's account is still in use.
    fn forget(&mut self, tenant: TenantNumber) -> bool {
        let mut part = self.usage.table().part_of(tenant);
        if let Some(slot) = part.slot_mut(tenant) {
            if slot.account.as_ref().is_some_and(is_in_use) {
                return false;
            }
            slot.account = None;
            if slot.stored.is_some() {
                // Its last stored bytes get a turn, and need not wait for the full hour.
                self.unreported.note_large(tenant);
            }
        }
        part.remove_if_empty(tenant);
        self.entries.remove(&tenant);
        self.statistics.forget(tenant);
        self.last_hour.forget(tenant);
        true
    }

    /// Closes the accounts that are empty, and that only the table and the ledger have held for some time.
    fn close_unused(&mut self) {
        let (table, round) = (self.usage.table(), self.round);
        self.entries.retain(|tenant, entry| {
            let mut part = table.part_of(*tenant);
            let Some(slot) = part.slot_mut(*tenant) else {
                return false;
            };
            let account = &entry.account;
            if round - entry.collected < CHECK_EVERY || is_in_use(account) {
                slot.idle_checks = 0;
                return true;
            }
            slot.idle_checks += 1;
            let is_followed = account.is_followed();
            if slot.idle_checks <= if is_followed { FOLLOWED_CHECKS } else { 1 } {
                return true;
            }
            slot.account = None;
            part.remove_if_empty(*tenant);
            false
        });
        // The statistics of many resting tenants would take more memory than all else that the node has for them.
        let are_few = table.parts().map(|part| part.stored_count).sum::<usize>() <= TURN_ROWS;
        self.statistics.forget_idle(round, |tenant| {
            self.entries.contains_key(&tenant)
                || (are_few && table.part_of(tenant).slot(tenant).is_some())
        });
    }
}

/// Whether more than the table and the ledger hold the account, or closing it would lose something.
fn is_in_use(account: &Arc<Account>) -> bool {
    Arc::strong_count(account) > 2 || !account.is_empty()
}
