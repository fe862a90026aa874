//! What an operator can ask a node about its clients: running traces, and the history of recent trouble.
//!
//! ```text
//! every step of a client --only while a trace runs--> traces    a buffer per trace
//! refusals, abnormal ends, drops ---------always----> history, and traces
//! ends of transient sessions -------------always----> last connections
//! ```
//!
//! This is no event sink, because a sink chooses its kinds of events once: it would make the node create an event for
//! each connect and each dropped message, also while no trace runs.

mod drop_sums;
mod entry;
mod fair_map;
mod first_drops;
mod groups;
mod history;
mod last_connections;
mod losses;
mod repeats;
mod traces;
mod waits;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bifrust_inbox::EndedConnection;
use bifrust_kv::Clock;
use bifrust_model::{Event, EventKind, TenantName};
use bifrust_plugin_api::Events;
use bifrust_registry::Registry;
use parking_lot::{Mutex, MutexGuard};

use crate::metrics::Dropped;
use drop_sums::DropSums;
use fair_map::Owner;
use first_drops::FirstDrops;
use groups::FormerGroups;
use history::{Filed, History};
use last_connections::LastConnections;
use repeats::Repeats;
use traces::Traces;

pub use entry::{Audience, Entry, Step};
pub use history::{Cause, Trouble};
pub use last_connections::Remembered;
pub use traces::{TooManyTraces, Trace, TracePage, Watch};
pub(crate) use waits::ShownWait;
pub use waits::{MemberWait, STALLED_MEMBER};

/// The traces and the history of one node. Clones share them.
#[derive(Clone)]
pub struct Diagnosis(Arc<Inner>);

struct Inner {
    registry: Registry,
    clock: Clock,
    traces: Traces,
    history: Mutex<History>,
    repeats: Repeats,
    /// The second since boot in which the repeats were last added to the history.
    settled_second: AtomicU64,
    last_connections: Mutex<LastConnections>,
    first_drops: Mutex<FirstDrops>,
    drop_sums: Mutex<DropSums>,
    former_groups: Mutex<FormerGroups>,
    waits: waits::Waits,
}

/// What an entry is about. It decides whether the entry is created at all.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub(crate) tenant: &'a TenantName,
    pub(crate) client: Option<&'a str>,
    /// A topic name, or a filter without its shared prefix.
    pub(crate) topic: Option<&'a str>,
}

impl Diagnosis {
    /// Starts without traces and with an empty history.
    pub fn new(registry: Registry, clock: Clock) -> Self {
        Self(Arc::new(Inner {
            last_connections: Mutex::new(LastConnections::new(clock.now_ms())),
            registry,
            clock,
            traces: Traces::default(),
            history: Mutex::default(),
            repeats: Repeats::default(),
            settled_second: AtomicU64::new(0),
            first_drops: Mutex::default(),
            drop_sums: Mutex::default(),
            former_groups: Mutex::default(),
            waits: Default::default(),
        }))
    }

    /// Starts a trace, which ends by itself after `duration`. Shards notice it at their next tick.
    pub(crate) fn start_trace(
        &self,
        id: u64,
        watch: Watch,
        duration: Duration,
    ) -> Result<(), TooManyTraces> {
        self.discard_traces_of_deleted(&watch.tenant);
        let tenant = watch.tenant.clone();
        (self.0.traces).start(id, watch, duration, self.0.clock.boot_ms())?;
        // Binds it now, because this node may see no client of the tenant.
        self.discard_traces_of_deleted(&tenant);
        Ok(())
    }

    /// The tenant's traces: the running ones, and those that ended a short time ago.
    pub fn traces(&self, tenant: &TenantName) -> Vec<Arc<Trace>> {
        self.discard_traces_of_deleted(tenant);
        self.0.traces.of(tenant)
    }

    /// Binds new traces to the tenant that has this name now, and discards those of an earlier one.
    fn discard_traces_of_deleted(&self, name: &TenantName) {
        let tenant = self.0.registry.known(name).map(|tenant| tenant.number);
        for trace in self.0.traces.of(name) {
            if !trace.belongs_to(tenant) {
                self.0.traces.delete(name, trace.id);
            }
        }
    }

    /// Ends a trace and discards its entries. Returns false if the tenant has no such trace.
    pub fn delete_trace(&self, tenant: &TenantName, id: u64) -> bool {
        self.0.traces.delete(tenant, id)
    }

    /// The time until a trace ends; zero if it has ended.
    pub fn remaining(&self, trace: &Trace) -> Duration {
        trace.remaining(self.0.clock.boot_ms())
    }

    /// The newest trouble of a client, newest first, at most `max` entries.
    pub fn trouble_of_client(
        &self,
        tenant: &TenantName,
        client: &str,
        audience: Audience,
        max: usize,
    ) -> Vec<Trouble> {
        let client = entry::shortened(client);
        self.find(tenant, audience, max, |entry| {
            entry.client.as_deref() == Some(client)
        })
    }

    /// The same for messages of a topic that were dropped before they had one receiver, as in a shared group.
    pub fn trouble_of_topic(
        &self,
        tenant: &TenantName,
        topic: &str,
        audience: Audience,
        max: usize,
    ) -> Vec<Trouble> {
        let topic = entry::shortened(topic);
        self.find(tenant, audience, max, |entry| {
            entry.client.is_none() && entry.topic.as_deref() == Some(topic)
        })
    }

    fn find(
        &self,
        tenant: &TenantName,
        audience: Audience,
        max: usize,
        fits: impl Fn(&Entry) -> bool,
    ) -> Vec<Trouble> {
        let owners = self.owners(tenant, audience);
        self.settled_history().find(&owners, tenant, max, fits)
    }

    /// All trouble of a tenant by its cause, in no order.
    pub fn causes(
        &self,
        tenant: &TenantName,
        audience: Audience,
        examples_max: usize,
    ) -> Vec<Cause> {
        let owners = self.owners(tenant, audience);
        self.settled_history().causes(&owners, tenant, examples_max)
    }

    /// Up to when trouble of the tenant was forgotten to make room, in milliseconds since 1970.
    pub fn trouble_forgotten_ms(&self, tenant: &TenantName) -> Option<u64> {
        let number = self.0.registry.known(tenant)?.number;
        self.0.history.lock().forgotten_ms(Some(number))
    }

    /// The parts of the history that the audience may see under this name.
    fn owners(&self, tenant: &TenantName, audience: Audience) -> Vec<Owner> {
        let number = self.0.registry.known(tenant).map(|tenant| tenant.number);
        // Refusals from a time when no tenant had the name may be those of a deleted tenant's devices.
        let unknown = (audience == Audience::Operator).then_some(None);
        number.map(Some).into_iter().chain(unknown).collect()
    }

    /// The history, after the repeats that were only counted have been added to it.
    fn settled_history(&self) -> MutexGuard<'_, History> {
        // Locked first, so that no reader sees the history without the repeats that another thread has taken.
        let mut history = self.0.history.lock();
        for repeated in self.0.repeats.take_all() {
            if let Some(filed) = repeated.filed {
                history.repeat(filed, repeated.count, repeated.last_ms);
            }
            if let Some(cause) = repeated.cause {
                self.0.drop_sums.lock().add(cause, repeated.count);
            }
        }
        history
    }

    /// What this node remembers of the last connection of a client that has no stored session.
    pub fn last_connection(&self, tenant: &TenantName, client: &str) -> Remembered {
        let number = self.0.registry.known(tenant).map(|tenant| tenant.number);
        self.0.last_connections.lock().of(number, client)
    }

    /// Remembers a connection that no stored session remembers.
    pub(crate) fn remember_end(&self, tenant: &TenantName, client: &str, ended: EndedConnection) {
        if let Some(number) = self.0.registry.owner_of(tenant) {
            self.0.last_connections.lock().add(number, client, ended);
        }
    }

    /// Whether a trace runs. Also frees the traces that ended long enough ago.
    pub(crate) fn is_tracing(&self) -> bool {
        self.0.traces.any_runs(|| self.0.clock.boot_ms())
    }

    /// Adds an entry to the traces that want it. Returns whether there are any.
    pub(crate) fn trace(&self, subject: Subject<'_>, make: impl FnOnce() -> Entry) -> bool {
        let now_ms = || self.0.clock.boot_ms();
        // Clients and sessions of a deleted tenant must not appear in the traces of a later one of its name.
        if !self.0.traces.any_runs(now_ms) || self.is_deleted(subject.tenant) {
            return false;
        }
        let is_wanted = (self.0.traces).add(subject, now_ms, || self.complete(make()));
        if is_wanted {
            self.discard_traces_of_deleted(subject.tenant);
        }
        is_wanted
    }

    fn is_deleted(&self, tenant: &TenantName) -> bool {
        tenant.number().is_some() && self.0.registry.owner_of(tenant).is_none()
    }

    /// Does what is due: adds the repeats to the history, reports the sums of drops, and logs how many first drops the log has
    /// left out.
    pub(crate) fn advance(&self, events: &Events) {
        let now_ms = self.0.clock.boot_ms();
        if self.0.settled_second.swap(now_ms / 1000, Ordering::Relaxed) != now_ms / 1000 {
            drop(self.settled_history());
        }
        self.0.first_drops.lock().advance(now_ms);
        let sums = self.0.drop_sums.lock().take_due(now_ms);
        for ((tenant, reason), messages) in sums {
            let (kind, tenant) = (
                EventKind::MessagesDropped,
                self.0.registry.by_number(tenant),
            );
            if let Some(tenant) = tenant {
                events.emit(kind, || {
                    let event = Event::new(kind, self.0.clock.event_stamp()).tenant(&tenant.name);
                    event.detail(format!("{messages} with the reason {reason}"))
                });
            }
        }
    }

    /// Adds trouble to the history, and to the traces that want it.
    pub(crate) fn record(&self, tenant: &TenantName, entry: Entry) {
        self.file(tenant, entry, 1);
    }

    /// Like [`Self::record`], for an entry that stands for `count` messages. Logs the first drop of a session or group.
    fn file(&self, tenant: &TenantName, entry: Entry, count: u64) -> Option<Filed> {
        self.trace(entry.subject(tenant), || entry.clone());
        let number = self.0.registry.owner_of(tenant);
        // Without a number, anything but a refusal concerns a deleted tenant, and a later one of its name must not see it.
        if number.is_none() && entry.step != Step::Refused {
            return None;
        }
        let entry = self.complete(entry);
        if let Some(client) = first_drops::loser(&entry) {
            self.0
                .first_drops
                .lock()
                .log(self.0.clock.boot_ms(), tenant, client, &entry);
        } else if let Some(group) = first_drops::losing_group(&entry) {
            self.0.first_drops.lock().log_group(
                self.0.clock.boot_ms(),
                tenant,
                group,
                &entry,
                count,
            );
        }
        Some(self.0.history.lock().add(number, tenant, entry, count))
    }

    /// Like [`Self::record`], for trouble that can happen with each message. Every occurrence is counted, but `make` runs
    /// only once per second, client and kind, so that an overloaded node spends almost no time on it.
    pub(crate) fn record_frequent(
        &self,
        subject: Subject<'_>,
        kind: Option<EventKind>,
        dropped: Option<Dropped>,
        make: impl FnOnce() -> Entry,
    ) {
        self.record_frequent_in(None, subject, kind, dropped, make);
    }

    /// Counts the trouble of each group apart, because several groups can lose the messages of one topic.
    fn record_frequent_in(
        &self,
        group: Option<&str>,
        subject: Subject<'_>,
        kind: Option<EventKind>,
        dropped: Option<Dropped>,
        make: impl FnOnce() -> Entry,
    ) {
        let drop_reason = dropped.map(|it| it.reason);
        let count = dropped.map_or(1, |it| it.count);
        let make = || Entry {
            drop_reason,
            ..make()
        };
        let (tenant, about) = (subject.tenant, subject.client.ok_or(subject.topic));
        let key = (self.0.repeats).key((tenant, tenant.number(), about, group, kind, drop_reason));
        if !self.0.repeats.add(key, count, self.0.clock.wall_ms()) {
            let cause = drop_reason.and_then(|it| Some((self.0.registry.owner_of(tenant)?, it)));
            if let Some(cause) = cause {
                self.0.drop_sums.lock().add(cause, count);
            }
            self.0
                .repeats
                .open(key, self.file(tenant, make(), count), cause);
        } else if self.0.traces.any_runs(|| self.0.clock.boot_ms()) {
            let entry = make();
            self.trace(entry.subject(tenant), || entry.clone());
        }
    }

    fn complete(&self, mut entry: Entry) -> Entry {
        entry.at_ms = self.0.clock.wall_ms();
        entry.shorten();
        entry
    }
}
