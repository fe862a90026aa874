//! Moves waiting QoS 1 messages of a `$share` group from one persistent member to another that is ready for them.
//!
//! A move copies a page of entries into the other member's queue, and then settles them. A failure in between leaves both
//! members with the messages, which QoS 1 allows. A connected member starts its own moves. For an absent member, the node
//! that leads its range does.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use ahash::RandomState;
use bifrust_dist::{Member, MemberId};
use bifrust_kv::{Ack, Client, ExecuteError, Then};
use bifrust_model::{SessionKey, TopicFilter};
use hashbrown::HashMap;

use super::{Hub, Outcome, RouteEnd, Task, Tasks};
use crate::client::bounds;
use crate::gather::{Start, gather};
use crate::schema::{Entry, EntryHeader, Prefix};
use crate::store::{Answer, Command, InsertMoved, MovablePage, Query, Reply, Settle, Store};

/// Milliseconds that a member's messages wait for its return, so that a short reconnect moves nothing.
const ABSENT_MS: u64 = 10_000;

/// The shortest and the longest pause before an absent member's messages are offered again, in milliseconds. The pause
/// doubles with each attempt that moves nothing.
const PAUSE_MIN_MS: u64 = 10;
const PAUSE_MAX_MS: u64 = 2_560;

/// Which entries of a queue to move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The number of the first entry that may move.
    pub from: u64,
    /// Entries from this number on stay.
    pub before: u64,
    /// The most messages to move.
    pub messages: usize,
}

impl Move {
    /// The most messages that one move should take. The member that gets them has to fall behind before it gets far more.
    pub const PAGE: usize = 128;
}

/// The result of a move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// The numbers of the entries that other members now have, in ascending order.
    pub seqs: Vec<u64>,
    /// Where the next move continues; `None` if this one has reached the end.
    pub next: Option<u64>,
}

/// Copies entries of one member to others.
#[derive(Clone)]
pub(crate) struct Mover {
    pub(crate) hub: Arc<Hub>,
    pub(crate) client: Client<Store>,
    pub(crate) from: RouteEnd,
}

impl Mover {
    /// Reads the entries that may move; `None` if the range did not answer.
    pub(crate) fn read(self, which: Move, done: Then<Option<MovablePage>>) {
        let session = self.from.session();
        let key = Prefix::new(&session);
        let query = Query::Movable {
            session,
            incarnation: self.from.incarnation,
            from: which.from,
            before: which.before,
            limit: which.messages,
        };
        let answered = move |answer| match answer {
            Ok(Answer::Movable(page)) => done(Some(page)),
            _ => done(None),
        };
        self.client.query(key.as_bytes(), query, Box::new(answered));
    }

    /// Copies the entries of each group to one of its members, if one is ready.
    pub(crate) fn copy(self, page: MovablePage, done: Then<Moved>) {
        // The QoS of a message decides which members would get it with QoS 1.
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (seq, entry) in page.entries {
            let group = entry.header.group.as_ref().map(|it| it.as_str().to_owned());
            let of_group = groups.entry((group, entry.message.qos)).or_default();
            of_group.push((seq, entry));
        }
        let copy: Start<Vec<(u64, Entry)>, Vec<u64>> =
            Arc::new(move |entries, done| self.clone().copy_group(entries, done));
        let next = page.next;
        let copied = move |copied: Vec<Vec<u64>>| {
            let mut seqs = copied.concat();
            seqs.sort_unstable();
            done(Moved { seqs, next });
        };
        gather(groups.into_values().collect(), copy, Box::new(copied));
    }

    fn copy_group(self, entries: Vec<(u64, Entry)>, done: Then<Vec<u64>>) {
        let first = entries.first().map(|(_, entry)| entry);
        let first = first.and_then(|it| Some((it.header.group.clone()?, it.message.clone())));
        let (Some(routes), Some((group, message))) = (self.hub.routes.upgrade(), first) else {
            return done(Vec::new());
        };
        let (from, filter) = (self.from.clone(), group.clone());
        let found = move |member: Option<Member>| match member {
            Some(member) => self.insert(&member, &filter, entries, done),
            None => done(Vec::new()),
        };
        routes.find_ready_member(&from, &message, group, Box::new(found));
    }

    fn insert(
        &self,
        member: &Member,
        group: &TopicFilter,
        entries: Vec<(u64, Entry)>,
        done: Then<Vec<u64>>,
    ) {
        let tenant = self.hub.tenants.tenant(self.from.tenant);
        let (
            Some(tenant),
            MemberId::Inbox {
                client,
                incarnation,
            },
        ) = (tenant, &member.id)
        else {
            return done(Vec::new());
        };
        let for_member = |(seq, Entry { message, .. }): (u64, Entry)| {
            let mut header = EntryHeader::of(&message, client, &[member.options])?;
            header.group = Some(group.clone());
            Some((seq, (header, message)))
        };
        let (mut seqs, messages): (Vec<_>, Vec<_>) =
            entries.into_iter().filter_map(for_member).unzip();
        let session = SessionKey {
            tenant: tenant.number,
            client: client.clone(),
        };
        let key = Prefix::new(&session);
        let command = Command::InsertMoved(InsertMoved {
            session,
            incarnation: *incarnation,
            bounds: bounds(&tenant.settings.load()),
            messages,
        });
        let hub = self.hub.clone();
        let replied = move |result: Result<Reply, ExecuteError>| {
            let Ok(Reply::Taken { taken, .. }) = result else {
                return done(Vec::new());
            };
            seqs.truncate(taken);
            hub.reporting.metrics.moved.add(seqs.len() as u64);
            done(seqs);
        };
        let (lane, key) = (tenant.number, key.as_bytes());
        (self.client).execute(lane, key, command, Ack::Durable, Box::new(replied));
    }
}

/// How far the moves from an absent member have come.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// Where the next page begins.
    from: u64,
    /// Whether the pass through the queue that is under way has found an entry that may move.
    has_found: bool,
    /// Attempts in a row that have moved nothing.
    failures: u32,
}

impl Progress {
    /// The progress after an attempt, and the pause before the next one. `None`: no entry is left that may move.
    fn after(self, has_found: bool, moved: &Moved) -> Option<(Self, u64)> {
        let has_found = self.has_found || has_found;
        let next = Self {
            from: moved.next.or(has_found.then_some(0))?,
            has_found: has_found && moved.next.is_some(),
            failures: if moved.seqs.is_empty() {
                self.failures.saturating_add(1)
            } else {
                0
            },
        };
        let pause_ms = match next.failures {
            0 => 0,
            // The entries so far cannot move at all, and those that can may be far behind them.
            _ if !has_found => PAUSE_MIN_MS,
            failures => (PAUSE_MIN_MS << (failures - 1).min(16)).min(PAUSE_MAX_MS),
        };
        Some((next, pause_ms))
    }
}

/// The progress of each absent member that has a [`Task::Move`] in the schedule.
#[derive(Default)]
pub(crate) struct Moves(Mutex<HashMap<RouteEnd, Progress, RandomState>>);

impl Moves {
    fn take(&self, member: &RouteEnd) -> Progress {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.remove(member).unwrap_or_default()
    }

    fn keep(&self, member: RouteEnd, progress: Progress) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.insert(member, progress);
    }
}

impl Hub {
    /// Offers the messages of a member to others if it stays away.
    pub(super) fn member_absent(&self, session: SessionKey, incarnation: u64) {
        let at_ms = self.clock.now_ms() + ABSENT_MS;
        self.timer.add(
            at_ms,
            Task::Move {
                session,
                incarnation,
            },
        );
    }
}

impl Tasks {
    /// Moves one page of an absent member's messages, and schedules the next one.
    pub(super) fn move_from(&self, member: RouteEnd, done: Then<Outcome>) {
        let (hub, session) = (self.hub.clone(), member.session());
        let progress = hub.moves.take(&member);
        // Two nodes would copy each message twice. A new leader finds the members of its range by itself.
        if !hub.led.contains(Prefix::new(&session).as_bytes()) {
            return done(Outcome::Done);
        }
        if !hub.has_version_5() {
            return done(Outcome::Failed);
        }
        let which = Move {
            from: progress.from,
            before: u64::MAX,
            // One entry suffices to find out whether a member is ready.
            messages: if progress.failures > 0 { 1 } else { Move::PAGE },
        };
        let mover = Mover {
            hub,
            client: self.client.clone(),
            from: member,
        };
        let (tasks, reader) = (self.clone(), mover.clone());
        let read = move |page: Option<MovablePage>| {
            let Some(page) = page else {
                return done(Outcome::Failed);
            };
            let Some(epoch) = page.absent_epoch else {
                return done(Outcome::Done);
            };
            let (member, has_found) = (mover.from.clone(), !page.entries.is_empty());
            let copied = move |moved: Moved| {
                let next = progress.after(has_found, &moved);
                tasks.settle_moved((member, epoch), moved.seqs, next, done);
            };
            mover.copy(page, Box::new(copied));
        };
        reader.read(which, Box::new(read));
    }

    fn settle_moved(
        &self,
        (member, epoch): (RouteEnd, u64),
        seqs: Vec<u64>,
        next: Option<(Progress, u64)>,
        done: Then<Outcome>,
    ) {
        let (hub, session) = (self.hub.clone(), member.session());
        let settled = move |outcome| {
            let next = next.filter(|_| outcome == Outcome::Done);
            let (session, incarnation) = (member.session(), member.incarnation);
            if let Some((progress, _)) = next {
                hub.moves.keep(member, progress);
            }
            // Before the next task is added, because the schedule drops a task that is still running.
            done(outcome);
            if let Some((_, pause_ms)) = next {
                let at_ms = hub.clock.now_ms() + pause_ms;
                hub.timer.add(
                    at_ms,
                    Task::Move {
                        session,
                        incarnation,
                    },
                );
            }
        };
        if seqs.is_empty() {
            return settled(Outcome::Done);
        }
        let command = Command::SettleStored(Settle {
            session: session.clone(),
            epoch,
            received: Vec::new(),
            done: seqs,
        });
        self.settle(&session, command, Box::new(settled));
    }
}
