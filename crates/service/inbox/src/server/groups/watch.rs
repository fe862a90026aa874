//! The leader reads each of its partitions regularly. It measures them, and finds the members whose node or session has
//! ended.

use std::collections::BTreeMap;
use std::sync::Arc;

use bifrust_kv::{Then, Wire as _};
use bifrust_model::{SessionKey, TenantNumber, TopicFilter};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::Groups;
use super::backlog::BacklogChart;
use super::expiry::{Expiries, ExpiryWatch};
use super::watch_memory::WatchMemory;
use crate::gather::{Start, gather};
use crate::schema::{GroupPrefix, Prefix};
use crate::server::{Hub, Outcome, Task};
use crate::store::group::{Action, GroupAnswer, GroupQuery, PartitionState};
use crate::store::{Answer, Command, Query};
use crate::{MeasuredPartition, PartitionKey, SeatKey};

/// Milliseconds between two reads of a partition, and between two reads of an empty one that gets no commands.
const WATCH_EVERY_MS: u64 = 5_000;
const IDLE_WATCH_EVERY_MS: u64 = 600_000;

/// Milliseconds between two checks of the members' sessions and of the declaration in partition 0. Each persistent member
/// costs a query, so a large group is checked less often.
const CHECK_EVERY_MS: u64 = 60_000;
const CHECK_MS_PER_MEMBER: u64 = 100;

/// Milliseconds until a failed [`Action::Tend`] is repeated.
const RETRY_MS: u64 = 1_000;

/// The partitions that this node leads. Each has one [`Task::WatchGroup`], which removes it.
#[derive(Default)]
pub(crate) struct Watched {
    /// The values are boxed, because half of the places in a `BTreeMap` can be empty.
    partitions: Mutex<Partitions>,
    memory: Mutex<WatchMemory>,
}

type Partitions = BTreeMap<PartitionKey, Box<Watch>>;

#[derive(Default)]
struct Watch {
    /// When the last check began; `None` after this node has begun to lead the partition, or its declaration has changed.
    checked_ms: Option<u64>,
    /// The tenant's limits for sessions at that time: messages and bytes.
    session_limits: (Option<u32>, Option<u64>),
    /// Whether the partition has had a command since its last read.
    is_active: bool,
    keeps_history: bool,
    /// Only used in partition 0 of an automatic queue.
    expiry: ExpiryWatch,
    measured: Option<MeasuredPartition>,
    backlog: BacklogChart,
}

impl Watched {
    fn lock(&self) -> MutexGuard<'_, Partitions> {
        self.partitions.lock()
    }
}

impl Hub {
    /// The watch of a partition, which is created if necessary.
    fn open_watch<'w>(&self, watched: &'w mut Partitions, key: &PartitionKey) -> &'w mut Watch {
        watched.entry(key.clone()).or_insert_with(|| {
            (self.watched.memory.lock()).count(key, 1, self.reporting.usage.as_ref());
            Box::default()
        })
    }

    fn end_watch(&self, watched: &mut Partitions, key: &PartitionKey) {
        if watched.remove(key).is_some() {
            (self.watched.memory.lock()).count(key, -1, self.reporting.usage.as_ref());
        }
    }

    /// Begins to watch a partition, and completes what an earlier leader or a crashed caller has left undone.
    pub(super) fn watch_partition(&self, key: PartitionKey) {
        self.open_watch(&mut self.watched.lock(), &key).checked_ms = None;
        if key.number == 0 {
            self.timer.add_now(Task::SettleGroup(key.clone()));
        }
        self.timer.add_urgent(0, Task::TendGroup(key.clone()));
        self.timer.add_now(Task::WatchGroup(key));
    }

    pub(super) fn note_expiries(&self, key: &PartitionKey, found: Expiries) {
        if let Some(watch) = self.watched.lock().get_mut(key) {
            watch.expiry.take_review(self, found);
        }
    }

    pub(super) fn note_active(&self, key: &PartitionKey) {
        let key = match self.watched.lock().range_mut(key..=key).next() {
            Some((own, watch)) => {
                watch.is_active = true;
                // A history can reach the tenant's quota between two reads.
                if watch.keeps_history {
                    self.timer.add_now(Task::TrimGroup(own.clone()));
                }
                own.clone()
            }
            None => key.detached(),
        };
        self.timer
            .add(self.clock.now_ms() + WATCH_EVERY_MS, Task::WatchGroup(key));
    }

    /// Reads all partitions now, because a node has ended.
    pub(crate) fn look_for_lost_members(&self) {
        for key in Vec::from_iter(self.watched.lock().keys().cloned()) {
            self.timer.add_now(Task::WatchGroup(key));
        }
    }

    /// Ends the watches of partitions that another node leads now. Otherwise both nodes would charge the tenant.
    pub(crate) fn review_watches(&self) {
        for key in Vec::from_iter(self.watched.lock().keys().cloned()) {
            if !self.leads_partition(&key) {
                self.timer.add_now(Task::WatchGroup(key));
            }
        }
    }

    pub(crate) fn measured_partitions(
        &self,
        tenant: Option<TenantNumber>,
    ) -> Vec<MeasuredPartition> {
        let measured = |watch: &Watch| {
            Some(MeasuredPartition {
                expiry_percent: watch.expiry.percent(self),
                ..watch.measured.clone()?
            })
        };
        // This filter comes before all shared ones.
        let lowest = TopicFilter::new("#".into()).expect("this is a valid filter");
        let watched = self.watched.lock();
        let later = watched.range(PartitionKey::first(tenant.unwrap_or(TenantNumber(0)), lowest)..);
        let own = later.take_while(|(key, _)| tenant.is_none_or(|it| it == key.tenant));
        let mut all = Vec::from_iter(own.filter_map(|(_, watch)| measured(watch)));
        drop(watched);
        all.retain(|it| self.leads_partition(&it.key));
        all
    }

    /// The [backlog](crate::Inbox::backlog_steps) of the partitions of a group that this node leads.
    pub(crate) fn backlog_steps(&self, first: &PartitionKey) -> Vec<Option<u64>> {
        let (watched, now_ms) = (self.watched.lock(), self.clock.now_ms());
        let partitions = watched
            .range(first..=&first.with_number(u8::MAX))
            .filter(|(key, _)| self.leads_partition(key));
        let add = |sums: Vec<Option<u64>>, steps: Vec<Option<u64>>| {
            sums.into_iter()
                .zip(steps)
                .map(|(sum, step)| Some(sum? + step?))
                .collect()
        };
        partitions
            .map(|(_, watch)| watch.backlog.steps(now_ms))
            .reduce(add)
            .unwrap_or_default()
    }

    fn leads_partition(&self, key: &PartitionKey) -> bool {
        self.led.contains(GroupPrefix::new(key).as_bytes())
    }

    /// Returns whether a review has to read the expiries of the members' sessions.
    fn needs_expiries(&self, key: &PartitionKey, state: &PartitionState) -> bool {
        let mut watched = self.watched.lock();
        let Some(watch) = watched.get_mut(key) else {
            return false;
        };
        if key.number > 0 || !state.head.declared.declaration.is_automatic {
            watch.expiry = ExpiryWatch::default();
            return false;
        }
        let pause_ms = CHECK_MS_PER_MEMBER * u64::from(state.head.members.rows);
        watch.expiry.take_read(self, state, pause_ms)
    }

    /// Keeps the figures of a partition. Returns whether a check is due.
    fn note_read(&self, key: &PartitionKey, state: &PartitionState) -> bool {
        let settings = self
            .tenants
            .tenant(key.tenant)
            .map(|tenant| tenant.settings.load_full());
        let session_limits = settings.map_or((Some(0), Some(0)), |it| self.chosen_limits(&it));
        let (size, outlook) = (state.size, self.outlook(key.tenant));
        let room_percent = outlook.queue_percent(state.holding());
        let mut watched = self.watched.lock();
        let watch = self.open_watch(&mut watched, key);
        watch.keeps_history = state.head.keeps_history();
        watch
            .backlog
            .record(self.clock.now_ms(), size.waiting + size.lent);
        watch.measured = (!state.head.declared.is_deleted).then(|| MeasuredPartition {
            key: key.clone(),
            size,
            expiry_percent: 0,
            partitions: state.head.declared.declaration.partitions,
            history_bytes: state.head.history.kept.bytes,
            members: state
                .seats
                .iter()
                .filter(|seat| seat.row.offer.is_some())
                .count() as u64,
            fill_percent: state
                .partition(key.number, None)
                .fill_percent()
                .max(room_percent),
            room_percent,
        });
        let (now_ms, every_ms) = (
            self.clock.now_ms(),
            CHECK_EVERY_MS.max(CHECK_MS_PER_MEMBER * u64::from(state.head.members.rows)),
        );
        let is_due = watch
            .checked_ms
            .is_none_or(|at_ms| at_ms + every_ms <= now_ms)
            || watch.session_limits != session_limits;
        if is_due {
            (watch.checked_ms, watch.session_limits) = (Some(now_ms), session_limits);
        }
        is_due
    }
}

impl Groups {
    /// Finds a page of the partitions between two keys, as far as this node leads their ranges.
    pub(crate) fn find(&self, from: Bytes, until: Option<Bytes>, done: Then<Outcome>) {
        let hub = self.hub.clone();
        let key = hub.led.first_from(from);
        let Some(key) = key.filter(|key| until.as_ref().is_none_or(|until| key < until)) else {
            return done(Outcome::Done);
        };
        let query = Query::Group(GroupQuery::Partitions {
            from: key.clone(),
            until: until.clone(),
        });
        let answered = move |answer| {
            let Ok((Answer::Group(GroupAnswer::Partitions { found, next }), end)) = answer else {
                return done(Outcome::Failed);
            };
            found
                .into_iter()
                .for_each(|(key, _)| hub.watch_partition(key));
            if let Some(from) = next.or(end) {
                hub.timer.add_now(Task::FindGroups { from, until });
            }
            done(Outcome::Done);
        };
        self.client.query_range(&key, query, Box::new(answered));
    }

    pub(crate) fn watch(&self, key: PartitionKey, done: Then<Outcome>) {
        if !self.hub.leads_partition(&key) {
            self.hub.end_watch(&mut self.hub.watched.lock(), &key);
            return done(Outcome::Done);
        }
        let (groups, hub, watched) = (self.clone(), self.hub.clone(), key.clone());
        let go_on: Then<bool> = Box::new(move |is_idle| {
            // First, because the schedule drops a task that is still running.
            done(Outcome::Done);
            let is_active = hub
                .watched
                .lock()
                .get_mut(&watched)
                .map(|watch| std::mem::take(&mut watch.is_active));
            if let Some(is_active) = is_active {
                let pause_ms = if is_idle && !is_active {
                    IDLE_WATCH_EVERY_MS
                } else {
                    WATCH_EVERY_MS
                };
                hub.timer
                    .add(hub.clock.now_ms() + pause_ms, Task::WatchGroup(watched));
            }
        });
        let read = key.clone();
        let answered = move |state: Result<Option<Box<PartitionState>>, _>| match state {
            Ok(Some(state)) => {
                let is_idle = state.head.stored().0 == 0
                    && !state.head.declared.declaration.options.has_old_defaults
                    && !state.head.losses.are_unmarked()
                    && !is_ending(&key, &state)
                    && !may_expire_elsewhere(&key, &state)
                    && state.seats.iter().all(|it| it.row.offer.is_some());
                groups.examine(key, &state, Box::new(move |()| go_on(is_idle)));
            }
            Ok(None) => {
                // A partition that was declared again meanwhile is not checked yet.
                let mut watched = groups.hub.watched.lock();
                match watched.get_mut(&key) {
                    Some(watch) if watch.checked_ms.is_none() => watch.checked_ms = Some(0),
                    _ => {
                        groups.hub.end_watch(&mut watched, &key);
                        groups.hub.timer.cancel(|it| it.cancel_partition(&key));
                    }
                }
                drop(watched);
                go_on(false);
            }
            Err(_) => go_on(false),
        };
        self.state(&read, false, Box::new(answered));
    }

    fn examine(self, key: PartitionKey, state: &PartitionState, done: Then<()>) {
        let is_checked = self.hub.note_read(&key, state);
        if self.hub.is_trim_due(&key, state) {
            self.hub.timer.add_now(Task::TrimGroup(key.clone()));
        }
        if state.head.losses.are_unmarked() {
            self.hub.timer.add_now(Task::MarkMembers(key.clone()));
        }
        let declared = &state.head.declared;
        if key.number == 0
            && declared.declaration.options.has_old_defaults
            && self.hub.marks_losses()
        {
            let stamp = self.hub.clock.stamp().0;
            self.execute(&key, Action::Upgrade { stamp }, Box::new(drop)); // The next read repeats a failure.
        }
        let may_end =
            is_ending(&key, state) && (state.size.messages() == 0 || state.head.members.rows == 0);
        let needs_expiries = self.hub.needs_expiries(&key, state);
        let needs_review = declared.declaration.is_automatic || state.head.members.rows > 0;
        if key.number == 0 && needs_review && (is_checked || may_end || needs_expiries) {
            self.hub.timer.add_now(Task::ReviewGroup(key.clone()));
        }
        if is_checked && key.number > 0 && !state.head.declared.is_deleted {
            self.follow_first(&key, state.head.declared, Box::new(drop)); // A later check repeats a failure.
        }
        let seats = || state.seats.iter().map(|seat| &seat.row);
        let lost =
            seats().filter(|seat| seat.connection.is_some_and(|it| self.hub.is_lost(&it.node)));
        let lost: Vec<_> = lost
            .map(|seat| (seat.key.clone(), seat.turn.epoch))
            .collect();
        let absent = seats()
            .filter(|seat| is_checked && seat.connection.is_none())
            .map(|seat| seat.key.clone())
            .collect();
        let is_due = state
            .due_ms
            .is_some_and(|at_ms| at_ms <= self.hub.expiry_time_ms());
        let (groups, tenant) = (self.clone(), key.tenant);
        let checked = move |ended: Vec<SeatKey>| {
            if is_due || !lost.is_empty() || !ended.is_empty() {
                groups.execute(
                    &key,
                    Action::Tend { lost, ended },
                    Box::new(move |_| done(())),
                );
            } else {
                done(());
            }
        };
        self.keep_ended(tenant, absent, Box::new(checked));
    }

    /// Returns the seats whose session is known to have ended.
    fn keep_ended(self, tenant: TenantNumber, seats: Vec<SeatKey>, done: Then<Vec<SeatKey>>) {
        let if_ended: Start<SeatKey, Option<SeatKey>> = Arc::new(move |seat, done| {
            let session = SessionKey {
                tenant,
                client: seat.client.clone(),
            };
            let key = Prefix::new(&session);
            let answered = move |answer| {
                let has_ended = matches!(answer, Ok(Answer::RouteChange(stored)) if stored.is_none_or(|it| it.incarnation != seat.incarnation));
                done(has_ended.then_some(seat));
            };
            self.client.query(
                key.as_bytes(),
                Query::RouteChange(session),
                Box::new(answered),
            );
        });
        gather(
            seats,
            if_ended,
            Box::new(move |ended| done(ended.into_iter().flatten().collect())),
        );
    }

    /// Sends [`Action::Tend`]. The task ends at once, because the command's effects may ask for the next one.
    pub(crate) fn tend(&self, key: PartitionKey, done: Then<Outcome>) {
        done(Outcome::Done);
        if !self.hub.leads_partition(&key) {
            return;
        }
        let (hub, again) = (self.hub.clone(), Task::TendGroup(key.clone()));
        let replied = move |result: Result<_, _>| {
            if result.is_err() {
                hub.timer.add(hub.clock.now_ms() + RETRY_MS, again);
            }
        };
        self.execute(
            &key,
            Action::Tend {
                lost: Vec::new(),
                ended: Vec::new(),
            },
            Box::new(replied),
        );
    }

    /// Repeats the encoded [`Action::Leave`] of a connection that no longer waits for it.
    pub(crate) fn leave_again(&self, key: &PartitionKey, command: Bytes, done: Then<Outcome>) {
        let Ok(command) = Command::decode(command) else {
            return done(Outcome::Done);
        };
        self.execute_command(
            key,
            command,
            Box::new(move |result| done(Outcome::of(result.is_ok()))),
        );
    }
}

/// Whether this is partition 0 of an automatic queue to which no persistent session subscribes.
fn is_ending(key: &PartitionKey, state: &PartitionState) -> bool {
    key.number == 0
        && state.head.declared.declaration.is_automatic
        && state.head.members.subscribed == 0
}

/// Whether this is partition 0 of an automatic queue without a connected member, whose other partitions may have messages.
fn may_expire_elsewhere(key: &PartitionKey, state: &PartitionState) -> bool {
    let declaration = &state.head.declared.declaration;
    key.number == 0
        && declaration.is_automatic
        && declaration.partitions > 1
        && state.seats.is_empty()
}
