//! Changes of subscriptions: first the rows, then the routes, then the answer.
//!
//! A request with many filters runs in steps of one window, because other tenants wait while a range applies a command.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::vec::IntoIter;

use bifrust_dist::RouteError;
use bifrust_kv::{Ack, ExecuteError, Related, Then};
use bifrust_model::{Hlc, SessionKey, Subscription, TopicFilter};

use super::{FILTER_BYTES_MAX, Inbox, refusal};
use crate::gather::{Start, gather};
use crate::schema::Prefix;
use crate::server::{AsOf, RouteEnd, Routes, Task};
use crate::store::{self, Command, ConfirmRoutes, Reply};
use crate::{InboxError, SessionRef, StoredSession, Subscribed};

/// How often a change is sent again with a new stamp. Each attempt at a reconciliation can overtake it once.
const REPEATS_MAX: u8 = 8;

/// The filters of one step have at most this many bytes.
const STEP_BYTES_MAX: usize = 1 << 20;

impl Inbox {
    /// Adds or replaces subscriptions, up to `max_filters` per session. Every publish after `done`
    /// runs matches the new subscriptions.
    pub fn subscribe(
        &self,
        session: &SessionRef,
        subscriptions: Vec<Subscription>,
        max_filters: u32,
        done: Then<Result<Vec<Subscribed>, InboxError>>,
    ) {
        match self.change_of(session) {
            Some(change) => self.add(change, subscriptions, max_filters, done),
            None => done(Err(InboxError::Fenced)),
        }
    }

    /// Finds out whether the session has the routes of these subscriptions, with these options. All nodes have them only if
    /// no subscription has changed since [`crate::Opened::are_routes_confirmed`].
    pub fn find_routes(
        &self,
        session: &SessionRef,
        subscriptions: Vec<Subscription>,
        done: Then<bool>,
    ) {
        let Some((change, routes)) = self.change_of(session).zip(self.hub().routes.upgrade())
        else {
            return done(false);
        };
        let find: Start<Subscription, bool> =
            Arc::new(move |subscription, done| routes.find(&change.end, &subscription, done));
        let found = move |found: Vec<bool>| done(!found.contains(&false));
        gather(subscriptions, find, Box::new(found));
    }

    /// Like [`Self::subscribe`], for a session without a connection. Its client gets the retained messages when it
    /// returns. Fails with [`InboxError::Fenced`] if it has returned since the session was read.
    pub fn subscribe_stored(
        &self,
        session: &StoredSession,
        subscriptions: Vec<Subscription>,
        max_filters: u32,
        done: Then<Result<Vec<Subscribed>, InboxError>>,
    ) {
        self.add(Change::stored(session), subscriptions, max_filters, done);
    }

    fn add(
        &self,
        change: Change,
        subscriptions: Vec<Subscription>,
        max_filters: u32,
        done: Then<Result<Vec<Subscribed>, InboxError>>,
    ) {
        let is_too_long =
            |subscription: &Subscription| subscription.filter.as_str().len() > FILTER_BYTES_MAX;
        if subscriptions.iter().any(is_too_long) {
            return done(Err(InboxError::Refused));
        }
        self.change(change, done, move |inbox, change, done| {
            inbox.store_in_steps(
                change,
                subscriptions.into_iter(),
                Vec::new(),
                max_filters,
                done,
            );
        });
    }

    /// Adds the next window of subscriptions, and then the `rest`. `results` are those of the earlier steps.
    fn store_in_steps(
        self,
        change: Change,
        mut rest: IntoIter<Subscription>,
        mut results: Vec<Subscribed>,
        max_filters: u32,
        done: Then<Result<Vec<Subscribed>, InboxError>>,
    ) {
        let step = self.next_step(&mut rest, |it| &it.filter);
        let (inbox, next, left) = (self.clone(), change.clone(), step.len() + rest.len());
        let stored = move |result: Result<Vec<Subscribed>, InboxError>| {
            match result {
                Ok(more) => results.extend(more),
                // The subscriptions of the earlier steps exist, so the request cannot be refused as a whole.
                Err(InboxError::Refused) if !results.is_empty() => {
                    results.extend(std::iter::repeat_n(Subscribed::Failed, left));
                    return done(Ok(results));
                }
                Err(error) => return done(Err(error)),
            }
            if rest.as_slice().is_empty() {
                return done(Ok(results));
            }
            inbox.store_in_steps(next, rest, results, max_filters, done);
        };
        self.store(change, step, max_filters, Box::new(stored));
    }

    /// Removes the next window of subscriptions, and then the `rest`. `existed` has the results of the earlier steps.
    fn end_in_steps(
        self,
        change: Change,
        mut rest: IntoIter<TopicFilter>,
        mut existed: Vec<bool>,
        done: Then<Result<Vec<bool>, InboxError>>,
    ) {
        let step = self.next_step(&mut rest, |it| it);
        let (inbox, next) = (self.clone(), change.clone());
        let ended = move |result: Result<Vec<bool>, InboxError>| {
            match result {
                Ok(more) => existed.extend(more),
                Err(error) => return done(Err(error)),
            }
            if rest.as_slice().is_empty() {
                return done(Ok(existed));
            }
            inbox.end_in_steps(next, rest, existed, done);
        };
        self.end_subscriptions(change, step, Box::new(ended));
    }

    fn next_step<T>(&self, rest: &mut IntoIter<T>, filter: fn(&T) -> &TopicFilter) -> Vec<T> {
        let window = bifrust_kv::admission_window(&self.inner.weights);
        let mut bytes = 0;
        let fitting = rest.as_slice().iter().take(window).take_while(|it| {
            bytes += filter(it).as_str().len().min(STEP_BYTES_MAX);
            bytes <= STEP_BYTES_MAX
        });
        let len = fitting.count();
        rest.take(len).collect()
    }

    /// Executes a change of subscriptions. It may wait long, because its epoch and stamp keep it from undoing a later one.
    pub(super) fn execute_change(
        &self,
        session: &SessionKey,
        command: Command,
        done: Then<Result<Reply, ExecuteError>>,
    ) {
        let (client, prefix) = (&self.inner.client, Prefix::new(session));
        let (lane, key) = (session.tenant, prefix.as_bytes());
        client.execute_patiently(Related::default(), lane, key, command, Ack::Durable, done);
    }

    /// Removes subscriptions, and returns which of them existed. No publish after `done` runs
    /// matches them. After an error they may still be removed later.
    pub fn unsubscribe(
        &self,
        session: &SessionRef,
        filters: Vec<TopicFilter>,
        done: Then<Result<Vec<bool>, InboxError>>,
    ) {
        let Some(change) = self.change_of(session) else {
            return done(Err(InboxError::Fenced));
        };
        self.change(change, done, move |inbox, change, done| {
            inbox.end_in_steps(change, filters.into_iter(), Vec::new(), done);
        });
    }

    /// Like [`Self::unsubscribe`], under the conditions of [`Self::subscribe_stored`].
    pub fn unsubscribe_stored(
        &self,
        session: &StoredSession,
        filters: Vec<TopicFilter>,
        done: Then<Result<Vec<bool>, InboxError>>,
    ) {
        self.change(Change::stored(session), done, move |inbox, change, done| {
            inbox.end_in_steps(change, filters.into_iter(), Vec::new(), done);
        });
    }

    /// `None` if the connection does not own the session.
    fn change_of(&self, session: &SessionRef) -> Option<Change> {
        let key = session.key();
        let session_state = self.hub().online.session_state(&key, session.epoch)?;
        Some(Change {
            end: RouteEnd::of(&key, session_state.incarnation),
            session: key,
            epoch: session.epoch,
            is_connected: true,
            is_otherwise_routed: false,
            repeats: 0,
        })
    }

    /// Runs a change after all earlier changes of the same session have ended.
    fn change<T: 'static>(
        &self,
        change: Change,
        done: Then<Result<T, InboxError>>,
        run: impl FnOnce(Self, Change, Then<Result<T, InboxError>>) + Send + 'static,
    ) {
        let (inbox, end) = (self.clone(), change.end.clone());
        self.inner.route_repair.locks.take(end, move |lock| {
            let done = Box::new(move |result| {
                done(result);
                drop(lock);
            });
            run(inbox, change, done);
        });
    }

    fn store(
        self,
        change: Change,
        subscriptions: Vec<Subscription>,
        max_filters: u32,
        done: Then<Result<Vec<Subscribed>, InboxError>>,
    ) {
        let stamp = self.hub().clock.stamp();
        let command = Command::Subscribe(store::Subscribe {
            session: change.session.clone(),
            epoch: change.epoch,
            is_connected: change.is_connected,
            stamp,
            subscriptions: subscriptions.clone(),
            max_filters,
        });
        let lane = change.session.clone();
        let inbox = self.clone();
        let replied = move |result: Result<Reply, ExecuteError>| match result {
            Ok(Reply::Subscribed {
                results,
                was_unrouted,
            }) => {
                let stored = Stored {
                    results,
                    stamp,
                    was_unrouted,
                };
                inbox.add_routes(change, subscriptions, stored, done);
            }
            Ok(Reply::Late) if change.repeats < REPEATS_MAX => {
                inbox.store(change.repeated(), subscriptions, max_filters, done);
            }
            Ok(reply) => done(Err(refusal(&reply))),
            Err(error) => done(Err(inbox.failed(&change, error))),
        };
        self.execute_change(&lane, command, Box::new(replied));
    }

    fn add_routes(
        self,
        change: Change,
        mut subscriptions: Vec<Subscription>,
        stored: Stored,
        done: Then<Result<Vec<Subscribed>, InboxError>>,
    ) {
        let (routes, end) = (self.inner.route_repair.routes.clone(), change.end.clone());
        let tenant = self.hub().tenants.tenant(end.tenant);
        let as_of = AsOf::change(stored.stamp);
        let members_max = tenant.map_or(usize::MAX, |tenant| {
            tenant.settings.load().max_shared_group_members as usize
        });
        use_last_options(&mut subscriptions);
        // Only after a confirmed change do all nodes have the routes that this one has, with no other change under way.
        let confirmed = self.hub().routes.upgrade().filter(|_| !stored.was_unrouted);
        let groups = self.groups();
        let add = move |(subscription, result): (Subscription, Subscribed),
                        done: Then<Subscribed>| {
            if result == Subscribed::QuotaExceeded {
                return done(result);
            }
            let routed: Then<Result<(), RouteError>> = Box::new(move |routed| {
                done(match routed {
                    Ok(()) => result,
                    Err(RouteError::GroupFull) => Subscribed::QuotaExceeded,
                    Err(_) => Subscribed::Failed,
                });
            });
            if subscription.filter.is_shared() {
                let (groups, member, filter) =
                    (groups.clone(), end.clone(), subscription.filter.clone());
                let joined = move |result: Result<(), RouteError>| match result {
                    Ok(()) => {
                        let enrolled = move |is_done: bool| {
                            routed(is_done.then_some(()).ok_or(RouteError::Unread))
                        };
                        groups.enroll(member, filter, Box::new(enrolled));
                    }
                    error => routed(error),
                };
                routes.join(&end, subscription, as_of, members_max, Box::new(joined))
            } else {
                routes.add(&end, subscription, as_of, routed)
            }
        };
        let add = unless_routed(confirmed, change.end.clone(), Arc::new(add));
        let filters: Vec<TopicFilter> = (subscriptions.iter())
            .map(|subscription| subscription.filter.clone())
            .collect();
        let items: Vec<_> = (subscriptions.into_iter())
            .zip(stored.results.iter().copied())
            .collect();
        let routed = move |results: Vec<Subscribed>| {
            let has_failed = results.contains(&Subscribed::Failed);
            if results == stored.results {
                self.agree(&change, stored.stamp, stored.was_unrouted, Vec::new());
                return done(Ok(results));
            }
            if has_failed {
                self.repair(&change);
            }
            let failed = refused_new(&filters, &stored.results, &results);
            // If only full groups have refused new members, the removal leaves nothing to repair. A repair would come
            // later than the client's next packet, and an UNSUBSCRIBE would find the refused subscription.
            let refused = results.iter().zip(&stored.results);
            let refused = refused.filter(|(after, before)| after != before).count();
            let change = Change {
                is_otherwise_routed: !has_failed && !stored.was_unrouted && refused == failed.len(),
                ..change
            };
            // The client will be told that these subscriptions failed, so remove them before the
            // answer.
            let take_back = move |_: Result<Vec<bool>, InboxError>| done(Ok(results));
            self.end_subscriptions(change, failed, Box::new(take_back));
        };
        gather(items, add, Box::new(routed));
    }

    fn end_subscriptions(
        self,
        change: Change,
        filters: Vec<TopicFilter>,
        done: Then<Result<Vec<bool>, InboxError>>,
    ) {
        let stamp = self.hub().clock.stamp();
        let command = Command::Unsubscribe(store::Unsubscribe {
            session: change.session.clone(),
            epoch: change.epoch,
            is_connected: change.is_connected,
            stamp,
            filters: filters.clone(),
        });
        let lane = change.session.clone();
        let inbox = self.clone();
        let replied = move |result: Result<Reply, ExecuteError>| match result {
            Ok(Reply::Unsubscribed {
                existed,
                was_unrouted,
            }) => {
                let stored = Stored {
                    results: existed,
                    stamp,
                    was_unrouted: was_unrouted && !change.is_otherwise_routed,
                };
                inbox.remove_routes(change, filters, stored, done);
            }
            Ok(Reply::Late) if change.repeats < REPEATS_MAX => {
                inbox.end_subscriptions(change.repeated(), filters, done);
            }
            Ok(reply) => done(Err(refusal(&reply))),
            Err(error) => done(Err(inbox.failed(&change, error))),
        };
        self.execute_change(&lane, command, Box::new(replied));
    }

    fn remove_routes(
        self,
        change: Change,
        filters: Vec<TopicFilter>,
        stored: Stored<bool>,
        done: Then<Result<Vec<bool>, InboxError>>,
    ) {
        let (filters, existed) = (filters.into_iter(), stored.results);
        let gone: Vec<TopicFilter> = filters
            .zip(&existed)
            .filter_map(|(filter, existed)| existed.then_some(filter))
            .collect();
        if gone.is_empty() {
            return done(Ok(existed)); // No subscription has changed.
        }
        let (routes, end) = (self.inner.route_repair.routes.clone(), change.end.clone());
        let (stamp, as_of) = (stored.stamp, AsOf::change(stored.stamp));
        let groups = self.groups();
        let remove: Start<TopicFilter, Result<(), RouteError>> = Arc::new(move |filter, done| {
            let (groups, member, group) = (groups.clone(), end.clone(), filter.clone());
            let removed = move |result: Result<(), RouteError>| match result {
                Ok(()) if group.is_shared() => {
                    groups.enroll_left(member, group, stamp, Box::new(move |()| done(Ok(()))))
                }
                result => done(result),
            };
            routes.remove(&end, filter, as_of, Box::new(removed));
        });
        let ended = gone.clone();
        let removed = move |results: Vec<Result<(), RouteError>>| {
            if results.iter().any(Result::is_err) {
                self.repair(&change);
                return done(Err(InboxError::Refused));
            }
            self.agree(&change, stored.stamp, stored.was_unrouted, ended);
            done(Ok(existed));
        };
        gather(gone, remove, Box::new(removed));
    }

    /// Records that rows and routes agree after a change. There is no need to wait for this: if it
    /// is lost, the next start checks the routes again.
    fn agree(&self, change: &Change, stamp: Hlc, was_unrouted: bool, gone: Vec<TopicFilter>) {
        if was_unrouted {
            return self.repair(change); // An earlier change is not confirmed.
        }
        let command = Command::ConfirmRoutes(ConfirmRoutes {
            session: change.session.clone(),
            incarnation: change.end.incarnation,
            changed_at: stamp.0,
            gone,
        });
        let (inbox, unconfirmed) = (self.clone(), change.clone());
        let replied = move |result: Result<Reply, ExecuteError>| {
            if result.is_err() {
                inbox.repair(&unconfirmed);
            }
        };
        self.execute(&change.session, command, Box::new(replied));
    }

    /// Converts the error. If the outcome is unknown, the rows may have changed, so the routes are
    /// repaired.
    fn failed(&self, change: &Change, error: ExecuteError) -> InboxError {
        let error = InboxError::from(error);
        if error == InboxError::Unknown {
            self.repair(change);
        }
        error
    }

    /// Schedules a repair of the session's routes, which may differ from the rows.
    fn repair(&self, change: &Change) {
        self.hub().timer.add_now(Task::Route {
            session: change.session.clone(),
            incarnation: change.end.incarnation,
        });
    }
}

/// A change of a session's subscriptions. Only one runs at a time.
#[derive(Clone)]
struct Change {
    session: SessionKey,
    epoch: u64,
    end: RouteEnd,
    /// Whether the connection with this epoch makes the change. Otherwise it must have ended.
    is_connected: bool,
    /// Whether all other subscriptions are known to have their routes, although the rows do not say so yet.
    is_otherwise_routed: bool,
    /// How often it was answered with [`Reply::Late`].
    repeats: u8,
}

impl Change {
    fn repeated(mut self) -> Self {
        self.repeats += 1;
        self.is_otherwise_routed = false;
        self
    }

    fn stored(session: &StoredSession) -> Self {
        Self {
            session: session.key.clone(),
            epoch: session.epoch,
            end: RouteEnd::of(&session.key, session.incarnation),
            is_connected: false,
            is_otherwise_routed: false,
            repeats: 0,
        }
    }
}

/// The result of changing the rows.
struct Stored<T = Subscribed> {
    results: Vec<T>,
    stamp: Hlc,
    /// Whether rows and routes may already have differed before this change.
    was_unrouted: bool,
}

/// Skips `add` for a replaced subscription whose route the `confirmed` routes have already.
fn unless_routed(
    confirmed: Option<Arc<dyn Routes>>,
    end: RouteEnd,
    add: Start<(Subscription, Subscribed), Subscribed>,
) -> Start<(Subscription, Subscribed), Subscribed> {
    let Some(routes) = confirmed else {
        return add;
    };
    Arc::new(move |(subscription, result), done| {
        if result != Subscribed::Replaced {
            return add((subscription, result), done);
        }
        let (add, wanted) = (add.clone(), subscription.clone());
        let found = move |is_routed| match is_routed {
            true => done(result),
            false => add((subscription, result), done),
        };
        routes.find(&end, &wanted, Box::new(found));
    })
}

/// Gives a filter that occurs several times the options of its last occurrence, which its row has (MQTT-3.8.4-3). A route
/// would keep the first ones, because all occurrences have one stamp.
fn use_last_options(subscriptions: &mut [Subscription]) {
    let mut last = BTreeMap::new();
    for Subscription { filter, options } in subscriptions.iter_mut().rev() {
        *options = *last.entry(&*filter).or_insert(*options);
    }
}

/// New subscriptions whose route was refused. A replaced subscription keeps its row and its old
/// route instead.
fn refused_new(
    filters: &[TopicFilter],
    before: &[Subscribed],
    after: &[Subscribed],
) -> Vec<TopicFilter> {
    let all = filters.iter().zip(before).zip(after);
    let failed =
        all.filter(|((_, before), after)| **before == Subscribed::New && *after != *before);
    failed.map(|((filter, _), _)| filter.clone()).collect()
}
