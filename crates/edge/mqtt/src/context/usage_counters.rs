//! Counts what the tenants of a shard's connections use.
//!
//! A connection has the index of its tenant's counter, so counting traffic needs no lookup and no lock. Each tick moves
//! the traffic to the tenant's account. Connections and subscriptions go there at once, because quotas check them.

use std::mem::take;
use std::sync::Arc;
use std::time::Instant;

use ahash::RandomState;
use bifrust_model::{TenantNumber, TopicFilter};
use bifrust_registry::{Limits, Metered, Quota};
use bifrust_usage::{Account, Churn, Level, Levels, Statistics, Usage};
use hashbrown::HashMap;

use crate::connection::Connection;
use crate::connection::table::Connections;
use crate::id::CounterId;
use crate::session::rate::READ_MIN;
use crate::subscriptions::filter_bytes;

/// Estimated memory of an idle connection with its session, in bytes.
pub(crate) const CONNECTION_BYTES: u32 = 1536;

/// Ticks between two measurements of the connections while no message is queued.
const QUIET_TICKS: u8 = 8;

/// Maximum number of connections that are measured per tick.
const MEASURED_PER_TICK: usize = 8192;

/// What one tenant uses in this shard.
#[derive(Default)]
pub(crate) struct UsageCounter {
    /// Traffic since the last tick, without the numbers of messages.
    pub(crate) traffic: Metered,
    /// Messages from clients and to clients since the last tick, by QoS.
    pub(crate) messages_in: [u64; 3],
    messages_out: [u64; 3],
    /// Maximum number of bytes per read, if the tenant has a limit of inbound bytes. Short reads keep the pauses short.
    pub(crate) read_max: Option<usize>,
    account: Option<(TenantNumber, Arc<Account>)>,
    limits: Option<Arc<Limits>>,
    /// Whether each copy for a transient session has to be charged. No other quota has a part in such a delivery.
    limits_copies: bool,
    /// Whether each publish has to be charged.
    limits_messages: bool,
    lacks_queue_quota: bool,
    /// Number of connections that have its index.
    holders: u32,
    /// Bytes that connections hold beyond the estimates: as the account has them, and so far in the present pass.
    queued: (i64, i64),
}

/// A tenant that has quotas.
pub(crate) struct Limited {
    pub(crate) account: Arc<Account>,
    pub(crate) limits: Arc<Limits>,
}

/// The counters of a shard.
pub(crate) struct UsageCounters {
    all: Vec<UsageCounter>,
    free: Vec<CounterId>,
    by_tenant: HashMap<TenantNumber, CounterId, RandomState>,
    /// Number of counters with limits.
    limited: usize,
    limits_version: u64,
    /// The next slot whose queues are measured.
    measured: usize,
    /// Ticks until the next pass begins.
    ticks_left: u8,
}

impl UsageCounter {
    pub(crate) fn tenant(&self) -> Option<TenantNumber> {
        self.account.as_ref().map(|(tenant, _)| *tenant)
    }

    fn change(&self, change: Levels) {
        if let Some((_, account)) = &self.account {
            account.change(change);
        }
    }

    fn set_limits(&mut self, limits: Option<Arc<Limits>>) {
        let inbound = (limits.as_ref()).and_then(|it| it.get(Quota::TotalInboundBytesPerSecond));
        let per_tick = inbound.map(|bytes| usize::try_from(bytes / 4).unwrap_or(usize::MAX));
        self.read_max = per_tick.map(|bytes| bytes.max(READ_MIN));
        let copies = Quota::TotalTransientFanOutBytesPerSeconds;
        self.limits_copies = limits.as_ref().is_some_and(|it| it.get(copies).is_some());
        self.limits_messages = limits
            .as_ref()
            .is_some_and(|it| it.get(Quota::TotalInboundMessagesPerSecond).is_some());
        let queues = Quota::TotalPersistentSessionSpaceBytes;
        self.lacks_queue_quota = limits.as_ref().is_none_or(|it| it.get(queues).is_none());
        self.limits = limits;
    }

    /// Adds to the tenant's statistics. This takes a lock, so it is only for samples and sums.
    pub(crate) fn count(&self, add: impl FnOnce(&mut Statistics)) {
        if let Some((_, account)) = &self.account {
            account.count(add);
        }
    }

    fn publish(&mut self) {
        let Some((_, account)) = &self.account else {
            return;
        };
        let (received, sent) = (take(&mut self.messages_in), take(&mut self.messages_out));
        let traffic = Metered {
            messages_in: received.iter().sum(),
            messages_out: sent.iter().sum(),
            ..take(&mut self.traffic)
        };
        if traffic.messages_in > 0 || traffic.messages_out > 0 {
            account.count(|statistics| statistics.add_messages(&received, &sent));
        }
        if !traffic.is_zero() {
            account.meter(&traffic);
        }
    }
}

impl UsageCounters {
    pub(crate) fn new() -> Self {
        Self {
            all: vec![UsageCounter::default()],
            free: Vec::new(),
            by_tenant: HashMap::default(),
            limited: 0,
            limits_version: 0,
            measured: 0,
            ticks_left: 0,
        }
    }

    #[inline]
    pub(crate) fn get(&mut self, id: CounterId) -> &mut UsageCounter {
        &mut self.all[id.0 as usize]
    }

    /// Whether any tenant of this shard has quotas.
    #[inline]
    pub(crate) fn has_limits(&self) -> bool {
        self.limited > 0
    }

    /// Whether this tenant has quotas.
    #[inline]
    pub(crate) fn is_limited(&self, id: CounterId) -> bool {
        self.has_limits() && self.all[id.0 as usize].limits.is_some()
    }

    /// Whether this tenant has a quota on the copies for transient sessions.
    #[inline]
    pub(crate) fn limits_copies(&self, id: CounterId) -> bool {
        self.has_limits() && self.all[id.0 as usize].limits_copies
    }

    /// Whether this tenant has a quota on the number of its publishes.
    #[inline]
    pub(crate) fn limits_messages(&self, id: CounterId) -> bool {
        self.has_limits() && self.all[id.0 as usize].limits_messages
    }

    /// Whether this tenant is known to have no quota on the bytes of its stored queues.
    #[inline]
    pub(crate) fn lacks_queue_quota(&self, id: CounterId) -> bool {
        self.all[id.0 as usize].lacks_queue_quota
    }

    /// Counts a write to a connection that had `unsent` bytes of MQTT before it.
    #[inline]
    pub(crate) fn count_write(&mut self, connection: &mut Connection, unsent: usize) {
        let counter = self.get(connection.counter);
        for (sum, written) in counter
            .messages_out
            .iter_mut()
            .zip(take(&mut connection.uncounted))
        {
            *sum += u64::from(written);
        }
        counter.traffic.bytes_out += unsent.saturating_sub(connection.out.len()) as u64;
    }

    /// Counts a connection of a tenant.
    pub(crate) fn connect(&mut self, tenant: TenantNumber, usage: &Usage) -> CounterId {
        let id = *self.by_tenant.entry(tenant).or_insert_with(|| {
            let id = self.free.pop().unwrap_or_else(|| {
                self.all.push(UsageCounter::default());
                CounterId(u32::try_from(self.all.len() - 1).unwrap_or(0))
            });
            let counter = &mut self.all[id.0 as usize];
            counter.account = Some((tenant, usage.account(tenant)));
            counter.set_limits(usage.limits(tenant));
            self.limited += usize::from(counter.limits.is_some());
            id
        });
        self.get(id).holders += 1;
        self.get(id).change(connections(1));
        id
    }

    /// The client is no longer connected. The last bytes to it still count.
    pub(crate) fn disconnect(&mut self, id: CounterId) {
        self.get(id).change(connections(-1));
    }

    /// The connection is gone.
    pub(crate) fn release(&mut self, id: CounterId) {
        let counter = &mut self.all[id.0 as usize];
        let Some((tenant, _)) = counter.account else {
            return;
        };
        counter.holders -= 1;
        if counter.holders == 0 {
            counter.publish();
            counter.change([(Level::SessionMemoryBytes, -counter.queued.0)].into());
            self.limited -= usize::from(counter.limits.is_some());
            *counter = UsageCounter::default();
            self.by_tenant.remove(&tenant);
            self.free.push(id);
        }
    }

    /// Moves the traffic to the accounts.
    pub(crate) fn publish(&mut self) {
        self.all.iter_mut().for_each(UsageCounter::publish);
    }

    /// The account and limits of a tenant; `None` if it has no quotas.
    pub(crate) fn limited(&self, id: CounterId) -> Option<Limited> {
        let counter = &self.all[id.0 as usize];
        Some(Limited {
            limits: counter.limits.clone()?,
            account: counter.account.as_ref()?.1.clone(),
        })
    }

    /// Works on the counts of a tenant's short-lived connections, if the tenant has a limit of messages per second.
    pub(crate) fn churn<T>(
        &self,
        id: CounterId,
        work: impl FnOnce(&mut Churn, Instant) -> T,
    ) -> Option<T> {
        let limited = self.limited(id)?;
        let limit = limited.limits.get(Quota::TotalInboundMessagesPerSecond)?;
        Some(limited.account.churn(limit, work))
    }

    /// Counts subscriptions that a transient session has added or removed.
    pub(crate) fn count_filters<'f>(
        &mut self,
        id: CounterId,
        filters: impl IntoIterator<Item = &'f TopicFilter>,
        by: i64,
    ) {
        let (mut shared, mut plain, mut bytes) = (0, 0, 0);
        for filter in filters {
            if filter.is_shared() {
                shared += by;
            } else {
                plain += by;
            }
            bytes += by * filter_bytes(filter) as i64;
        }
        let change = [
            (Level::SharedSubscriptions, shared),
            (Level::TransientSubscriptions, plain),
            (Level::SessionMemoryBytes, bytes),
        ];
        self.get(id).change(change.into());
    }

    /// Takes over changed quotas. Returns the counters that have other limits than before.
    pub(crate) fn follow_limits(&mut self, usage: &Usage) -> Vec<CounterId> {
        let (mut changed, version) = (Vec::new(), usage.limits_version());
        if std::mem::replace(&mut self.limits_version, version) == version {
            return changed;
        }
        for (tenant, id) in &self.by_tenant {
            let (counter, limits) = (&mut self.all[id.0 as usize], usage.limits(*tenant));
            if counter.limits != limits {
                self.limited -= usize::from(counter.limits.is_some());
                self.limited += usize::from(limits.is_some());
                if let Some((_, account)) = &counter.account
                    && limits.as_deref().is_some_and(Account::needs_totals)
                {
                    account.follow_totals();
                }
                counter.set_limits(limits);
                changed.push(*id);
            }
        }
        changed
    }

    /// Measures what some connections hold. Counting it as it changes would slow down each message. `is_any_queued` is
    /// whether the shard has queued messages; then, and once afterwards, a pass begins at each tick.
    pub(crate) fn measure(&mut self, connections: &mut Connections, is_any_queued: bool) {
        if !is_any_queued && self.ticks_left > 0 && self.measured == 0 {
            self.ticks_left -= 1;
            return;
        }
        self.ticks_left = if is_any_queued { 0 } else { QUIET_TICKS - 1 };
        let (from, slots) = (self.measured, connections.slots());
        self.measured = slots.min(from + MEASURED_PER_TICK);
        for slot in from..self.measured {
            if let Some(slot) = connections.at(slot as u32)
                && let Some(session) = slot.phase.publisher()
            {
                session.free_stale_matches();
                let bytes = slot.connection.held_bytes(session);
                self.get(slot.connection.counter).queued.1 += i64::try_from(bytes).unwrap_or(0);
            }
        }
        if self.measured < slots {
            return;
        }
        self.measured = 0;
        for counter in &mut self.all {
            let (before, now) = counter.queued;
            if before != now {
                counter.change([(Level::SessionMemoryBytes, now - before)].into());
            }
            counter.queued = (now, 0);
        }
    }
}

impl Limited {
    /// Charges a rate if it has a limit. Returns how long the tenant has to wait, in milliseconds.
    pub(crate) fn spend(&self, quota: Quota, amount: usize) -> Option<u64> {
        let wait = (self.account).spend(quota, amount as u64, self.limits.get(quota)?);
        u64::try_from(wait.as_millis()).ok().filter(|ms| *ms > 0)
    }

    /// Charges one operation to a rate, unless that would exceed its limit.
    pub(crate) fn take(&self, quota: Quota) -> bool {
        let limit = self.limits.get(quota);
        limit.is_none_or(|limit| self.account.take(quota, limit))
    }
}

fn connections(by: i64) -> Levels {
    let bytes = by * i64::from(CONNECTION_BYTES);
    [(Level::Connections, by), (Level::SessionMemoryBytes, bytes)].into()
}
