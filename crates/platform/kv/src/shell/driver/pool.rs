//! The threads among which the driver divides the turns of replicas under load.
//!
//! All finish their shares before the next turn begins, so one sync covers what they have written. Waking a thread costs
//! more than a short turn, so the driver's own thread runs those alone.

use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use bifrust_storage::{StorageError, Store};
use bifrust_threads::Thread;

use super::{Links, perform};
use crate::ReplicaTurn;

/// Turns are divided while the replicas together need this long for one, on average.
const DIVIDE_FROM: Duration = Duration::from_micros(200);

/// Number of turns over which that average is taken.
const AVERAGE_OF: u32 = 8;

pub(super) struct Pool {
    others: Vec<PoolThread>,
    average: Duration,
    /// The thread that gets the first replica, and so the largest share. It changes with each turn.
    first: usize,
}

struct PoolThread {
    shares: Sender<Vec<ReplicaTurn>>,
    finished: Receiver<Finished>,
    /// After `shares`, whose drop ends the thread.
    _thread: Thread,
}

/// The turns of a share, and the time that they took.
type Finished = (Result<Vec<ReplicaTurn>, StorageError>, Duration);

impl Pool {
    /// Starts the threads that join the driver's own, so that there are `drivers` in all.
    pub(super) fn start(drivers: usize, store: &Store, links: &impl Links) -> io::Result<Self> {
        let start = |number| {
            let ((shares, given), (finish, finished)) = (channel(), channel());
            let (store, mut links) = (store.clone(), links.clone());
            let thread = Thread::job(&format!("kv-replicas-{number}"), move |_| {
                for share in given {
                    let _ = finish.send(run_share(share, &store, &mut links)); // The driver waits for it.
                }
            })?;
            Ok(PoolThread {
                shares,
                finished,
                _thread: thread,
            })
        };
        Ok(Self {
            others: (1..drivers).map(start).collect::<io::Result<_>>()?,
            average: Duration::ZERO,
            first: 0,
        })
    }

    /// Runs all turns, and returns them for [`Core::end_turn`](crate::Core::end_turn).
    pub(super) fn run(
        &mut self,
        turns: Vec<ReplicaTurn>,
        store: &Store,
        links: &mut impl Links,
    ) -> Result<Vec<ReplicaTurn>, StorageError> {
        if self.others.is_empty() || turns.len() < 2 {
            return Ok(run_together(turns, store));
        }
        let (turns, took) = if self.average < DIVIDE_FROM {
            let begun = Instant::now();
            (Ok(run_together(turns, store)), begun.elapsed())
        } else {
            self.divide(turns, store, links)
        };
        self.average = (self.average * (AVERAGE_OF - 1) + took) / AVERAGE_OF;
        turns
    }

    fn divide(
        &mut self,
        turns: Vec<ReplicaTurn>,
        store: &Store,
        links: &mut impl Links,
    ) -> Finished {
        let others = self.others.len();
        let mut shares: Vec<Vec<_>> = (0..=others).map(|_| Vec::new()).collect();
        // The driver's thread gets half a share, because it also runs the short turns and receives all messages.
        let round = (0..=others).chain(0..others).cycle();
        for (turn, share) in turns.into_iter().zip(round) {
            shares[share].push(turn);
        }
        let own = shares.pop().unwrap_or_default();
        self.first = (self.first + 1) % others;
        let pool = self.others.iter().cycle().skip(self.first);
        let given = pool.zip(shares).filter(|(_, share)| !share.is_empty());
        let busy: Vec<_> = given
            .map(|(other, share)| {
                let _ = other.shares.send(share); // If the thread has ended, receiving fails below.
                other
            })
            .collect();
        let (mut all, mut took) = run_share(own, store, links);
        for other in busy {
            let panicked = || (Err(StorageError::Failed), Duration::ZERO);
            let (share, time) = other.finished.recv().unwrap_or_else(|_| panicked());
            took += time;
            all = all.and_then(|mut all| {
                all.extend(share?);
                Ok(all)
            });
        }
        (all, took)
    }
}

/// Leaves the output of all turns to the core, which makes one batch of it.
fn run_together(mut turns: Vec<ReplicaTurn>, store: &Store) -> Vec<ReplicaTurn> {
    turns.iter_mut().for_each(|turn| turn.run(store));
    turns
}

fn run_share(turns: Vec<ReplicaTurn>, store: &Store, links: &mut impl Links) -> Finished {
    let begun = Instant::now();
    let mut turns = run_together(turns, store);
    let performed = perform(ReplicaTurn::take_work(&mut turns), store, links, None);
    (performed.map(|()| turns), begun.elapsed())
}
