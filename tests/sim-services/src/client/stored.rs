//! An operator changes the stored sessions of clients that are away: adds and removes subscriptions, and ends sessions.
//! Clients return at any moment of that.

use std::time::Duration;

use bifrust_inbox::{InboxError, StoredSession, Subscribed};
use bifrust_model::{
    ClientId, Qos, RetainHandling, SessionKey, Subscription, SubscriptionOptions, TopicFilter,
};
use bifrust_sim_kv::{Broken, Running, World};

use super::{BUSY_END, Client};
use crate::brokers::{Brokers, By, PERSISTENT};
use crate::packet::{Filter, TOPICS, filter_text, has_qos_2};
use crate::tenants::of_clients;

/// Time between two looks of the operator at a session.
const LOOKS_EVERY: Duration = Duration::from_millis(30);

/// Maximum time from the operator's look at a session to the command, in milliseconds.
const HESITATES_MS_MAX: u64 = 400;

/// Maximum time for which a client stays away, in milliseconds.
const AWAY_MS_MAX: u64 = 1_200;

/// The sessions of the clients below this number are also ended.
const ENDED: u8 = 3;

/// Whether an operator changes stored sessions: in one of 16 seeds, which have no groups.
pub fn has_stored_changes(seed: u64) -> bool {
    matches!(seed % 32, 19 | 31)
}

/// Whether the session of a client may end, so that another user may rightly get its id.
pub(crate) fn may_be_ended(seed: u64, client: u8) -> bool {
    has_stored_changes(seed) && client < ENDED
}

/// What the operator does to a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Subscribe { topic: u8, wants_retained: bool },
    Unsubscribe { topic: u8 },
    End,
}

/// What is known of a client's absences.
#[derive(Default)]
pub(super) struct Absence {
    /// The client does not connect before this time.
    pub(super) until: Duration,
    /// When the client opened the last connection that got CONNACK.
    pub(super) accepted_since: Duration,
    /// When the operator last sent a command that may change the session.
    changed: Option<Duration>,
    /// Whether the client has sent SUBSCRIBE or UNSUBSCRIBE since then. The operator's result then says nothing of the
    /// session's subscriptions any more.
    pub(super) is_overtaken: bool,
}

impl Client {
    /// Whether the record can tell what a change does to a session that had no connection at `read`.
    fn allows(&self, change: Change, read: Duration) -> bool {
        let Absence {
            changed,
            accepted_since,
            ..
        } = self.absence;
        // A client cannot finish the exchanges of a session that has ended.
        let has_exchanges = !self.open.is_empty() || !self.received.is_empty();
        self.request.is_none()
            && self.link.is_none_or(|link| link.since > read)
            && changed.is_none_or(|changed| accepted_since > changed)
            && !(change == Change::End && has_exchanges)
    }
}

impl Brokers {
    /// A client has lost or closed its connection.
    pub(super) fn stay_away(&mut self, world: &mut World, client: u8) {
        if has_stored_changes(self.seed) && client < PERSISTENT && is_early(world) {
            let away = Duration::from_millis(world.random().u64(0..AWAY_MS_MAX));
            self.clients[usize::from(client)].absence.until = world.now() + away;
        }
    }

    /// The operator reads a session on any node. Then the next look is scheduled.
    pub(crate) fn look_at_stored(&mut self, world: &mut World) {
        if !has_stored_changes(self.seed) || !is_early(world) {
            return;
        }
        self.after(world, LOOKS_EVERY, By::Client, |brokers, world| {
            brokers.look_at_stored(world);
            Ok(())
        });
        let client = world.random().u8(0..PERSISTENT);
        if self.clients[usize::from(client)].link.is_none()
            && let Some(running) = self.any_process(world)
        {
            let by = By::Process(running);
            self.after(world, Duration::ZERO, by, move |brokers, _| {
                brokers.read_stored(running, client);
                Ok(())
            });
        }
    }

    fn read_stored(&mut self, running: Running, client: u8) {
        let Some(program) = self.program(running) else {
            return;
        };
        let Some(tenant) = program.registry.known(&of_clients()) else {
            return;
        };
        let key = SessionKey {
            tenant: tenant.number,
            client: ClientId::new(&client.to_string()).expect("a client's id"),
        };
        let outbox = program.outbox.clone();
        let found = move |found: Result<Option<StoredSession>, _>| {
            let Some(session) = found.ok().flatten().filter(|it| it.owner.is_none()) else {
                return;
            };
            outbox.push(move |brokers, world| {
                let read = world.now();
                let pause = Duration::from_millis(world.random().u64(0..HESITATES_MS_MAX));
                brokers.after(world, pause, By::Process(running), move |brokers, world| {
                    brokers.change_stored(world, running, client, &session, read);
                    Ok(())
                });
                Ok(())
            });
        };
        program.inbox().stored_session(&key, Box::new(found));
    }

    /// Changes a session that had no connection at `read`.
    fn change_stored(
        &mut self,
        world: &mut World,
        running: Running,
        client: u8,
        session: &StoredSession,
        read: Duration,
    ) {
        let (now, rng) = (world.now(), world.random());
        let (topic, wants_retained) = (rng.u8(0..TOPICS), rng.bool());
        let change = match rng.u8(0..6) {
            0 | 1 if may_be_ended(self.seed, client) => Change::End,
            2 | 3 => Change::Unsubscribe { topic },
            _ => Change::Subscribe {
                topic,
                wants_retained,
            },
        };
        let found = &mut self.clients[usize::from(client)];
        // The record does not hear of a command that comes after the client's return, so any effect of it is a violation.
        let is_late = found.absence.accepted_since > read;
        if !is_late {
            if !found.allows(change, read) {
                return;
            }
            found.absence.changed = Some(now);
            found.absence.is_overtaken = false;
            self.begin_change(client, change);
        }
        let what = format!("{change:?} of client {client} on node {}", running.node);
        world.report(format!("the operator begins {what}"));
        self.send_change(
            running,
            client,
            session,
            change,
            move |brokers, world, result| {
                world.report(format!("the operator's {what} ends with {result:?}"));
                if is_late && result.is_ok() {
                    let what = format!("{what} succeeded, although the client was back before it");
                    return Err(("operators change only sessions without a connection", what));
                }
                let is_fenced = result == Err(InboxError::Fenced);
                brokers.count(|summary| summary.late_changes += u64::from(is_late && is_fenced));
                let absence = &brokers.clients[usize::from(client)].absence;
                if result == Ok(true) && absence.changed == Some(now) && !absence.is_overtaken {
                    brokers.finish_change(world, client, change);
                }
                Ok(())
            },
        );
    }

    /// Calls the inbox service as the API does. `done` learns whether the change was granted.
    fn send_change(
        &mut self,
        running: Running,
        client: u8,
        session: &StoredSession,
        change: Change,
        done: impl FnOnce(&mut Self, &mut World, Result<bool, InboxError>) -> Result<(), Broken>
        + Send
        + 'static,
    ) {
        let Some(program) = self.program(running) else {
            return;
        };
        let (inbox, outbox) = (program.inbox(), program.outbox.clone());
        let done = move |result| outbox.push(move |brokers, world| done(brokers, world, result));
        match change {
            Change::Subscribe {
                topic,
                wants_retained,
            } => {
                let new = vec![subscription(client, topic, wants_retained)];
                let is_granted =
                    |all: Vec<_>| matches!(all[..], [Subscribed::New | Subscribed::Replaced]);
                let done = move |result: Result<_, _>| done(result.map(is_granted));
                inbox.subscribe_stored(session, new, u32::MAX, Box::new(done));
            }
            Change::Unsubscribe { topic } => {
                let done = move |result: Result<_, _>| done(result.map(|_| true));
                inbox.unsubscribe_stored(session, vec![filter(topic)], Box::new(done));
            }
            Change::End => {
                let done = move |result: Result<(), _>| done(result.map(|()| true));
                inbox.end_stored(session, Box::new(done));
            }
        }
    }

    fn begin_change(&mut self, client: u8, change: Change) {
        match change {
            Change::Subscribe {
                topic,
                wants_retained,
            } => (self.record).subscribing(client, Filter::Topic(topic), wants_retained),
            Change::Unsubscribe { topic } => {
                self.record.unsubscribing(client, Filter::Topic(topic));
            }
            Change::End => {
                let found = &mut self.clients[usize::from(client)];
                (found.has_session, found.watches) = (false, false);
                self.record.ending_stored(client);
            }
        }
    }

    fn finish_change(&mut self, world: &mut World, client: u8, change: Change) {
        match change {
            Change::Subscribe { topic, .. } => {
                (self.record).subscribed(client, Filter::Topic(topic), true, world.now());
                self.count(|summary| summary.added_subscriptions += 1);
                self.probe(world, topic);
            }
            Change::Unsubscribe { topic } => {
                (self.record).unsubscribed(client, Filter::Topic(topic), world.now());
                self.count(|summary| summary.removed_subscriptions += 1);
                self.probe(world, topic);
            }
            Change::End => {
                self.record.ended_stored(client);
                self.count(|summary| summary.ended_sessions += 1);
            }
        }
    }
}

/// Whether a client that leaves now is back before the last messages.
fn is_early(world: &World) -> bool {
    world.now() + Duration::from_millis(AWAY_MS_MAX) < world.plan().quiet - BUSY_END
}

fn filter(topic: u8) -> TopicFilter {
    TopicFilter::new(filter_text(Filter::Topic(topic)).into()).expect("a valid filter")
}

/// The subscription that the client itself would ask for.
fn subscription(client: u8, topic: u8, wants_retained: bool) -> Subscription {
    let options = SubscriptionOptions {
        qos: if has_qos_2(client, topic) {
            Qos::ExactlyOnce
        } else {
            Qos::AtLeastOnce
        },
        retain_handling: if wants_retained {
            RetainHandling::Send
        } else {
            RetainHandling::DoNotSend
        },
        ..SubscriptionOptions::default()
    };
    Subscription {
        filter: filter(topic),
        options,
    }
}
