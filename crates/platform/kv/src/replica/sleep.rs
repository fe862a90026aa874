//! Sleep of ranges without traffic: their replicas send nothing and get no ticks until something
//! happens.
//!
//! After a quiet time the leader asks its followers to sleep, and sleeps when all have agreed. Any
//! other event wakes a replica, which continues as if no time had passed. Nothing depends on all
//! replicas sleeping at once: a replica that is awake among sleeping ones hears no leader, and its
//! election wakes them.

use std::collections::BTreeSet;

use bifrust_model::NodeId;
use bifrust_planted::{planted, ranges::Fault};

use super::{AfterTurn, Output, Replica, Wake};
use crate::Coprocessor;
use crate::group::{Body, Message, Position};

#[derive(Default)]
pub(super) struct Sleep {
    is_asleep: bool,
    /// Ticks without traffic, counted by the leader.
    quiet_ticks: usize,
    /// The last log index and the last question for reads at the previous tick.
    seen: (u64, u64),
    /// Followers that sleep already while the leader waits for the others.
    asleep: BTreeSet<u64>,
}

impl Sleep {
    pub(super) fn is_asleep(&self) -> bool {
        self.is_asleep
    }

    /// Wakes the replica.
    pub(super) fn end(&mut self) {
        if std::mem::take(&mut self.is_asleep) {
            self.quiet_ticks = 0;
        }
    }

    fn begin(&mut self) {
        self.is_asleep = true;
        self.asleep = BTreeSet::new();
    }
}

impl<C: Coprocessor> Replica<C> {
    /// Counts ticks without traffic. Returns true while the leader waits for its followers to
    /// sleep: a heartbeat would wake them.
    pub(super) fn tick_sleep(&mut self) -> bool {
        let seen = (self.group.last_index(), self.reads.last());
        let has_changed = std::mem::replace(&mut self.sleep.seen, seen) != seen;
        if has_changed || !self.group.leads() || self.idle_position().is_none() {
            self.sleep.quiet_ticks = 0;
            return false;
        }
        self.sleep.quiet_ticks += 1;
        let replication = &self.config.replication;
        let (after, patience) = (replication.sleep_ticks, replication.heartbeat_ticks);
        match self.sleep.quiet_ticks.checked_sub(after.get()) {
            None => false,
            Some(0) => {
                self.ask_to_sleep();
                true
            }
            Some(waited) if waited < patience.get() => true,
            Some(_) => {
                self.sleep.quiet_ticks = 0;
                false
            }
        }
    }

    fn ask_to_sleep(&mut self) {
        let Some(last) = self.idle_position() else {
            return;
        };
        self.sleep.asleep.clear();
        let others = self.descriptor.replicas.iter().map(|one| one.id);
        let others = others.filter(|id| *id != self.id);
        let asked: Vec<_> = others
            .map(|id| self.message_to(id, Body::Sleep(last)))
            .collect();
        if asked.is_empty() {
            self.sleep.begin();
        }
        self.messages.extend(asked);
    }

    /// The leader asks this replica to sleep.
    pub(super) fn handle_sleep_request(&mut self, message: &Message, last: Position) {
        let follows = !self.group.leads()
            && self.group.leader() == Some(message.from)
            && self.group.state().term == message.term;
        let agrees = self.idle_position() == Some(last) || planted(Fault::SleepsBehind);
        if !follows || !agrees {
            return self.sleep.end(); // The leader soon sends heartbeats again.
        }
        self.sleep.begin();
        self.messages
            .push(self.message_to(message.from, Body::Asleep(last)));
    }

    /// A follower sleeps. When all do, the leader sleeps too.
    pub(super) fn handle_asleep(&mut self, message: &Message, last: Position) {
        let is_asking = self.sleep.quiet_ticks >= self.config.replication.sleep_ticks.get();
        if self.sleep.is_asleep || !is_asking || self.idle_position() != Some(last) {
            return; // Too late: the follower is awake again, or will be soon.
        }
        self.sleep.asleep.insert(message.from);
        let mut replicas = self.descriptor.replicas.iter();
        if replicas.all(|one| one.id == self.id || self.sleep.asleep.contains(&one.id)) {
            self.sleep.begin();
        }
    }

    pub(super) fn wake_up(&mut self, why: Wake) {
        if planted(Fault::FollowersSleepOn) && !self.group.leads() {
            return;
        }
        if why == Wake::Silence {
            self.group.skip_timeout();
        }
        self.sleep.end();
    }

    /// The result of a turn for a replica that may sleep. It wakes if there was more to do than to
    /// answer.
    pub(super) fn sleep_or(&mut self, next: AfterTurn, out: &mut Output) -> AfterTurn {
        if !self.sleep.is_asleep {
            return next;
        }
        if next == AfterTurn::Idle && self.idle_position().is_some() {
            let cut = self.group.cut_log();
            self.note_cut(cut, self.group.state(), out);
            return AfterTurn::Asleep;
        }
        self.sleep.end();
        next
    }

    /// Position of the last log entry, if nothing is under way in this replica.
    fn idle_position(&self) -> Option<Position> {
        let is_member = self.descriptor.replica(self.id).is_some()
            && self.exclusion.is_none()
            && !self.descriptor.is_joint
            && !self.is_installing;
        let has_role = if self.group.leads() {
            self.is_leading() && !self.group.is_handing_over() && self.group.followers_have_all()
        } else {
            self.group.leader().is_some()
        };
        let is_done = self.proposed.is_empty()
            && self.queue.lanes.is_empty()
            && self.reads.is_empty()
            && !self.deferred.has_rows()
            && self.unsynced.is_empty()
            && self.messages.is_empty()
            && self.node_messages.is_empty()
            && self.outgoing.is_empty()
            && self.group.held_bytes() == 0
            && !self.has_staged_rows
            && self.incoming.is_none();
        if is_member && has_role && is_done {
            self.group.settled()
        } else {
            None
        }
    }

    /// The nodes to watch during sleep: a leader watches all others, a follower watches the leader.
    pub(super) fn sleep_relies_on(&self) -> Vec<NodeId> {
        let leader = if self.group.leads() {
            None
        } else {
            self.group.leader()
        };
        let others = self.descriptor.replicas.iter().filter(|one| match leader {
            Some(leader) => one.id == leader,
            None => one.id != self.id,
        });
        others.map(|one| one.node).collect()
    }
}
