//! What one tenant uses, as this node knows it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_registry::{Metered, Quota};
use parking_lot::{Mutex, MutexGuard};

use crate::rate::{Rate, Time, WAIT_MAX, WAVE_WAIT_MAX};
use crate::{Churn, Level, Levels, Statistics};

/// Maximum time that is metered at once. After a longer pause of this node, other nodes have taken over its clients
/// and ranges, and meter them.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The quota whose excess on one node slows down publishers on the others.
const FAN_OUT: Quota = Quota::TotalTransientFanOutBytesPerSeconds;

/// Bytes by which the reserve for last messages grows each second. A smaller message counts as this many.
const RESERVE_BYTES: u64 = 1024;

/// A tenant without messages has traffic if it has this many connects and items of other work in a round. A few
/// clients that connect and then stay idle must not slow other tenants down.
const REQUESTS_MIN: u64 = 16;

/// What one tenant uses. Each call takes a lock, so collect the figures of many messages first.
#[derive(Debug)]
pub struct Account(Mutex<State>, Time);

#[derive(Debug)]
struct State {
    own: Levels,
    /// The sum of the other nodes, unless it is zero.
    others: Option<Box<Levels>>,
    /// Use that the ledger has not collected yet.
    metered: Metered,
    /// Statistics that the ledger has not collected yet. An idle tenant needs no memory for them.
    statistics: Option<Box<Statistics>>,
    /// Connections and stored bytes are metered up to this time.
    metered_until: Instant,
    /// Whether other nodes need news.
    is_changed: bool,
    /// What [`Account::note_work`] has counted since the last round.
    work: u64,
    /// Whether another node has reported traffic since the last round.
    is_active_elsewhere: bool,
    limited: Option<Box<Limited>>,
}

/// State that only tenants with quotas need.
#[derive(Debug, Default)]
struct Limited {
    reserved: Levels,
    rates: Vec<(Quota, Rate)>,
    churn: Option<Churn>,
    /// See [`Account::take_reserve`].
    reserve: Option<Rate>,
    /// Until when another node exceeds [`FAN_OUT`].
    others_wait_until: Option<Instant>,
}

/// Why nothing was reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoRoom {
    /// The limit is reached.
    Full,
    /// Other reservations hold the rest. They may end without using it.
    Reserved,
}

/// Room for a request that is under way. Drop it when the request's result is part of the levels.
#[derive(Debug)]
pub struct Reservation {
    account: Arc<Account>,
    level: Level,
    amount: i64,
}

/// What the ledger collects from an account in a round.
pub(crate) struct Collected {
    pub(crate) own: Levels,
    pub(crate) metered: Metered,
    pub(crate) statistics: Option<Box<Statistics>>,
    pub(crate) is_changed: bool,
    pub(crate) is_used_elsewhere: bool,
    /// Whether the tenant has had traffic on this node. Pings are no traffic.
    pub(crate) is_active: bool,
    pub(crate) is_active_elsewhere: bool,
}

impl Account {
    pub(crate) fn new(time: Time) -> Self {
        Self(
            Mutex::new(State {
                own: Levels::default(),
                others: None,
                metered: Metered::default(),
                statistics: None,
                metered_until: Instant::now(),
                is_changed: false,
                work: 0,
                is_active_elsewhere: false,
                limited: None,
            }),
            time,
        )
    }

    /// Changes what the tenant uses on this node.
    pub fn change(&self, change: Levels) {
        self.lock().change(change);
    }

    /// Adds traffic.
    pub fn meter(&self, traffic: &Metered) {
        self.lock().metered.add(traffic);
    }

    /// Adds to the statistics.
    pub fn count(&self, add: impl FnOnce(&mut Statistics)) {
        add(self.lock().statistics.get_or_insert_default());
    }

    /// Counts work as traffic that is not metered: changed topic filters, and rows that still wait for the stores.
    pub fn note_work(&self, items: usize) {
        self.lock().work += items as u64;
    }

    /// Notes that the tenant has traffic on another node.
    pub(crate) fn note_active_elsewhere(&self) {
        self.lock().is_active_elsewhere = true;
    }

    /// What the tenant uses in the whole cluster.
    pub fn total(&self) -> Levels {
        let state = self.lock();
        let mut total = state.own;
        total += state.others.as_deref().copied().unwrap_or_default();
        total
    }

    /// Whether the cluster's total stays within `limit` with `amount` more. Ignores reservations.
    pub fn has_room(&self, level: Level, amount: u64, limit: u64) -> bool {
        self.lock().total(level).saturating_add(amount) <= limit
    }

    /// Reserves `amount`, if the cluster's total and this node's reservations leave room for it.
    pub fn reserve(
        self: &Arc<Self>,
        level: Level,
        amount: u64,
        limit: u64,
    ) -> Result<Reservation, NoRoom> {
        let mut state = self.lock();
        let needed = state.total(level).saturating_add(amount);
        let reserved = &mut state.limited.get_or_insert_default().reserved;
        // What needs no room is allowed even if the limit was lowered below the total.
        if amount > 0 && needed > limit {
            return Err(NoRoom::Full);
        }
        if amount > 0 && needed.saturating_add(reserved.amount(level)) > limit {
            return Err(NoRoom::Reserved);
        }
        let amount = i64::try_from(amount).map_err(|_| NoRoom::Full)?;
        reserved[level] += amount;
        Ok(Reservation {
            account: self.clone(),
            level,
            amount,
        })
    }

    /// Charges one operation to a rate, unless that would exceed it.
    pub fn take(&self, quota: Quota, per_second: u64) -> bool {
        let now = self.1.now();
        self.lock().rate(quota, per_second, now).take(now)
    }

    /// Charges `amount` to a rate. Returns how long the tenant has to wait until it is within the rate again.
    pub fn spend(&self, quota: Quota, amount: u64, per_second: u64) -> Duration {
        let now = self.1.now();
        let mut state = self.lock();
        let wait = state.rate(quota, per_second, now).spend(amount, now);
        if quota != FAN_OUT {
            return wait;
        }
        state.is_changed |= !wait.is_zero();
        let until = state.limited.as_ref().and_then(|it| it.others_wait_until);
        wait.max(until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now)))
    }

    /// Charges a will or a connection's first publish to a rate, but only until the tenant has to wait two seconds.
    /// Returns the wait, which is at most that long, and whether the whole amount was charged.
    pub fn spend_in_wave(&self, quota: Quota, amount: u64, per_second: u64) -> (Duration, bool) {
        let now = self.1.now();
        let mut state = self.lock();
        let rate = state.rate(quota, per_second, now);
        let is_charged = rate.spend_in_wave(amount, now);
        (rate.wait(now).min(WAVE_WAIT_MAX), is_charged)
    }

    /// Calls `work` with the counts of the tenant's short-lived connections, and the time. The counts start again when
    /// the limit of messages per second changes.
    pub fn churn<T>(&self, per_second: u64, work: impl FnOnce(&mut Churn, Instant) -> T) -> T {
        let now = self.1.now();
        let mut state = self.lock();
        let churn = &mut state.limited.get_or_insert_default().churn;
        churn.take_if(|churn| churn.per_second() != per_second);
        work(
            churn.get_or_insert_with(|| Churn::new(per_second, now)),
            now,
        )
    }

    /// Takes a message of this size from the reserve for the last messages of connections, which holds 60 small ones.
    /// Returns false if it is used up.
    pub fn take_reserve(&self, bytes: u64) -> bool {
        let now = self.1.now();
        let mut state = self.lock();
        let reserve = &mut state.limited.get_or_insert_default().reserve;
        let reserve = reserve.get_or_insert_with(|| Rate::new(RESERVE_BYTES, now));
        reserve.borrow(bytes.max(RESERVE_BYTES), now)
    }

    /// What the other nodes need to know: this node's levels, and its wait for [`FAN_OUT`].
    pub(crate) fn own(&self, now: Instant) -> (Levels, Duration) {
        let state = self.lock();
        let mut rates = state.limited.iter().flat_map(|limited| &limited.rates);
        let rate = rates.find(|(quota, _)| *quota == FAN_OUT);
        let wait = rate.map_or(Duration::ZERO, |(_, rate)| rate.wait(now));
        (state.own, wait)
    }

    /// Applies news of another node.
    pub(crate) fn change_others(&self, change: Levels, wait: Duration, now: Instant) {
        let mut state = self.lock();
        **state.others.get_or_insert_default() += change;
        state.others.take_if(|others| others.is_zero());
        if !wait.is_zero() {
            let until = &mut state.limited.get_or_insert_default().others_wait_until;
            *until = (*until).max(Some(now + wait.min(WAIT_MAX)));
        }
    }

    pub(crate) fn collect(&self, now: Instant) -> Collected {
        let mut state = self.lock();
        state.meter_time(now);
        let requests = std::mem::take(&mut state.work) + state.metered.connects;
        let has_messages = state.metered.messages_in > 0 || state.metered.messages_out > 0;
        Collected {
            is_active: has_messages || requests >= REQUESTS_MIN,
            is_active_elsewhere: std::mem::take(&mut state.is_active_elsewhere),
            own: state.own,
            metered: std::mem::take(&mut state.metered),
            statistics: state.statistics.take(),
            is_changed: std::mem::take(&mut state.is_changed),
            is_used_elsewhere: state.others.is_some(),
        }
    }

    /// Whether dropping the account loses nothing.
    pub(crate) fn is_empty(&self) -> bool {
        let state = self.lock();
        let mut rates = state.limited.iter().flat_map(|limited| &limited.rates);
        let now = self.1.now();
        let churn = state.limited.as_ref().and_then(|it| it.churn.as_ref());
        let is_paid = rates.all(|(_, rate)| rate.wait(now).is_zero())
            && churn.is_none_or(|churn| churn.is_paid(now));
        let is_collected = state.metered.is_zero() && state.statistics.is_none();
        is_paid && state.own.is_zero() && state.others.is_none() && is_collected
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    fn total(&self, level: Level) -> u64 {
        let others = self.others.as_ref().map_or(0, |others| others[level]);
        u64::try_from(self.own[level].saturating_add(others)).unwrap_or(0)
    }

    fn change(&mut self, change: Levels) {
        // Stored bytes change too often to read the clock each time. They are sampled once per round.
        if change[Level::Connections] != 0 {
            self.meter_time(Instant::now());
        }
        self.own += change;
        self.is_changed = true;
    }

    fn meter_time(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.metered_until);
        let ms = u64::try_from(passed.as_millis()).unwrap_or(0);
        // The rest of a millisecond is metered next time.
        self.metered_until += Duration::from_millis(ms);
        let ms = ms.min(PAUSE_MAX.as_secs() * 1000);
        self.metered.add(&Metered {
            connection_ms: self.own.amount(Level::Connections).saturating_mul(ms),
            stored_byte_ms: self.own.stored_bytes().saturating_mul(ms),
            ..Metered::default()
        });
    }

    /// The state of a rate. It starts again when its limit changes.
    fn rate(&mut self, quota: Quota, per_second: u64, now: Instant) -> &mut Rate {
        let limited = self.limited.get_or_insert_default();
        let found = limited.rates.iter().position(|(of, _)| *of == quota);
        let at = found.unwrap_or_else(|| {
            limited.rates.push((quota, Rate::new(per_second, now)));
            limited.rates.len() - 1
        });
        let rate = &mut limited.rates[at].1;
        if rate.per_second != per_second {
            *rate = Rate::new(per_second, now);
            limited.others_wait_until.take_if(|_| quota == FAN_OUT);
        }
        rate
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut state = self.account.lock();
        state.limited.get_or_insert_default().reserved[self.level] -= self.amount;
    }
}
