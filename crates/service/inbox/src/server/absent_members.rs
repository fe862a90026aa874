//! Paces the [moves](super::adoption) from the sessions of absent members, on the node that leads their range.

use ahash::RandomState;
use bifrust_kv::Then;
use hashbrown::HashMap;
use parking_lot::{Mutex, MutexGuard};

use super::adoption::{Moved, Mover};
use super::{Hub, Outcome, RouteEnd, Task, Tasks};
use crate::schema::Prefix;
use crate::store::{Command, MovablePage, Settle};

/// Milliseconds that a member's messages wait for its return, so that a short reconnect moves nothing.
const ABSENT_MS: u64 = 10_000;

/// The most messages of one move.
const PAGE: usize = 128;

/// The shortest and the longest pause after an attempt that has moved nothing, in milliseconds. The pause grows by a
/// quarter with each such attempt.
const PAUSE_MIN_MS: u64 = 10;
const PAUSE_MAX_MS: u64 = 15_000;

/// How far the moves from one member have come.
#[derive(Debug, Default)]
struct Progress {
    /// No message moves before this time.
    not_before_ms: u64,
    /// Where the next page begins.
    from: u64,
    /// The first entry that may move, if this pass through the queue has found one. The next pass begins there.
    first: Option<u64>,
    /// The pause after the last attempt; 0 if that has moved messages.
    pause_ms: u64,
    /// Set while entries that a group has are not settled.
    unsettled: Option<Settle>,
    /// Whether no entry is left that may move.
    is_finished: bool,
}

impl Progress {
    /// Takes the result of an attempt whose page began with this entry.
    fn advance(&mut self, first: Option<u64>, moved: &Moved) {
        self.first = self.first.or(first);
        self.pause_ms = match (moved.seqs.len(), self.first) {
            (1.., _) => 0,
            // The entries so far cannot move at all, and those that can may be far behind them.
            (0, None) => PAUSE_MIN_MS,
            (0, Some(_)) => (self.pause_ms + self.pause_ms / 4).clamp(PAUSE_MIN_MS, PAUSE_MAX_MS),
        };
        let next = moved.next.or_else(|| self.first.take());
        (self.from, self.is_finished) = (next.unwrap_or(0), next.is_none());
    }
}

/// The progress of absent members that have a [`Task::Move`] in the schedule. The task takes it out while it runs.
#[derive(Default)]
pub(crate) struct AbsentMembers(Mutex<HashMap<RouteEnd, Progress, RandomState>>);

impl AbsentMembers {
    fn lock(&self) -> MutexGuard<'_, HashMap<RouteEnd, Progress, RandomState>> {
        self.0.lock()
    }
}

impl Hub {
    /// Offers the messages of a member to others if it stays away. If it `has_just_left`, an earlier offer waits too.
    pub(super) fn member_absent(&self, member: RouteEnd, has_just_left: bool) {
        let at_ms = self.clock.now_ms() + ABSENT_MS;
        if has_just_left {
            let progress = Progress {
                not_before_ms: at_ms,
                ..Progress::default()
            };
            self.absent_members.lock().insert(member.clone(), progress);
        }
        self.move_at(at_ms, &member);
    }

    fn move_at(&self, at_ms: u64, member: &RouteEnd) {
        let (session, incarnation) = (member.session(), member.incarnation);
        self.timer.add_urgent(
            at_ms,
            Task::Move {
                session,
                incarnation,
            },
        );
    }

    /// Ends a task, and schedules the next one unless the member's moves are finished.
    fn end_move(
        &self,
        member: RouteEnd,
        progress: Progress,
        outcome: Outcome,
        done: Then<Outcome>,
    ) {
        if progress.is_finished && outcome == Outcome::Done {
            return done(outcome);
        }
        let at_ms = (self.clock.now_ms() + progress.pause_ms).max(progress.not_before_ms);
        (self.absent_members.lock().entry(member.clone())).or_insert(progress);
        // First, because the schedule drops a task that is still running. It repeats a failed one by itself.
        done(outcome);
        if outcome == Outcome::Done {
            self.move_at(at_ms, &member);
        }
    }
}

impl Tasks {
    /// Moves one page of an absent member's messages, and schedules the next one.
    pub(super) fn move_from(&self, member: RouteEnd, done: Then<Outcome>) {
        let hub = &self.hub;
        let mut progress = hub
            .absent_members
            .lock()
            .remove(&member)
            .unwrap_or_default();
        // Two nodes would copy each message twice. A new leader finds the members of its range by itself.
        if !hub.led.contains(Prefix::new(&member.session()).as_bytes()) {
            return done(Outcome::Done);
        }
        if hub.clock.now_ms() < progress.not_before_ms {
            return hub.end_move(member, progress, Outcome::Done, done);
        }
        if progress.unsettled.is_some() {
            return self.settle_moved(member, progress, done);
        }
        // One entry suffices to find out whether the group takes messages.
        let (from, limit) = (progress.from, if progress.pause_ms > 0 { 1 } else { PAGE });
        let mover = Mover {
            groups: self.groups(),
            from: member.clone(),
        };
        let (tasks, reader) = (self.clone(), mover.clone());
        let read = move |page: Option<MovablePage>| {
            let Some(page) = page else {
                return done(Outcome::Failed);
            };
            let Some(epoch) = page.absent_epoch else {
                return done(Outcome::Done);
            };
            let first = page.entries.first().map(|(seq, _)| *seq);
            let copied = move |moved: Moved| {
                progress.advance(first, &moved);
                progress.unsettled = (!moved.seqs.is_empty()).then(|| Settle {
                    session: member.session(),
                    epoch,
                    received: Vec::new(),
                    done: moved.seqs,
                });
                tasks.settle_moved(member, progress, done);
            };
            mover.copy(page, Box::new(copied));
        };
        reader.read(from, limit, Box::new(read));
    }

    fn settle_moved(&self, member: RouteEnd, mut progress: Progress, done: Then<Outcome>) {
        let Some(settle) = progress.unsettled.clone() else {
            return self.hub.end_move(member, progress, Outcome::Done, done);
        };
        let (hub, session) = (self.hub.clone(), member.session());
        let settled = move |outcome| {
            progress.unsettled.take_if(|_| outcome == Outcome::Done);
            hub.end_move(member, progress, outcome, done);
        };
        self.settle(&session, Command::SettleStored(settle), Box::new(settled));
    }
}
