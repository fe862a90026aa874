//! Scheduled tasks. Each one starts calls and returns; the last callback reports the
//! outcome.

use std::sync::{Arc, OnceLock};

use bifrust_dist::RouteError;
use bifrust_kv::{Ack, Client, ExecuteError, Then};
use bifrust_model::{ClientId, NodeRef, SessionKey, TopicFilter};
use bytes::Bytes;

use super::{AsOf, Groups, Hub, Outcome, RouteEnd, RouteRepair, Task};
use crate::gather::{Start, gather};
use crate::schema::Prefix;
use crate::store::{
    Answer, AtEnd, Command, Detach, Due, Expire, Query, Reply, Store, Sweep, Tidy, WillFate,
};
use crate::{EndReason, WillSender};

/// Deadlines read per page.
const SCAN_PAGE: usize = 1024;

/// Subscriptions whose routes are removed per step.
const SWEEP_FILTERS: usize = 256;

/// Other rows of an ended session deleted per command.
pub(super) const SWEEP_ROWS: u32 = 512;

/// Publishers checked per command.
const TIDY_PUBLISHERS: usize = 256;

/// The parts of the service that tasks use.
#[derive(Clone)]
pub(crate) struct Tasks {
    pub(crate) hub: Arc<Hub>,
    pub(crate) client: Client<Store>,
    pub(crate) route_repair: RouteRepair,
    pub(crate) wills: Arc<OnceLock<Arc<dyn WillSender>>>,
}

impl Tasks {
    /// Starts a task.
    pub(crate) fn begin(&self, task: Task) {
        match task.clone() {
            Task::Scan { from, until } => self.scan(from, until, self.reporting(task)),
            Task::Lose { session, epoch } => self.lose(session, epoch, self.reporting(task)),
            Task::Expire { session, epoch } => self.expire(session, epoch, self.reporting(task)),
            Task::SendWill { session, epoch } => {
                let will = (session, epoch);
                self.find_will(will.clone(), self.reporting_will(task, will));
            }
            Task::ForgetWill { session, epoch } => {
                let will = (session, epoch);
                self.forget_will(will.clone(), self.reporting_will(task, will));
            }
            Task::Sweep {
                session,
                incarnation,
            } => self
                .clone()
                .lock_and_sweep(session, incarnation, self.reporting(task)),
            Task::Tidy {
                session,
                incarnation,
            } => self.tidy(session, incarnation, None, self.reporting(task)),
            Task::Route {
                session,
                incarnation,
            } => self.route_repair.repair(
                RouteEnd::of(&session, incarnation),
                self.reporting_success(task),
            ),
            Task::CheckRoom {
                session,
                incarnation,
            } => self.check_room(session, incarnation, self.reporting(task)),
            Task::Enroll {
                session,
                incarnation,
                filter,
            } => self.groups().enroll(
                RouteEnd::of(&session, incarnation),
                filter,
                self.reporting_success(task),
            ),
            Task::CheckMark { session } => self.check_mark(session, self.reporting(task)),
            Task::MarkMembers(key) => self.groups().mark_members(key, self.reporting(task)),
            Task::ReviewGroup(key) => self.groups().review(key, self.reporting(task)),
            Task::Forget {
                session,
                incarnation,
            } => self.forget(session, incarnation, None, self.reporting(task)),
            Task::Survey { from, until } => self.survey(from, until, self.reporting(task)),
            Task::MeasureQueues => self.measure_queues(self.reporting(task)),
            Task::Evict => self.evict(self.reporting(task)),
            Task::WatchRoom => self.watch_room(self.reporting(task)),
            Task::Purge { session } => self.purge(session, self.reporting(task)),
            Task::FindGroups { from, until } => {
                self.groups().find(from, until, self.reporting(task))
            }
            Task::WatchGroup(key) => self.groups().watch(key, self.reporting(task)),
            Task::TendGroup(key) => self.groups().tend(key, self.reporting(task)),
            Task::TrimGroup(key) => self.groups().trim_if_due(key, self.reporting(task)),
            Task::SettleGroup(key) => self.groups().settle(&key, self.reporting_success(task)),
            Task::CheckGroupRoom(key) => self.groups().check_room(&key, self.reporting(task)),
            Task::ForgetInGroup(key) => self.groups().forget(key, None, self.reporting(task)),
            Task::LeaveGroup(key, command) => {
                self.groups()
                    .leave_again(&key, command, self.reporting(task))
            }
            Task::CallRoutes { tenant } => {
                self.route_repair.routes.wake(tenant);
                self.hub.timer.finish(task, Outcome::Done);
            }
        }
    }

    fn reporting(&self, task: Task) -> Then<Outcome> {
        let hub = self.hub.clone();
        Box::new(move |outcome| hub.timer.finish(task, outcome))
    }

    fn reporting_success(&self, task: Task) -> Then<bool> {
        let done = self.reporting(task);
        Box::new(move |is_done| done(Outcome::of(is_done)))
    }

    pub(super) fn groups(&self) -> Groups {
        Groups {
            hub: self.hub.clone(),
            client: self.client.clone(),
        }
    }

    fn lock_and_sweep(self, session: SessionKey, incarnation: u64, done: Then<Outcome>) {
        let (locks, end) = (
            self.route_repair.locks.clone(),
            RouteEnd::of(&session, incarnation),
        );
        locks.take(end, move |lock| {
            let done = Box::new(move |outcome| {
                done(outcome);
                drop(lock);
            });
            self.sweep(session, incarnation, done);
        });
    }

    pub(super) fn execute(
        &self,
        session: &SessionKey,
        command: Command,
        done: Then<Result<Reply, ExecuteError>>,
    ) {
        let key = Prefix::new(session);
        self.client
            .execute(session.tenant, key.as_bytes(), command, Ack::Durable, done);
    }

    /// Executes a command and ignores its reply. Only an error counts as a failure.
    pub(super) fn settle(&self, session: &SessionKey, command: Command, done: Then<Outcome>) {
        let replied = move |result: Result<Reply, ExecuteError>| {
            done(if result.is_ok() {
                Outcome::Done
            } else {
                Outcome::Failed
            });
        };
        self.execute(session, command, Box::new(replied));
    }

    /// Reads a page of deadlines and schedules their tasks.
    fn scan(&self, from: Bytes, until: Option<Bytes>, done: Then<Outcome>) {
        let tasks = self.clone();
        let key = self.hub.led.first_from(from);
        let Some(key) = key.filter(|key| until.as_ref().is_none_or(|until| key < until)) else {
            self.hub.timer.plan_scan();
            return done(Outcome::Done);
        };
        let query = Query::Deadlines {
            from: Some(key.clone()).filter(|key| !key.is_empty()),
            limit: SCAN_PAGE,
            until: AtEnd(None),
        };
        let found = move |answer| {
            let Ok((Answer::Deadlines { found, next }, end)) = answer else {
                return done(Outcome::Failed);
            };
            for (session, due) in found {
                tasks.note(session, due);
            }
            match next.or(end) {
                Some(from) => tasks.hub.timer.add_now(Task::Scan { from, until }),
                None => tasks.hub.timer.plan_scan(),
            }
            done(Outcome::Done);
        };
        self.client.query_range(&key, query, Box::new(found));
    }

    /// Schedules the tasks that a deadline row asks for.
    fn note(&self, session: SessionKey, due: Due) {
        let timer = &self.hub.timer;
        let is_served = |owner: &Option<NodeRef>| {
            let owner = owner.as_ref();
            owner.is_some_and(|owner| !self.hub.is_lost(owner))
        };
        match due {
            Due::Session(deadline) => {
                let epoch = deadline.epoch;
                if is_served(&deadline.owner) {
                    return;
                }
                if deadline.is_unrouted {
                    timer.add_now(Task::Route {
                        session: session.clone(),
                        incarnation: deadline.incarnation,
                    });
                }
                if deadline.owner.is_some() {
                    timer.add_now(Task::Lose { session, epoch });
                } else if let Some(at_ms) = deadline.due_ms {
                    timer.add(at_ms, Task::Expire { session, epoch });
                }
            }
            Due::Will { epoch, deadline } => match deadline.due {
                Some(_) if is_served(&deadline.owner) => {} // That node is sending it.
                Some(at) => {
                    // The row may have been written while the clock was ahead. No will waits longer
                    // than its delay.
                    let delay_ms = u64::from(deadline.delay_seconds) * 1000 + 1;
                    let at_ms = at.millis().min(self.hub.clock.now_ms() + delay_ms);
                    timer.add(at_ms, Task::SendWill { session, epoch });
                }
                None if is_served(&deadline.owner) => {}
                None => timer.add_now(Task::Lose { session, epoch }),
            },
            Due::Purge { at_ms: Some(at_ms) } => self.hub.plan_purge(session, at_ms),
            Due::Purge { at_ms: None } => {}
            Due::Sweep { incarnation } => timer.add_now(Task::Sweep {
                session,
                incarnation,
            }),
        }
    }

    /// Ends a connection whose node has ended. The session counts as disconnected from now on.
    fn lose(&self, session: SessionKey, epoch: u64, done: Then<Outcome>) {
        let command = Command::Detach(Box::new(Detach {
            session: session.clone(),
            epoch,
            stamp: self.hub.clock.stamp(),
            will: WillFate::Due,
            expiry_seconds: None,
            sent_before: None,
            routed: Vec::new(),
            report: AtEnd(Some(EndReason::NodeFailed.into())),
        }));
        self.settle(&session, command, done);
    }

    fn expire(&self, session: SessionKey, epoch: u64, done: Then<Outcome>) {
        let command = Command::Expire(Expire {
            session: session.clone(),
            epoch,
            stamp: self.hub.clock.stamp(),
        });
        self.settle(&session, command, done);
    }

    /// Removes the routes of an ended session, then the rows of its subscriptions, then all other
    /// rows.
    fn sweep(&self, session: SessionKey, incarnation: u64, done: Then<Outcome>) {
        let tasks = self.clone();
        let key = Prefix::new(&session);
        let query = Query::Subscriptions {
            session: session.clone(),
            incarnation,
            after: None,
            limit: SWEEP_FILTERS,
        };
        let found = move |answer| {
            let Ok(Answer::Subscriptions {
                subscriptions,
                leaving,
                ..
            }) = answer
            else {
                return done(Outcome::Failed);
            };
            let filters = subscriptions.into_iter();
            let filters = filters.map(|subscription| subscription.filter);
            let filters = filters.chain(leaving).collect();
            tasks.sweep_filters(session, incarnation, filters, done);
        };
        self.client.query(key.as_bytes(), query, Box::new(found));
    }

    fn sweep_filters(
        &self,
        session: SessionKey,
        incarnation: u64,
        filters: Vec<TopicFilter>,
        done: Then<Outcome>,
    ) {
        let tasks = self.clone();
        let end = RouteEnd::of(&session, incarnation);
        let routes = self.route_repair.routes.clone();
        let as_of = AsOf::change(self.hub.clock.stamp());
        let remove: Start<TopicFilter, Result<(), RouteError>> =
            Arc::new(move |filter, done| routes.remove(&end, filter, as_of, done));
        let swept = filters.clone();
        let removed = move |results: Vec<Result<(), RouteError>>| {
            if results.iter().any(Result::is_err) {
                return done(Outcome::Failed);
            }
            for filter in swept.iter().filter(|it| it.is_shared()) {
                tasks.hub.membership_ended(&session, filter);
                tasks
                    .hub
                    .enroll_soon(&RouteEnd::of(&session, incarnation), filter);
            }
            tasks.pass_entries_on(session, incarnation, swept, done);
        };
        gather(filters, remove, Box::new(removed));
    }

    pub(super) fn sweep_rows(
        &self,
        session: SessionKey,
        incarnation: u64,
        filters: Vec<TopicFilter>,
        limit: u32,
        done: Then<Outcome>,
    ) {
        let command = Command::Sweep(Sweep {
            session: session.clone(),
            incarnation,
            filters,
            limit,
            resumes: true,
        });
        let tasks = self.clone();
        let lane = session.clone();
        let swept = move |result| match result {
            Ok(Reply::Swept { more: true }) => tasks.sweep(session, incarnation, done),
            Ok(_) => {
                tasks.hub.reporting.metrics.swept.add(1);
                done(Outcome::Done);
            }
            Err(_) => done(Outcome::Failed),
        };
        self.execute(&lane, command, Box::new(swept));
    }

    /// Checks the publishers remembered by a session, page by page, and deletes those no longer
    /// needed.
    fn tidy(
        &self,
        session: SessionKey,
        incarnation: u64,
        after: Option<ClientId>,
        done: Then<Outcome>,
    ) {
        let tasks = self.clone();
        let key = Prefix::new(&session);
        let query = Query::Publishers {
            session: session.clone(),
            incarnation,
            after,
            limit: TIDY_PUBLISHERS,
        };
        let found = move |answer| {
            let publishers = match answer {
                Ok(Answer::Publishers(publishers)) if !publishers.is_empty() => publishers,
                // After a failure, the remaining publishers are checked when the next new ones have
                // arrived.
                _ => return done(Outcome::Done),
            };
            let last = publishers.last().cloned();
            let command = Command::Tidy(Tidy {
                session: session.clone(),
                incarnation,
                publishers,
            });
            let lane = session.clone();
            let next = tasks.clone();
            let tidied = move |result| match result {
                Ok(Reply::Done) => next.tidy(session, incarnation, last, done),
                _ => done(Outcome::Done),
            };
            tasks.execute(&lane, command, Box::new(tidied));
        };
        self.client.query(key.as_bytes(), query, Box::new(found));
    }
}
