//! Advances the clocks of all other nodes before a SUBACK (guarantee C3). In a large cluster, SUBSCRIBEs share a round.
//!
//! A round does not wait for the end of the one before. Otherwise a silent node would delay a SUBACK twice.

use std::time::{Duration, Instant};

use bifrust_lease::Pace;
use bifrust_model::Hlc;
use bifrust_session_dict::Surroundings as _;
use parking_lot::MutexGuard;

use super::messages::STAMP;
use super::{Sharing, Then};

/// The SUBSCRIBEs that wait for the next round. A connection has at most one.
pub(super) struct ClockRounds<T> {
    begun: Instant,
    pace: Pace,
    highest: Hlc,
    waiting: Vec<T>,
}

#[derive(Debug, PartialEq, Eq)]
enum Next<T> {
    /// Send the stamp, and then answer these.
    Round(Hlc, Vec<T>),
    /// Call [`ClockRounds::next`] after this time.
    Pause(Duration),
}

impl<T> ClockRounds<T> {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            begun: now,
            pace: Pace::default(),
            highest: Hlc::default(),
            waiting: Vec::new(),
        }
    }

    /// Returns `None` if the SUBSCRIBE joins a round that waits already.
    fn add(&mut self, now: Instant, nodes: usize, stamp: Hlc, done: T) -> Option<Next<T>> {
        self.highest = self.highest.max(stamp);
        self.waiting.push(done);
        (self.waiting.len() == 1).then(|| self.next(now, nodes))
    }

    fn next(&mut self, now: Instant, nodes: usize) -> Next<T> {
        let now = now.saturating_duration_since(self.begun);
        match self.pace.start_round(now, nodes) {
            Ok(()) => Next::Round(
                std::mem::take(&mut self.highest),
                std::mem::take(&mut self.waiting),
            ),
            Err(pause) => Next::Pause(pause),
        }
    }
}

impl Sharing {
    /// Calls `done` when the stamps of all nodes that can be reached are later than `stamp`.
    pub(super) fn join_clock_round(&self, stamp: Hlc, done: Then<()>) {
        let nodes = self.node_count();
        let next = self.clock_rounds().add(Instant::now(), nodes, stamp, done);
        if let Some(next) = next {
            self.continue_clock_rounds(next);
        }
    }

    fn continue_clock_rounds(&self, next: Next<Then<()>>) {
        match next {
            Next::Round(stamp, waiting) => {
                let answer = move |()| waiting.into_iter().for_each(|done| done(()));
                self.ask_all(STAMP, &stamp.0.to_le_bytes(), Box::new(answer));
            }
            Next::Pause(pause) => {
                let own = self.own.clone();
                let wake = move || {
                    if let Some(sharing) = own.upgrade() {
                        let nodes = sharing.node_count();
                        let next = sharing.clock_rounds().next(Instant::now(), nodes);
                        sharing.continue_clock_rounds(next);
                    }
                };
                self.after(pause, Box::new(wake));
            }
        }
    }

    fn node_count(&self) -> usize {
        self.cluster.landscape().topology().hosts.len()
    }

    fn clock_rounds(&self) -> MutexGuard<'_, ClockRounds<Then<()>>> {
        self.clock_rounds.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subscribes_under_load_share_a_round_with_their_highest_stamp() {
        let now = Instant::now();
        let mut rounds = ClockRounds::new(now);
        for number in 0..32 {
            let round = Next::Round(Hlc(number), vec![number]);
            assert_eq!(rounds.add(now, 12, Hlc(number), number), Some(round));
        }
        let pause = Duration::from_millis(18);
        assert_eq!(rounds.add(now, 12, Hlc(50), 1), Some(Next::Pause(pause)));
        assert_eq!(rounds.add(now, 12, Hlc(70), 2), None);
        assert_eq!(rounds.add(now, 12, Hlc(60), 3), None);
        let round = Next::Round(Hlc(70), vec![1, 2, 3]);
        assert_eq!(rounds.next(now + pause, 12), round);
    }
}
