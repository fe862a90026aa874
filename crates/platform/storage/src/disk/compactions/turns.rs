//! Decides who may compact a keyspace: one main compaction, and beside it one merge of the levels that it leaves free.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::stack::Step;
use crate::disk::stalls::BEHIND_FROM;

/// The free levels beside a compaction whose levels are unknown. Merging level 0 into level 1 is safe beside any
/// compaction: each one that writes to level 1 reads level 0, and the engine declines to read a table twice.
pub(super) const ONLY_FLUSHES: u8 = 2;

/// Leveled steps that one flush allows, unless its keyspace is behind. So compactions end soon after the writes do. That
/// matters on a nearly full disk, where a compaction can fail, and for a queue, whose rows will soon be deleted.
const STEPS_PER_FLUSH: u64 = 3;

/// The turns of all keyspaces.
pub(in crate::disk) struct Turns {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    keyspaces: Vec<Running>,
    /// Counts the reasons to look for work, so that a thread misses none between its look and its wait.
    wakes: u64,
    /// Counts the turns, so that due keyspaces are served in a circle.
    turns: u64,
}

/// The compactions of one keyspace.
#[derive(Clone, Default)]
struct Running {
    /// While a main compaction runs: the number of upper levels that it leaves free.
    main: Option<u8>,
    has_merge_beside: bool,
    /// Number of callers of [`Turns::take`] that wait.
    wanted: usize,
    last_turn: u64,
    /// The most [`Debt::flushes`] that were seen, and the steps that they still allow.
    flushes: Option<u64>,
    steps_left: u64,
    /// The versions that the two kinds of task have last looked at. A task that has changed nothing is not repeated.
    main_version: Option<u64>,
    beside_version: Option<u64>,
}

/// What waits for a compaction in a keyspace.
#[derive(Clone, Copy)]
pub(super) struct Debt {
    /// Changes with each flush and compaction.
    pub(super) version: u64,
    /// See [`waiting_flushes`](crate::disk::stalls::waiting_flushes).
    pub(super) waiting: usize,
    /// Rises by one with each finished flush.
    pub(super) flushes: u64,
    /// Whether so many flushes wait that they are merged as a whole level.
    pub(super) needs_whole_levels: bool,
    pub(super) strategy: Strategy,
}

/// How a keyspace is compacted at present.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Strategy {
    Leveled,
    /// As a [stack](super::stack), with the step that is due.
    Stack(Option<Step>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// One step of the leveled strategy, as the main compaction.
    Leveled,
    /// One step of the [stack](super::stack), as the main compaction.
    Stack(Step),
    /// One merge of whole levels above the main compaction.
    Beside { free_levels: u8 },
}

/// The right to compact a keyspace, until it is dropped.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    pub(super) keyspace: usize,
    pub(super) task: Task,
}

impl Running {
    fn is_idle(&self) -> bool {
        self.main.is_none() && !self.has_merge_beside
    }

    fn count_flushes(&mut self, debt: Debt) {
        let seen = self.flushes.unwrap_or(debt.flushes);
        self.flushes = Some(seen.max(debt.flushes));
        self.steps_left += STEPS_PER_FLUSH * debt.flushes.saturating_sub(seen);
        if self.is_idle() && self.main_version == Some(debt.version) {
            self.steps_left = 0;
        }
    }

    fn due(&self, debt: Debt) -> Option<Task> {
        if self.has_merge_beside {
            return None;
        }
        let Some(free_levels) = self.main else {
            let is_allowed = self.steps_left > 0 || debt.waiting >= BEHIND_FROM;
            let task = match debt.strategy {
                Strategy::Leveled => is_allowed.then_some(Task::Leveled),
                Strategy::Stack(step) => step.map(Task::Stack),
            };
            return task.filter(|_| self.wanted == 0 && self.main_version != Some(debt.version));
        };
        let is_due = debt.needs_whole_levels
            && free_levels >= ONLY_FLUSHES
            && self.beside_version != Some(debt.version);
        is_due.then_some(Task::Beside { free_levels })
    }
}

impl Turns {
    pub(in crate::disk) fn new(keyspaces: usize) -> Self {
        Self {
            state: Mutex::new(State {
                keyspaces: vec![Running::default(); keyspaces],
                ..State::default()
            }),
            changed: Condvar::new(),
        }
    }

    /// Makes the threads look for work.
    pub(in crate::disk) fn wake(&self) {
        self.state.lock().wakes += 1;
        self.changed.notify_all();
    }

    pub(super) fn wakes(&self) -> u64 {
        self.state.lock().wakes
    }

    /// Waits for a wake that [`Self::wakes`] had not counted.
    pub(super) fn wait(&self, wakes: u64, at_most: Option<Duration>) {
        let (mut state, is_asleep) = (self.state.lock(), |it: &mut State| it.wakes == wakes);
        match at_most {
            Some(time) => _ = self.changed.wait_while_for(&mut state, is_asleep, time),
            None => self.changed.wait_while(&mut state, is_asleep),
        }
    }

    /// Takes a turn that is due, in a keyspace with at least `waiting_min` waiting flushes.
    pub(super) fn take_due(&self, debts: &[Debt], waiting_min: usize) -> Option<Turn<'_>> {
        let state = &mut *self.state.lock();
        let all = state.keyspaces.iter_mut().zip(debts).enumerate();
        let due = all.filter_map(|(keyspace, (running, debt))| {
            running.count_flushes(*debt);
            let task = running.due(*debt)?;
            (debt.waiting >= waiting_min).then_some((keyspace, running, debt.version, task))
        });
        let (keyspace, running, version, task) = due.min_by_key(|it| it.1.last_turn)?;
        state.turns += 1;
        running.last_turn = state.turns;
        match task {
            Task::Leveled => {
                running.steps_left = running.steps_left.saturating_sub(1);
                (running.main, running.main_version) = (Some(ONLY_FLUSHES), Some(version));
            }
            Task::Stack(step) => {
                running.steps_left = 0;
                (running.main, running.main_version) = (Some(step.upper()), Some(version));
            }
            Task::Beside { .. } => {
                (running.has_merge_beside, running.beside_version) = (true, Some(version));
            }
        }
        Some(Turn {
            turns: self,
            keyspace,
            task,
        })
    }

    /// Waits until a keyspace is idle, and takes the turn of its main compaction.
    pub(super) fn take(&self, keyspace: usize, free_levels: u8) -> Turn<'_> {
        let mut state = self.state.lock();
        state.keyspaces[keyspace].wanted += 1;
        (self.changed).wait_while(&mut state, |it| !it.keyspaces[keyspace].is_idle());
        let running = &mut state.keyspaces[keyspace];
        running.wanted -= 1;
        (running.main, running.beside_version) = (Some(free_levels), None);
        drop(state);
        self.wake();
        Turn {
            turns: self,
            keyspace,
            task: Task::Leveled,
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut state = self.turns.state.lock();
        let running = &mut state.keyspaces[self.keyspace];
        match self.task {
            Task::Leveled | Task::Stack(_) => running.main = None,
            Task::Beside { .. } => running.has_merge_beside = false,
        }
        drop(state);
        self.turns.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn debt(version: u64, waiting: usize) -> Debt {
        Debt {
            version,
            waiting,
            flushes: version,
            needs_whole_levels: waiting >= 14,
            strategy: Strategy::Leveled,
        }
    }

    #[test]
    fn a_keyspace_has_one_main_compaction_and_at_most_one_merge_beside_it() {
        let turns = Turns::new(1);
        let due = |version, waiting| turns.take_due(&[debt(version, waiting)], 0);
        assert!(due(0, 4).is_none(), "a start causes no compaction");
        let main = due(1, 4).unwrap();
        assert!(due(2, 13).is_none());
        let beside = due(3, 14).unwrap();
        assert_eq!(beside.task, Task::Beside { free_levels: 2 });
        assert!(due(4, 15).is_none());
        drop(main);
        assert!(due(5, 15).is_none());
        drop(beside);
        assert_eq!(due(6, 0).unwrap().task, Task::Leveled);
        assert!(due(6, 0).is_none(), "the last step has changed nothing");

        for (free_levels, is_merged_beside) in [(0, false), (1, false), (5, true)] {
            let _main = turns.take(0, free_levels);
            let expected = is_merged_beside.then_some(Task::Beside { free_levels });
            assert_eq!(due(7, 20).map(|it| it.task), expected);
        }
    }

    #[test]
    fn a_step_of_the_stack_leaves_the_levels_above_it_free() {
        let turns = Turns::new(1);
        let due = |version, step| {
            let strategy = Strategy::Stack(step);
            turns.take_due(
                &[Debt {
                    strategy,
                    ..debt(version, 14)
                }],
                0,
            )
        };
        assert!(due(1, None).is_none());
        let _main = due(2, Some(Step::Merge(4))).unwrap();
        // A caller of `take` may have to wait for minutes, in which flushes must not pile up.
        turns.state.lock().keyspaces[0].wanted = 1;
        let beside = due(3, Some(Step::Merge(4))).unwrap();
        assert_eq!(beside.task, Task::Beside { free_levels: 4 });
    }

    #[test]
    fn due_keyspaces_take_turns() {
        let turns = Turns::new(2);
        let next = |version, waiting_min| {
            let turn = turns.take_due(&[debt(version, 12), debt(version, 3)], waiting_min);
            turn.unwrap().keyspace
        };
        assert_eq!([1, 2, 3, 4].map(|version| next(version, 0)), [0, 1, 0, 1]);
        assert_eq!([5, 6].map(|version| next(version, 12)), [0, 0]);
    }

    #[test]
    fn compactions_end_soon_after_the_last_flush_unless_the_keyspace_is_behind() {
        let turns = Turns::new(1);
        let mut versions = 0..;
        let mut steps = |flushes, waiting| {
            let debts = (versions.by_ref().take(10)).map(|version| Debt {
                flushes,
                ..debt(version, waiting)
            });
            debts.filter_map(|it| turns.take_due(&[it], 0)).count()
        };
        assert_eq!(
            [(0, 4), (1, 4), (3, 4), (3, 12)].map(|(flushes, waiting)| steps(flushes, waiting)),
            [0, 3, 6, 10]
        );
    }
}
