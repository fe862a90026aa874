//! Finds the tenants and queues that use up their room, for the health and the metrics.

use std::cmp::Reverse;

use bifrust_kv::Then;
use bifrust_model::{SessionKey, TenantNumber};
use bifrust_usage::Level;
use parking_lot::Mutex;

use super::outlook::Outlook;
use super::{FullQueue, Hub, Outcome, Task, Tasks};
use crate::store::TenantUse;

/// Milliseconds between two looks.
const WATCH_EVERY_MS: u64 = 5_000;

/// The health names a queue or a tenant from this share of its room on. The alert has the same threshold.
const FILLING_PERCENT: u64 = 50;

/// Maximum number of tenants, of groups and of sessions in one list.
pub(super) const NAMED_MAX: usize = 5;

/// What needs an operator before it runs out of room, among the data that this node leads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoomWarnings {
    /// Tenants that have used half of their room on the disk.
    pub tenants: Vec<TenantNumber>,
    /// Queues that have used half of what the disk and the quota leave to them.
    pub queues: Vec<(TenantNumber, FullQueue)>,
    /// Absent sessions beyond the standard size whose clients have never come back.
    pub never_resumed: Vec<SessionKey>,
    /// Sessions that this node has ended within the last hour, because the disk was nearly full.
    pub evicted: Vec<SessionKey>,
}

/// The results of the latest measurement of long queues.
#[derive(Default)]
pub(super) struct OfSessions {
    /// The fullest ones, each with the used share of its room in per cent.
    pub(super) fullest: Vec<(u64, SessionKey)>,
    pub(super) never_resumed: Vec<SessionKey>,
}

/// What the latest looks have found.
#[derive(Default)]
pub(crate) struct RoomWatch {
    pub(super) of_sessions: Mutex<OfSessions>,
    pub(crate) warnings: Mutex<RoomWarnings>,
}

impl Hub {
    /// The tenants that store the most on this node, each with the used share of its room.
    fn fullest_tenants(&self) -> Vec<(u64, TenantNumber)> {
        let whole_store = Outlook {
            standard: self.standard_queue,
            disk: self.fullest_disk.get(),
            tenant: TenantUse {
                queued: u64::MAX,
                ..TenantUse::default()
            },
        };
        // This saves a walk over all tenants while none of them can be near its limit.
        let usage = self.reporting.usage.as_ref();
        let Some(usage) = usage.filter(|_| whole_store.tenant_percent() >= FILLING_PERCENT) else {
            return Vec::new();
        };
        let largest = |level| greatest(usage.amounts_on_this_node(level));
        let both = [Level::QueuedBytes, Level::RetainedBytes]
            .map(largest)
            .concat();
        let mut tenants = Vec::from_iter(both.into_iter().map(|(_, tenant)| tenant));
        tenants.sort_unstable();
        tenants.dedup();
        greatest(
            tenants
                .into_iter()
                .map(|it| (self.outlook(it).tenant_percent(), it))
                .collect(),
        )
    }

    fn note_room(&self) {
        let tenants = self.fullest_tenants();
        let partitions = self.measured_partitions(None).into_iter();
        let groups = greatest(partitions.map(|it| (it.room_percent, it.key)).collect());
        let evicted = self.evictions.lock().lately_ended(self.clock.now_ms());
        let of_sessions = self.room_watch.of_sessions.lock();
        let groups = (groups.into_iter())
            .map(|(percent, key)| (percent, key.tenant, FullQueue::Group(key.filter)));
        let sessions = (of_sessions.fullest.iter())
            .map(|(percent, key)| (*percent, key.tenant, FullQueue::Session(key.client.clone())));
        let queues = Vec::from_iter(groups.chain(sessions));
        let percents = (tenants.iter().map(|it| it.0)).chain(queues.iter().map(|it| it.0));
        let highest = percents.max().unwrap_or(0);
        self.reporting.metrics.room_used.set(highest.cast_signed());
        let tenants = tenants.into_iter().filter(|it| it.0 >= FILLING_PERCENT);
        let queues = queues.into_iter().filter(|it| it.0 >= FILLING_PERCENT);
        *self.room_watch.warnings.lock() = RoomWarnings {
            tenants: tenants.map(|(_, tenant)| tenant).collect(),
            queues: queues.map(|(_, tenant, queue)| (tenant, queue)).collect(),
            never_resumed: of_sessions.never_resumed.clone(),
            evicted,
        };
    }
}

/// The few items with the highest numbers, the highest first.
pub(super) fn greatest<T>(mut items: Vec<(u64, T)>) -> Vec<(u64, T)> {
    items.sort_by_key(|(number, _)| Reverse(*number));
    items.truncate(NAMED_MAX);
    items
}

impl Tasks {
    pub(super) fn watch_room(&self, done: Then<Outcome>) {
        let hub = &self.hub;
        hub.note_room();
        hub.evict_if_due();
        // First, because the schedule drops a task that is still running.
        done(Outcome::Done);
        (hub.timer).add(hub.clock.now_ms() + WATCH_EVERY_MS, Task::WatchRoom);
    }
}
