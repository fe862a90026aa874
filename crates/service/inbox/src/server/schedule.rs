//! The schedule of tasks, without a clock or threads. All tasks follow from rows, so those that
//! do not fit can be left out: a later scan finds them again.

use std::ops::RangeBounds;

use ahash::RandomState;
use bifrust_model::{SessionKey, TenantNumber, TopicFilter};
use bytes::Bytes;
use hashbrown::{HashMap, HashSet};

use super::RouteEnd;
use super::waiting::Waiting;
use crate::{Config, PartitionKey};

/// Maximum number of scheduled tasks.
const WAITING_MAX: usize = 1_000_000;

/// Of these, the most of one tenant, apart from its wills. A task takes about 400 bytes.
const TENANT_WAITING_MAX: usize = 200_000;

/// A tenant with this many tasks gets further ones only if they are due within [`NEAR_MS`]. So its distant tasks leave
/// room for the near ones.
const DISTANT_MAX: usize = 50_000;
const NEAR_MS: u64 = 300_000;

/// Delay before the next scan if a task did not fit, in milliseconds.
const SCAN_SOON_MS: u64 = 30_000;

const FIRST_RETRY_MS: u64 = 500;
const LAST_RETRY_MS: u64 = 60_000;

/// A scheduled task.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Task {
    /// Read the deadline rows between two keys, as far as this node leads their ranges, and schedule what they ask for.
    Scan { from: Bytes, until: Option<Bytes> },
    /// End a connection whose node has ended.
    Lose { session: SessionKey, epoch: u64 },
    /// End a session that has expired.
    Expire { session: SessionKey, epoch: u64 },
    /// Send a will.
    SendWill { session: SessionKey, epoch: u64 },
    /// Delete a will that was sent.
    ForgetWill { session: SessionKey, epoch: u64 },
    /// Remove the routes and then the rows of an ended session.
    Sweep {
        session: SessionKey,
        incarnation: u64,
    },
    /// Delete records of publishers that have no unreleased publishes.
    Tidy {
        session: SessionKey,
        incarnation: u64,
    },
    /// Delete records of publishers that are gone.
    Forget {
        session: SessionKey,
        incarnation: u64,
    },
    /// Find the long queues between two keys, and index those that have no index.
    Survey { from: Bytes, until: Option<Bytes> },
    /// Set the metrics of long queues.
    MeasureQueues,
    /// Look for tenants and queues that use up their room.
    WatchRoom,
    /// End marked sessions, because the disk is nearly full.
    Evict,
    /// Delete expired messages from a queue.
    Purge { session: SessionKey },
    /// Repair the routes of a session, so that they agree with its subscriptions.
    Route {
        session: SessionKey,
        incarnation: u64,
    },
    /// Continue a tenant's route changes that were refused for lack of room.
    CallRoutes { tenant: TenantNumber },
    /// Ask whether a session for which this node refuses publishers has room again.
    CheckRoom {
        session: SessionKey,
        incarnation: u64,
    },
    /// Ask whether a session that the health names still has its mark.
    CheckMark { session: SessionKey },
    /// Mark the persistent members of an automatic queue for what this partition has lost.
    MarkMembers(PartitionKey),
    /// Tell the queue of a group what a session has to do with the group.
    Enroll {
        session: SessionKey,
        incarnation: u64,
        filter: TopicFilter,
    },
    /// Compare a group's members with its routes and their sessions, and end an automatic queue that has none.
    ReviewGroup(PartitionKey),
    /// Find the partitions of groups between two keys.
    FindGroups { from: Bytes, until: Option<Bytes> },
    /// Read and measure a partition.
    WatchGroup(PartitionKey),
    /// Let a partition do what is due.
    TendGroup(PartitionKey),
    /// Trims the history of a partition, if that is due.
    TrimGroup(PartitionKey),
    /// Make a group's route and partitions agree with its declaration.
    SettleGroup(PartitionKey),
    /// Ask whether a partition for which this node refuses publishers has room again.
    CheckGroupRoom(PartitionKey),
    /// Delete a partition's records of publishers that are gone.
    ForgetInGroup(PartitionKey),
    /// Repeat the encoded command by which a connection gives up its seat.
    LeaveGroup(PartitionKey, Bytes),
}

impl Task {
    /// The search for all partitions of groups.
    pub(crate) const FIND_GROUPS: Self = Self::FindGroups {
        from: Bytes::new(),
        until: None,
    };

    /// The scan of all keys.
    pub(crate) const SCAN: Self = Self::Scan {
        from: Bytes::new(),
        until: None,
    };

    /// The survey of all keys.
    pub(crate) const SURVEY: Self = Self::Survey {
        from: Bytes::new(),
        until: None,
    };

    pub(crate) fn enroll(member: &RouteEnd, filter: TopicFilter) -> Self {
        Self::Enroll {
            session: member.session(),
            incarnation: member.incarnation,
            filter,
        }
    }

    /// `None` if the task concerns all tenants.
    pub(super) fn tenant(&self) -> Option<TenantNumber> {
        match self {
            Self::Scan { .. }
            | Self::Survey { .. }
            | Self::MeasureQueues
            | Self::WatchRoom
            | Self::Evict
            | Self::FindGroups { .. } => None,
            Self::Lose { session, .. }
            | Self::Expire { session, .. }
            | Self::SendWill { session, .. }
            | Self::ForgetWill { session, .. }
            | Self::Sweep { session, .. }
            | Self::Tidy { session, .. }
            | Self::Forget { session, .. }
            | Self::Purge { session }
            | Self::CheckMark { session }
            | Self::Route { session, .. }
            | Self::CheckRoom { session, .. }
            | Self::Enroll { session, .. } => Some(session.tenant),
            Self::CallRoutes { tenant } => Some(*tenant),
            Self::ReviewGroup(key)
            | Self::MarkMembers(key)
            | Self::WatchGroup(key)
            | Self::TendGroup(key)
            | Self::TrimGroup(key)
            | Self::SettleGroup(key)
            | Self::CheckGroupRoom(key)
            | Self::ForgetInGroup(key)
            | Self::LeaveGroup(key, _) => Some(key.tenant),
        }
    }

    /// What the task is for, in words for operators.
    pub(super) fn purpose(&self) -> &'static str {
        match self {
            Self::Lose { .. } | Self::SendWill { .. } | Self::ForgetWill { .. } => "send a will",
            Self::Expire { .. } | Self::Sweep { .. } | Self::Evict => "end a session",
            Self::Purge { .. } => "delete expired messages",
            Self::Route { .. } | Self::Enroll { .. } => "repair the routes of a session",
            _ => "check a session or the queue of a group",
        }
    }

    /// Whether a later scan finds the task again.
    fn is_found_again(&self) -> bool {
        !matches!(
            self,
            Self::Scan { .. }
                | Self::Survey { .. }
                | Self::MeasureQueues
                | Self::WatchRoom
                | Self::Evict
                | Self::ForgetWill { .. }
                | Self::CallRoutes { .. }
                | Self::CheckRoom { .. }
                | Self::Enroll { .. }
                | Self::ReviewGroup(_)
                | Self::FindGroups { .. }
                | Self::CheckMark { .. }
                | Self::MarkMembers(_)
                | Self::WatchGroup(_)
                | Self::TendGroup(_)
                | Self::TrimGroup(_)
                | Self::SettleGroup(_)
                | Self::CheckGroupRoom(_)
                | Self::LeaveGroup(..)
        )
    }
}

/// How a task ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// Try again. The delay grows with each failure.
    Failed,
}

impl Outcome {
    pub(crate) fn of(is_done: bool) -> Self {
        if is_done { Self::Done } else { Self::Failed }
    }
}

/// The schedule.
#[derive(Debug)]
pub(crate) struct Schedule {
    running_max: usize,
    scan_every_ms: u64,
    ordinary: Waiting,
    /// Tasks that connections wait for: earlier wills, moves of messages, and questions about full queues. They start
    /// first, and as many again as `running_max` may run for them, so that a flood of wills or ended sessions does not
    /// hold them up.
    urgent: Waiting,
    /// Each [`Task::CallRoutes`]. Changes of routes wait for them, also before any other task may run.
    route_calls: Waiting,
    running: HashSet<Task, RandomState>,
    failures: HashMap<Task, u32, RandomState>,
    /// A task that has failed. See [`Self::stuck`].
    stuck: Option<Task>,
    is_scan_due_soon: bool,
}

impl Schedule {
    pub(crate) fn new(config: &Config) -> Self {
        let scan_every_ms = u64::try_from(config.scan_every.as_millis()).unwrap_or(u64::MAX);
        Self {
            running_max: config.tasks_max.get(),
            scan_every_ms: scan_every_ms.max(1_000),
            ordinary: Waiting::default(),
            urgent: Waiting::default(),
            route_calls: Waiting::default(),
            running: HashSet::default(),
            failures: HashMap::default(),
            stuck: None,
            is_scan_due_soon: false,
        }
    }

    /// Tasks further ahead than this are left out, because a scan before that time finds them.
    fn horizon_ms(&self) -> u64 {
        self.scan_every_ms.saturating_mul(2)
    }

    /// Schedules a task.
    pub(crate) fn add(&mut self, at_ms: u64, task: Task, now_ms: u64) {
        if matches!(task, Task::CallRoutes { .. }) {
            return self.route_calls.add(at_ms, task);
        }
        if task.is_found_again() {
            if self.is_sent(&task) {
                return;
            }
            if at_ms > now_ms.saturating_add(self.horizon_ms()) {
                return;
            }
            let of_tenant = self.ordinary.len_beside(&task);
            if of_tenant >= DISTANT_MAX && at_ms > now_ms.saturating_add(NEAR_MS) {
                return self.add(now_ms + NEAR_MS - SCAN_SOON_MS, Task::SCAN, now_ms);
            }
            let is_will = matches!(task, Task::Lose { .. } | Task::SendWill { .. });
            if self.ordinary.len() >= WAITING_MAX || of_tenant >= TENANT_WAITING_MAX && !is_will {
                return self.scan_soon(now_ms);
            }
        }
        self.ordinary.add(at_ms, task);
    }

    /// Schedules a task that a connection waits for.
    pub(crate) fn add_urgent(&mut self, at_ms: u64, task: Task) {
        self.urgent.add(at_ms, task);
    }

    /// Whether the task waits among those that are not urgent.
    pub(crate) fn is_waiting(&self, task: &Task) -> bool {
        self.ordinary.contains(task)
    }

    /// Drops the expiries of a session's connections before this epoch. Each would otherwise wait for up to two hours.
    pub(crate) fn cancel_expiries(&mut self, session: &SessionKey, before: u64) {
        let expire = |epoch| Task::Expire {
            session: session.clone(),
            epoch,
        };
        self.cancel(expire(0)..expire(before));
    }

    /// Drops the distant tasks of a session that has ended.
    pub(crate) fn cancel_session(&mut self, session: &SessionKey, incarnation: u64) {
        self.cancel_expiries(session, u64::MAX);
        let purge = Task::Purge {
            session: session.clone(),
        };
        let forget = Task::Forget {
            session: session.clone(),
            incarnation,
        };
        for task in [purge, forget] {
            self.cancel(&task..=&task);
        }
    }

    /// Drops the distant tasks of a partition that has no rows any more.
    pub(crate) fn cancel_partition(&mut self, key: &PartitionKey) {
        for task in [
            Task::TendGroup(key.clone()),
            Task::ForgetInGroup(key.clone()),
        ] {
            self.cancel(&task..=&task);
        }
    }

    fn cancel(&mut self, tasks: impl RangeBounds<Task> + Clone) {
        for waiting in [&mut self.ordinary, &mut self.urgent] {
            waiting.cancel(tasks.clone(), |task| {
                self.failures.remove(task);
            });
        }
    }

    /// Removes the next [`Task::CallRoutes`] that is due. It ends at once, so it needs no room.
    pub(crate) fn next_route_call(&mut self, now_ms: u64) -> Option<Task> {
        self.route_calls.pop(now_ms)
    }

    /// When the next [`Task::CallRoutes`] is due.
    pub(crate) fn next_route_call_at(&self) -> Option<u64> {
        self.route_calls.next_at()
    }

    /// Starts the next other task that is due, unless the maximum number is running.
    pub(crate) fn next(&mut self, now_ms: u64) -> Option<Task> {
        loop {
            let urgent = self.has_urgent_room().then(|| self.urgent.pop(now_ms));
            let task = match urgent.flatten() {
                Some(task) => task,
                None if self.has_room() => self.ordinary.pop(now_ms)?,
                None => return None,
            };
            // The other list may still have had a will that is sent by now.
            if !self.is_sent(&task) && self.running.insert(task.clone()) {
                return Some(task);
            }
        }
    }

    /// When the next task is due that has room. The end of a running task wakes the timer.
    pub(crate) fn next_at(&self) -> Option<u64> {
        let urgent = self.urgent.next_at().filter(|_| self.has_urgent_room());
        let ordinary = self.ordinary.next_at().filter(|_| self.has_room());
        urgent.into_iter().chain(ordinary).min()
    }

    fn has_room(&self) -> bool {
        self.running.len() < self.running_max
    }

    fn has_urgent_room(&self) -> bool {
        self.running.len() < 2 * self.running_max
    }

    /// Records the end of a task, and schedules it again if it failed.
    pub(crate) fn finish(&mut self, task: Task, outcome: Outcome, now_ms: u64) {
        self.running.remove(&task);
        if outcome == Outcome::Done {
            self.failures.remove(&task);
            return;
        }
        let failures = self.failures.entry(task.clone()).or_insert(0);
        let delay_ms = FIRST_RETRY_MS
            .saturating_mul(1 << (*failures).min(20))
            .min(LAST_RETRY_MS);
        *failures += 1;
        self.add(now_ms + delay_ms, task.clone(), now_ms);
        if self.stuck().is_none() {
            self.stuck = Some(task);
        }
    }

    /// A task that has failed, and is still being tried. The first failure counts, because one attempt can wait long for a range.
    pub(crate) fn stuck(&self) -> Option<&Task> {
        self.stuck.as_ref().filter(|task| {
            self.failures.contains_key(*task)
                && (self.running.contains(*task) || self.ordinary.contains(task))
        })
    }

    /// Schedules the next scan after the current one has read all rows.
    pub(crate) fn plan_scan(&mut self, now_ms: u64) {
        self.is_scan_due_soon = false;
        let at_ms = now_ms.saturating_add(self.scan_every_ms);
        self.add(at_ms, Task::SCAN, now_ms);
    }

    /// Whether the task would send a will that was already sent and is only waiting for its
    /// deletion.
    fn is_sent(&self, task: &Task) -> bool {
        let Task::SendWill { session, epoch } = task else {
            return false;
        };
        let forget = Task::ForgetWill {
            session: session.clone(),
            epoch: *epoch,
        };
        self.ordinary.contains(&forget) || self.running.contains(&forget)
    }

    fn scan_soon(&mut self, now_ms: u64) {
        if !self.is_scan_due_soon {
            self.is_scan_due_soon = true;
            self.add(now_ms + SCAN_SOON_MS, Task::SCAN, now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::ClientId;

    use super::*;

    fn session() -> SessionKey {
        SessionKey {
            tenant: TenantNumber(1),
            client: ClientId::new("c").unwrap(),
        }
    }

    fn expire(epoch: u64) -> Task {
        let session = session();
        Task::Expire { session, epoch }
    }

    #[test]
    fn what_has_ended_leaves_no_task_behind() {
        let mut schedule = Schedule::new(&Config::default());
        (1..=3).for_each(|epoch| schedule.add(0, expire(epoch), 0));
        assert_eq!(schedule.next(0), Some(expire(1)));
        schedule.finish(expire(1), Outcome::Failed, 0);
        schedule.cancel_expiries(&session(), 3);
        assert!(schedule.failures.is_empty());
        assert!(schedule.ordinary.len() == 1 && schedule.ordinary.contains(&expire(3)));

        schedule.add(9, Task::Purge { session: session() }, 0);
        let filter = TopicFilter::new("$share/g/a".into()).unwrap();
        let key = PartitionKey::first(TenantNumber(1), filter);
        schedule.add_urgent(9, Task::TendGroup(key.clone()));
        schedule.add(9, Task::ForgetInGroup(key.clone()), 0);
        schedule.cancel_session(&session(), 1);
        schedule.cancel_partition(&key);
        assert_eq!(schedule.next_at(), None);
    }

    #[test]
    fn a_task_is_stuck_from_its_first_failure_until_it_is_done() {
        let mut schedule = Schedule::new(&Config::default());
        schedule.add(0, expire(1), 0);
        let outcomes = [false, false, false, false, true].map(Outcome::of);
        let mut now_ms = 0;
        let stuck = outcomes.map(|outcome| {
            now_ms += LAST_RETRY_MS;
            let task = schedule.next(now_ms).unwrap();
            schedule.finish(task, outcome, now_ms);
            schedule.stuck().is_some()
        });
        assert_eq!(stuck, [true, true, true, true, false]);
    }

    #[test]
    fn tasks_come_at_their_time_once() {
        let mut schedule = Schedule::new(&Config::default());
        schedule.add(20, expire(1), 0);
        schedule.add(10, expire(2), 0);
        schedule.add(30, expire(2), 0);
        schedule.add(15, expire(1), 0);
        assert_eq!(schedule.next(9), None);
        assert_eq!(schedule.next_at(), Some(10));
        assert_eq!(schedule.next(10), Some(expire(2)));
        assert_eq!(schedule.next(16), Some(expire(1)));
        assert_eq!(schedule.next(99), None);
    }

    #[test]
    fn a_task_under_way_is_not_begun_again() {
        let mut schedule = Schedule::new(&Config::default());
        schedule.add(1, expire(1), 0);
        assert_eq!(schedule.next(1), Some(expire(1)));
        schedule.add(2, expire(1), 1);
        assert_eq!(schedule.next(2), None);
        schedule.finish(expire(1), Outcome::Done, 3);
        schedule.add(4, expire(1), 3);
        assert_eq!(schedule.next(4), Some(expire(1)));
    }

    #[test]
    fn a_failed_task_comes_again_later_each_time() {
        let mut schedule = Schedule::new(&Config::default());
        schedule.add(0, expire(1), 0);
        let mut now_ms = 0;
        let mut last_delay = 0;
        for _ in 0..40 {
            assert_eq!(schedule.next(now_ms), Some(expire(1)));
            schedule.finish(expire(1), Outcome::Failed, now_ms);
            let delay = schedule.next_at().unwrap() - now_ms;
            assert!(delay >= last_delay && delay <= LAST_RETRY_MS);
            (last_delay, now_ms) = (delay, now_ms + delay);
        }
        assert_eq!(last_delay, LAST_RETRY_MS);
    }

    #[test]
    fn no_more_run_than_may() {
        let mut schedule = Schedule::new(&Config::default());
        let running_max = schedule.running_max;
        for epoch in 0..=running_max as u64 {
            schedule.add(1, expire(epoch), 0);
        }
        let begun: Vec<_> = std::iter::from_fn(|| schedule.next(1)).collect();
        assert_eq!(begun.len(), running_max);
        assert_eq!(schedule.next_at(), None);
        schedule.finish(begun[0].clone(), Outcome::Done, 1);
        assert!(schedule.next(1).is_some());
    }

    #[test]
    fn urgent_tasks_have_room_of_their_own_and_do_not_run_twice() {
        let mut schedule = Schedule::new(&Config::default());
        let running_max = schedule.running_max as u64;
        (0..4 * running_max).for_each(|epoch| schedule.add(1, expire(epoch), 0));
        while schedule.next(1).is_some() {}
        (0..4 * running_max).for_each(|epoch| schedule.add_urgent(2, expire(epoch)));
        assert_eq!(schedule.next_at(), Some(2));
        let begun: Vec<_> = std::iter::from_fn(|| schedule.next(2)).collect();
        let expected: Vec<_> = (running_max..2 * running_max).map(expire).collect();
        assert_eq!(begun, expected);
        assert_eq!(schedule.next_at(), None);
    }

    #[test]
    fn the_tasks_of_a_whole_fleet_neither_delay_nor_displace_those_of_another_tenant() {
        let mut schedule = Schedule::new(&Config::default());
        (0..WAITING_MAX as u64).for_each(|epoch| schedule.add(1, expire(epoch), 0));
        assert!(schedule.ordinary.len() <= TENANT_WAITING_MAX + 1);
        assert_eq!(schedule.next(1), Some(expire(0)));
        let session = SessionKey {
            tenant: TenantNumber(2),
            client: ClientId::new("c").unwrap(),
        };
        let will = Task::SendWill { session, epoch: 1 };
        schedule.add(2, will.clone(), 2);
        assert!([schedule.next(2), schedule.next(2)].contains(&Some(will)));
        assert!(schedule.ordinary.contains(&Task::SCAN));
    }

    #[test]
    fn distant_tasks_of_a_fleet_leave_room_for_near_ones_and_are_scanned_in_time() {
        let mut schedule = Schedule::new(&Config::default());
        (1..=TENANT_WAITING_MAX as u64)
            .for_each(|epoch| schedule.add(NEAR_MS + 1, expire(epoch), 0));
        schedule.add(5, expire(0), 0);
        assert_eq!(schedule.next(5), Some(expire(0)));
        assert_eq!(schedule.next(NEAR_MS), Some(Task::SCAN));
    }

    #[test]
    fn what_is_far_ahead_is_left_to_a_later_scan() {
        let mut schedule = Schedule::new(&Config::default());
        schedule.add(schedule.horizon_ms() + 1, expire(1), 0);
        assert_eq!(schedule.next_at(), None);
        schedule.plan_scan(0);
        assert_eq!(schedule.next_at(), Some(schedule.scan_every_ms));
    }
}
