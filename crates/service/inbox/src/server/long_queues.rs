//! The leader's work on long queues: has those from old data indexed, and measures all for the metrics.

use std::collections::BTreeSet;
use std::sync::Arc;

use bifrust_kv::Then;
use bifrust_model::{SessionKey, TenantName};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::room_watch::{OfSessions, greatest};
use super::{Hub, Outcome, Task, Tasks};
use crate::QueueSize;
use crate::gather::{Start, gather};
use crate::schema::Prefix;
use crate::store::{Answer, Command, Holding, IndexQueue, LongQueue, Query, Reply};

/// Milliseconds between two measurements.
const MEASURE_EVERY_MS: u64 = 15_000;

/// Maximum number of queues that are measured.
const MEASURED_MAX: usize = 65_536;

/// A queue is at risk from this share of its limits or of its session expiry. The alerts have the same threshold.
const AT_RISK_PERCENT: u64 = 75;

/// Maximum number of warnings for one measurement. Later measurements name the other queues.
const WARNINGS_MAX: usize = 10;

/// The sessions whose queues the next measurement reads.
#[derive(Default)]
pub(crate) struct LongQueues {
    sessions: Mutex<BTreeSet<SessionKey>>,
    /// The queues at risk that the log has named, so that it names each only once.
    at_risk: Mutex<BTreeSet<SessionKey>>,
}

impl LongQueues {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<SessionKey>> {
        self.sessions.lock()
    }

    /// Logs the queues that have come at risk, because the metrics name no client.
    fn warn<'a>(&self, all: impl Iterator<Item = &'a Measurement>) {
        let now = all.filter(|it| it.fill_percent.max(it.expiry_percent) >= AT_RISK_PERCENT);
        let mut before = self.at_risk.lock();
        let (mut named, mut new): (Vec<_>, Vec<_>) =
            now.partition(|it| before.contains(&it.session));
        new.truncate(WARNINGS_MAX);
        for queue in &new {
            tracing::warn!(
                tenant = %queue.tenant,
                client = ?queue.session.client.as_str(),
                fill_percent = queue.fill_percent,
                expiry_percent = queue.expiry_percent,
                "a long queue is nearly full, or its session expires soon; bring the client back, or use \
                 `bifrust client limit` or `bifrust client create --expiry`"
            );
        }
        named.append(&mut new);
        *before = named.iter().map(|it| it.session.clone()).collect();
    }
}

struct Measurement {
    tenant: TenantName,
    session: SessionKey,
    age_seconds: u64,
    fill_percent: u64,
    /// The share of the session expiry that has passed.
    expiry_percent: u64,
    /// The used share of what the disk and the quota leave to the queue.
    room_percent: u64,
    /// The bytes of a queue beyond the standard size whose client has left and never come back.
    never_resumed_bytes: Option<u64>,
}

fn of_sessions<'a>(all: impl Iterator<Item = &'a Measurement> + Clone) -> OfSessions {
    let fullest = all.clone().map(|it| (it.room_percent, it.session.clone()));
    let never_resumed = all.filter_map(|it| Some((it.never_resumed_bytes?, it.session.clone())));
    let never_resumed = greatest(never_resumed.collect()).into_iter();
    OfSessions {
        fullest: greatest(fullest.collect()),
        never_resumed: never_resumed.map(|(_, session)| session).collect(),
    }
}

impl Hub {
    /// The age of a queue's oldest message in seconds.
    pub(crate) fn oldest_age(&self, size: &QueueSize) -> Option<u64> {
        Some(self.clock.now_ms().saturating_sub(size.oldest_ms?) / 1_000)
    }

    /// The share of a session expiry that has passed, from its length in seconds and its end.
    pub(super) fn expiry_percent(&self, expiry: Option<(u32, u64)>) -> u64 {
        expiry.map_or(0, |(seconds, at_ms)| {
            let (whole_ms, left_ms) = (
                u64::from(seconds) * 1000,
                at_ms.saturating_sub(self.clock.now_ms()),
            );
            whole_ms.saturating_sub(left_ms) * 100 / whole_ms.max(1)
        })
    }

    pub(super) fn watch_queue(&self, session: SessionKey) {
        let mut sessions = self.long_queues.lock();
        let is_first = sessions.is_empty();
        if sessions.len() < MEASURED_MAX {
            sessions.insert(session);
        }
        drop(sessions);
        if is_first {
            self.plan_measurement();
        }
    }

    fn plan_measurement(&self) {
        self.timer
            .add(self.clock.now_ms() + MEASURE_EVERY_MS, Task::MeasureQueues);
    }

    pub(super) fn plan_indexing(&self, session: &SessionKey) {
        let prefix = Prefix::new(session);
        let (until, from) = (Some(prefix.after().into()), prefix.into_bytes());
        self.timer.add_now(Task::Survey { from, until });
    }

    fn measurement(&self, session: &SessionKey, queue: LongQueue) -> Option<Measurement> {
        let LongQueue {
            limits: own, size, ..
        } = queue;
        let tenant = self.tenants.tenant(session.tenant)?;
        let (messages_max, bytes_max) = self.chosen_limits(&tenant.settings.load());
        let (messages_max, bytes_max) = (own.messages.or(messages_max), own.bytes.or(bytes_max));
        let percent = |used: u64, limit: Option<u64>| {
            limit.map_or(0, |it| used.saturating_mul(100) / it.max(1))
        };
        let room_percent = self.outlook(session.tenant).queue_percent(Holding {
            messages: size.messages,
            bytes: size.bytes,
            is_connected: queue.is_connected,
            spares_quota: !own.refuses_publishers && bytes_max.is_none(),
            incarnation: 0,
        });
        let standard = self.standard_queue;
        let is_large =
            size.messages >= u64::from(standard.messages) || size.bytes >= standard.bytes;
        let is_left = !queue.is_connected && !queue.was_resumed;
        Some(Measurement {
            tenant: tenant.name.clone(),
            session: session.clone(),
            expiry_percent: self.expiry_percent(queue.expiry),
            age_seconds: self.oldest_age(&size).unwrap_or(0),
            fill_percent: percent(size.messages, messages_max.map(u64::from))
                .max(percent(size.bytes, bytes_max))
                .max(room_percent),
            room_percent,
            never_resumed_bytes: (is_large && is_left).then_some(size.bytes),
        })
    }
}

impl Tasks {
    /// Surveys some sessions, and schedules the next ones. Queues are indexed one at a time, so that clients hardly notice.
    pub(super) fn survey(&self, from: Bytes, until: Option<Bytes>, done: Then<Outcome>) {
        let hub = &self.hub;
        let key = hub.led.first_from(from);
        let Some(key) = key.filter(|key| until.as_ref().is_none_or(|until| key < until)) else {
            return done(Outcome::Done);
        };
        let query = Query::Survey {
            from: key.clone(),
            until: until.clone(),
        };
        let (tasks, hub) = (self.clone(), hub.clone());
        let found = move |answer| {
            let Ok((Answer::Survey(survey), end)) = answer else {
                return done(Outcome::Failed);
            };
            survey.long.into_iter().for_each(|it| hub.watch_queue(it));
            let next = survey.next.or(end);
            let go_on = move |outcome| {
                if let Some(from) = next.filter(|_| outcome == Outcome::Done) {
                    hub.timer.add_now(Task::Survey { from, until });
                }
                done(outcome);
            };
            match survey.unindexed {
                Some(session) => tasks.index_queue(session, Box::new(go_on)),
                None => go_on(Outcome::Done),
            }
        };
        self.client.query_range(&key, query, Box::new(found));
    }

    fn index_queue(&self, session: SessionKey, done: Then<Outcome>) {
        let command = Command::IndexQueue(IndexQueue {
            session: session.clone(),
            long_from: self.hub.long_queue_min,
        });
        let (tasks, lane) = (self.clone(), session.clone());
        let indexed = move |result| match result {
            Ok(Reply::Swept { more: true }) => tasks.index_queue(session, done),
            Ok(_) => done(Outcome::Done),
            Err(_) => done(Outcome::Failed),
        };
        self.execute(&lane, command, Box::new(indexed));
    }

    /// Sets the gauges from the long queues that this node leads, and forgets all other queues.
    pub(super) fn measure_queues(&self, done: Then<Outcome>) {
        let (tasks, hub) = (self.clone(), self.hub.clone());
        let mut sessions = Vec::from_iter(std::mem::take(&mut *hub.long_queues.lock()));
        sessions.retain(|it| hub.led.contains(Prefix::new(it).as_bytes()));
        let measure: Start<SessionKey, Option<Measurement>> =
            Arc::new(move |session, done| tasks.measure(session, done));
        let measured = move |all: Vec<Option<Measurement>>| {
            let (all, metrics) = (all.iter().flatten(), &hub.reporting.metrics);
            let most =
                |of: fn(&Measurement) -> u64| all.clone().map(of).max().unwrap_or(0).cast_signed();
            metrics.long_queue_age.set(most(|it| it.age_seconds));
            metrics.long_queue_fill.set(most(|it| it.fill_percent));
            metrics.long_queue_expiry.set(most(|it| it.expiry_percent));
            hub.long_queues.warn(all.clone());
            *hub.room_watch.of_sessions.lock() = of_sessions(all.clone());
            metrics.long_queues.set(all.count() as i64);
            // The schedule drops a task that becomes due while it is still running.
            done(Outcome::Done);
            if !hub.long_queues.lock().is_empty() {
                hub.plan_measurement();
            }
        };
        gather(sessions, measure, Box::new(measured));
    }

    fn measure(&self, session: SessionKey, done: Then<Option<Measurement>>) {
        let (hub, key) = (self.hub.clone(), Prefix::new(&session));
        let query = Query::LongQueue(session.clone());
        let found = move |answer| {
            let measurement = match answer {
                Ok(Answer::LongQueue(None)) => return done(None),
                Ok(Answer::LongQueue(Some(queue))) => hub.measurement(&session, queue),
                _ => None,
            };
            hub.watch_queue(session);
            done(measurement);
        };
        self.client.query(key.as_bytes(), query, Box::new(found));
    }
}
