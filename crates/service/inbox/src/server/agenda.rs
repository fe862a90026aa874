//! The schedule of chores, without a clock or threads. All chores follow from rows, so those that
//! do not fit can be left out: a later scan finds them again.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use ahash::RandomState;
use bifrust_model::{SessionKey, TenantNumber};
use bytes::Bytes;
use hashbrown::{HashMap, HashSet};

use crate::Config;

/// Maximum number of scheduled chores.
const WAITING_MAX: usize = 1_000_000;

/// Delay before the next scan if a chore did not fit, in milliseconds.
const SCAN_SOON_MS: u64 = 30_000;

const FIRST_RETRY_MS: u64 = 500;
const LAST_RETRY_MS: u64 = 60_000;

/// A scheduled task.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Chore {
    /// Read deadline rows from a key on, and schedule what they ask for.
    Scan { from: Option<Bytes> },
    /// End a connection whose node has ended.
    Lose { session: SessionKey, epoch: u64 },
    /// End a session that has expired.
    Expire { session: SessionKey, epoch: u64 },
    /// Send a will.
    SendWill { session: SessionKey, epoch: u64 },
    /// Delete a will that was sent.
    ForgetWill { session: SessionKey, epoch: u64 },
    /// Remove the routes and then the rows of an ended session.
    Sweep {
        session: SessionKey,
        incarnation: u64,
    },
    /// Delete records of publishers that have no unreleased publishes.
    Tidy {
        session: SessionKey,
        incarnation: u64,
    },
    /// Repair the routes of a session, so that they agree with its subscriptions.
    Route {
        session: SessionKey,
        incarnation: u64,
    },
    /// Continue a tenant's route changes that were refused for lack of room.
    CallRoutes { tenant: TenantNumber },
}

impl Chore {
    /// Whether a later scan finds the chore again.
    fn is_found_again(&self) -> bool {
        !matches!(
            self,
            Self::Scan { .. } | Self::ForgetWill { .. } | Self::CallRoutes { .. }
        )
    }
}

/// How a chore ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    /// Try again. The delay grows with each failure.
    Failed,
}

/// Chores that wait, ordered by time.
#[derive(Debug, Default)]
struct Waiting {
    heap: BinaryHeap<Reverse<(u64, Chore)>>,
    /// The earliest time of each chore in `heap`.
    due: HashMap<Chore, u64, RandomState>,
}

impl Waiting {
    fn add(&mut self, at_ms: u64, chore: Chore) {
        let earliest = self.due.get(&chore).copied();
        if earliest.is_none_or(|earliest| at_ms < earliest) {
            self.due.insert(chore.clone(), at_ms);
            self.heap.push(Reverse((at_ms, chore)));
        }
    }

    /// Removes the next chore that is due.
    fn pop(&mut self, now_ms: u64) -> Option<Chore> {
        while self.next_at()? <= now_ms {
            let Reverse((at_ms, chore)) = self.heap.pop()?;
            // Otherwise it was replaced by an earlier time.
            if self.due.get(&chore) == Some(&at_ms) {
                self.due.remove(&chore);
                return Some(chore);
            }
        }
        None
    }

    fn next_at(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse((at_ms, _))| *at_ms)
    }
}

/// The schedule.
#[derive(Debug)]
pub(crate) struct Agenda {
    running_max: usize,
    scan_every_ms: u64,
    ordinary: Waiting,
    /// Wills that connections wait for. They start first, and as many again as `running_max` may run for them, so
    /// that a flood of other wills does not hold a connection's publishes.
    urgent: Waiting,
    running: HashSet<Chore, RandomState>,
    failures: HashMap<Chore, u32, RandomState>,
    is_scan_due_soon: bool,
}

impl Agenda {
    pub(crate) fn new(config: &Config) -> Self {
        let scan_every_ms = u64::try_from(config.scan_every.as_millis()).unwrap_or(u64::MAX);
        Self {
            running_max: config.chores_max.get(),
            scan_every_ms: scan_every_ms.max(1_000),
            ordinary: Waiting::default(),
            urgent: Waiting::default(),
            running: HashSet::default(),
            failures: HashMap::default(),
            is_scan_due_soon: false,
        }
    }

    /// Chores further ahead than this are left out, because a scan before that time finds them.
    fn horizon_ms(&self) -> u64 {
        self.scan_every_ms.saturating_mul(2)
    }

    /// Schedules a chore.
    pub(crate) fn add(&mut self, at_ms: u64, chore: Chore, now_ms: u64) {
        if chore.is_found_again() {
            if self.is_sent(&chore) {
                return;
            }
            if at_ms > now_ms.saturating_add(self.horizon_ms()) {
                return;
            }
            if self.ordinary.heap.len() >= WAITING_MAX {
                self.scan_soon(now_ms);
                return;
            }
        }
        self.ordinary.add(at_ms, chore);
    }

    /// Schedules a chore that a connection waits for.
    pub(crate) fn add_urgent(&mut self, at_ms: u64, chore: Chore) {
        self.urgent.add(at_ms, chore);
    }

    /// Starts the next due chore, unless the maximum number is running.
    pub(crate) fn next(&mut self, now_ms: u64) -> Option<Chore> {
        loop {
            let urgent = self.has_urgent_room().then(|| self.urgent.pop(now_ms));
            let chore = match urgent.flatten() {
                Some(chore) => chore,
                None if self.has_room() => self.ordinary.pop(now_ms)?,
                None => return None,
            };
            // The other list may still have had a will that is sent by now.
            if !self.is_sent(&chore) && self.running.insert(chore.clone()) {
                return Some(chore);
            }
        }
    }

    /// When the next chore is due that has room. The end of a running chore wakes the timer.
    pub(crate) fn next_at(&self) -> Option<u64> {
        let urgent = self.urgent.next_at().filter(|_| self.has_urgent_room());
        let ordinary = self.ordinary.next_at().filter(|_| self.has_room());
        urgent.into_iter().chain(ordinary).min()
    }

    fn has_room(&self) -> bool {
        self.running.len() < self.running_max
    }

    fn has_urgent_room(&self) -> bool {
        self.running.len() < 2 * self.running_max
    }

    /// Records the end of a chore, and schedules it again if it failed.
    pub(crate) fn finish(&mut self, chore: Chore, outcome: Outcome, now_ms: u64) {
        self.running.remove(&chore);
        if outcome == Outcome::Done {
            self.failures.remove(&chore);
            return;
        }
        let failures = self.failures.entry(chore.clone()).or_insert(0);
        let delay_ms = FIRST_RETRY_MS
            .saturating_mul(1 << (*failures).min(20))
            .min(LAST_RETRY_MS);
        *failures += 1;
        self.add(now_ms + delay_ms, chore, now_ms);
    }

    /// Schedules the next scan after the current one has read all rows.
    pub(crate) fn plan_scan(&mut self, now_ms: u64) {
        self.is_scan_due_soon = false;
        let at_ms = now_ms.saturating_add(self.scan_every_ms);
        self.add(at_ms, Chore::Scan { from: None }, now_ms);
    }

    /// Whether the chore would send a will that was already sent and is only waiting for its
    /// deletion.
    fn is_sent(&self, chore: &Chore) -> bool {
        let Chore::SendWill { session, epoch } = chore else {
            return false;
        };
        let forget = Chore::ForgetWill {
            session: session.clone(),
            epoch: *epoch,
        };
        self.ordinary.due.contains_key(&forget) || self.running.contains(&forget)
    }

    fn scan_soon(&mut self, now_ms: u64) {
        if !self.is_scan_due_soon {
            self.is_scan_due_soon = true;
            self.add(now_ms + SCAN_SOON_MS, Chore::Scan { from: None }, now_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::ClientId;

    use super::*;

    fn expire(epoch: u64) -> Chore {
        let session = SessionKey {
            tenant: TenantNumber(1),
            client: ClientId::new("c").unwrap(),
        };
        Chore::Expire { session, epoch }
    }

    #[test]
    fn chores_come_at_their_time_once() {
        let mut agenda = Agenda::new(&Config::default());
        agenda.add(20, expire(1), 0);
        agenda.add(10, expire(2), 0);
        agenda.add(30, expire(2), 0);
        agenda.add(15, expire(1), 0);
        assert_eq!(agenda.next(9), None);
        assert_eq!(agenda.next_at(), Some(10));
        assert_eq!(agenda.next(10), Some(expire(2)));
        assert_eq!(agenda.next(16), Some(expire(1)));
        assert_eq!(agenda.next(99), None);
    }

    #[test]
    fn a_chore_under_way_is_not_begun_again() {
        let mut agenda = Agenda::new(&Config::default());
        agenda.add(1, expire(1), 0);
        assert_eq!(agenda.next(1), Some(expire(1)));
        agenda.add(2, expire(1), 1);
        assert_eq!(agenda.next(2), None);
        agenda.finish(expire(1), Outcome::Done, 3);
        agenda.add(4, expire(1), 3);
        assert_eq!(agenda.next(4), Some(expire(1)));
    }

    #[test]
    fn a_failed_chore_comes_again_later_each_time() {
        let mut agenda = Agenda::new(&Config::default());
        agenda.add(0, expire(1), 0);
        let mut now_ms = 0;
        let mut last_delay = 0;
        for _ in 0..40 {
            assert_eq!(agenda.next(now_ms), Some(expire(1)));
            agenda.finish(expire(1), Outcome::Failed, now_ms);
            let delay = agenda.next_at().unwrap() - now_ms;
            assert!(delay >= last_delay && delay <= LAST_RETRY_MS);
            (last_delay, now_ms) = (delay, now_ms + delay);
        }
        assert_eq!(last_delay, LAST_RETRY_MS);
    }

    #[test]
    fn no_more_run_than_may() {
        let mut agenda = Agenda::new(&Config::default());
        let running_max = agenda.running_max;
        for epoch in 0..=running_max as u64 {
            agenda.add(1, expire(epoch), 0);
        }
        let begun: Vec<_> = std::iter::from_fn(|| agenda.next(1)).collect();
        assert_eq!(begun.len(), running_max);
        assert_eq!(agenda.next_at(), None);
        agenda.finish(begun[0].clone(), Outcome::Done, 1);
        assert!(agenda.next(1).is_some());
    }

    #[test]
    fn urgent_chores_have_room_of_their_own_and_do_not_run_twice() {
        let mut agenda = Agenda::new(&Config::default());
        let running_max = agenda.running_max as u64;
        (0..4 * running_max).for_each(|epoch| agenda.add(1, expire(epoch), 0));
        while agenda.next(1).is_some() {}
        (0..4 * running_max).for_each(|epoch| agenda.add_urgent(2, expire(epoch)));
        assert_eq!(agenda.next_at(), Some(2));
        let begun: Vec<_> = std::iter::from_fn(|| agenda.next(2)).collect();
        let expected: Vec<_> = (running_max..2 * running_max).map(expire).collect();
        assert_eq!(begun, expected);
        assert_eq!(agenda.next_at(), None);
    }

    #[test]
    fn what_is_far_ahead_is_left_to_a_later_scan() {
        let mut agenda = Agenda::new(&Config::default());
        agenda.add(agenda.horizon_ms() + 1, expire(1), 0);
        assert_eq!(agenda.next_at(), None);
        agenda.plan_scan(0);
        assert_eq!(agenda.next_at(), Some(agenda.scan_every_ms));
    }
}
