//! A turn of the core: each replica with work gets a turn of its own, and one sync covers what all have written.
//!
//! The turns of replicas touch only their own rows. So they may run on several threads, and most may write their batches
//! separately, in any order. What changes the node's list of ranges stays in the core's batch, which is written last.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bifrust_model::NodeId;
use bifrust_storage::WriteBatch;

use super::{Core, Event, unless_panic};
use crate::group::Message;
use crate::replica::{AfterTurn, Disk, Driven, Output, Stopped};
use crate::{Hashing, RangeId};

/// What a turn produces. The driver sends the messages, writes the batch and then
/// calls [`Work::finish`].
#[derive(Default)]
pub struct Work {
    /// Number of the batch, for [`Core::handle_synced`].
    pub number: u64,
    /// To be written before the next turn.
    pub batch: WriteBatch,
    /// Whether the batch has to be synced, followed by [`Core::handle_synced`].
    pub needs_sync: bool,
    /// To be sent. A message may be lost, delayed or duplicated.
    pub messages: Vec<(NodeId, Message)>,
    /// Events for the operator.
    pub events: Vec<Event>,
    /// Rows to be hashed, followed by [`Core::handle_hashed`]. Each replaces earlier ones of its range.
    pub hashings: Vec<Hashing>,
    /// Entries that were read from held logs for followers.
    pub entries_read_back: usize,
    pub(super) then: Vec<Box<dyn FnOnce() + Send>>,
}

impl Work {
    /// Delivers replies and effects. To be called once the batch can be read.
    pub fn finish(self) {
        for then in self.then {
            then();
        }
    }

    fn take_from(&mut self, out: &mut Output) {
        self.batch.append(&mut out.batch);
        self.messages.append(&mut out.messages);
        self.entries_read_back += std::mem::take(&mut out.entries_read_back);
        self.then.append(&mut out.then);
    }
}

/// The turn of one replica, between [`Core::begin_turn`] and [`Core::end_turn`].
pub struct ReplicaTurn {
    range: RangeId,
    replica: Box<dyn Driven>,
    number: u64,
    copy_bytes_left: Arc<AtomicUsize>,
    out: Output,
    /// What follows the turn, or why the replica has to stop.
    next: Result<AfterTurn, String>,
}

impl ReplicaTurn {
    /// Runs the turn, on any thread.
    pub fn run(&mut self, disk: &dyn Disk) {
        let (left, order) = (&self.copy_bytes_left, Ordering::Relaxed);
        let allowed = left.load(order);
        self.out.copy_bytes_left = allowed;
        let turn = || {
            let next = self.replica.turn(self.number, disk, &mut self.out)?;
            // Checked for each range: the engine would refuse the batch of all ranges together.
            self.out.batch.check()?;
            Ok::<_, Stopped>(next)
        };
        self.next = unless_panic(turn).and_then(|next| next.map_err(|error| error.to_string()));
        let copied = allowed - self.out.copy_bytes_left;
        if copied > 0 {
            let _ = left.try_update(order, order, |left| Some(left.saturating_sub(copied)));
        }
    }

    /// Takes the part of the output of these turns that need not wait for the other replicas. It needs no sync of its
    /// own, and has to be written before the work of [`Core::end_turn`].
    pub fn take_work(turns: &mut [Self]) -> Work {
        let mut work = Work::default();
        for turn in turns {
            let keeps_ranges = turn.out.split_off.is_empty() && turn.next != Ok(AfterTurn::Deleted);
            if turn.next.is_ok() && keeps_ranges {
                work.take_from(&mut turn.out);
            }
        }
        work
    }
}

impl Core {
    /// Gives a turn to each replica that has work to do, on this thread.
    pub fn turn(&mut self, disk: &dyn Disk) -> Work {
        let (work, mut turns) = self.begin_turn(disk);
        turns.iter_mut().for_each(|turn| turn.run(disk));
        self.end_turn(work, turns)
    }

    /// Hands out the replicas that have work to do. Run each turn once, and pass everything to [`Self::end_turn`] before
    /// any other call.
    pub fn begin_turn(&mut self, disk: &dyn Disk) -> (Work, Vec<ReplicaTurn>) {
        self.batch_number += 1;
        let mut work = Work {
            number: self.batch_number,
            messages: std::mem::take(&mut self.sleepers.heartbeats),
            ..Work::default()
        };
        self.join(disk.read(), &mut work.batch);
        self.answer_vote_requests(disk.read(), &mut work.messages);
        self.recover_due(disk.read(), &mut work);
        self.measure(disk.read());
        let share = self.budgets.share(&self.config.replication);
        let turns = std::mem::take(&mut self.due)
            .into_iter()
            .filter_map(|range| {
                Some(ReplicaTurn {
                    range,
                    replica: self.replicas.remove(&range)?,
                    number: work.number,
                    copy_bytes_left: self.budgets.copy_bytes_left.clone(),
                    out: Output {
                        share,
                        ..Output::default()
                    },
                    next: Ok(AfterTurn::More),
                })
            });
        let turns = turns.collect();
        (work, turns)
    }

    /// Takes the replicas back, and adds what is left of their output to the work.
    pub fn end_turn(&mut self, mut work: Work, turns: Vec<ReplicaTurn>) -> Work {
        let mut waiting = Vec::new();
        for turn in turns {
            let range = turn.range;
            self.replicas.insert(range, turn.replica);
            match turn.next {
                Ok(next) => self.follow_turn(range, next),
                Err(why) => {
                    self.stop(range, why);
                    continue; // Its output is void.
                }
            }
            if turn.out.needs_sync {
                waiting.push(range);
            }
            self.collect(range, turn.out, &mut work);
        }
        self.note_ranges(&mut work.batch);
        self.checks.flush(&mut work);
        if !waiting.is_empty() {
            work.needs_sync = true;
            self.unsynced.push_back((work.number, waiting));
        }
        work.events = std::mem::take(&mut self.events);
        let mismatches = work.events.iter().filter(|one| one.is_log_mismatch());
        mismatches.for_each(|_| self.counters.log_mismatch());
        work
    }

    fn follow_turn(&mut self, range: RangeId, next: AfterTurn) {
        self.note_sleep(range, next);
        match next {
            AfterTurn::Idle | AfterTurn::Asleep => {}
            AfterTurn::More => drop(self.due.insert(range)),
            AfterTurn::Deleted => {
                self.replicas.remove(&range);
                self.sleepers.forget(range);
                self.forget(range);
                self.checks.forget(range);
                self.repairs.forget(range);
                self.events.push(Event::Deleted(range));
            }
        }
    }

    /// Adds what a replica's turn has produced to the work of all.
    fn collect(&mut self, range: RangeId, mut out: Output, work: &mut Work) {
        work.take_from(&mut out);
        self.events.append(&mut out.events);
        out.applied
            .iter()
            .for_each(|commands| self.counters.batch(*commands));
        self.register_split(range, out.split_off);
        if let Some(hashing) = out.hashing {
            self.begin_comparison(&hashing);
            work.hashings.push(hashing);
        }
    }
}
