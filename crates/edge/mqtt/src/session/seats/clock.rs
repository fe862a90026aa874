//! One clock for each group of a connection. It shows for how long the member has kept the group waiting.
//!
//! The clock runs while a sent loan is unfinished, and while a seat is paused by a full window or socket, because such a
//! seat keeps its lanes. It restarts when the oldest loan ends, so a slow member with a wide window is never late. A timer
//! looks at the loans each second, so that sending and acknowledging a message cost nothing.

use std::collections::BTreeMap;

use bifrust_inbox::GroupOptions;
use bifrust_model::TopicFilter;

use super::Seats;
use crate::diagnosis::ShownWait;

/// A member counts as stalled after this many seconds, unless an operator has chosen a longer time limit.
const STALLED_AFTER_SECONDS: u64 = 60;

#[derive(Debug, Default)]
pub(super) struct Clock {
    /// The [place](super::flights::Flight::place) of the loan that the group waited for at the last look.
    awaited: Option<u32>,
    ms: u64,
    shown: Option<ShownWait>,
    has_stalled_before: bool,
    pub(super) has_timed_out: bool,
}

/// What a group's clock has just reached.
pub(crate) enum Overdue {
    /// `is_first` if the connection has not stalled the group before.
    Stalled {
        seconds: u64,
        is_first: bool,
    },
    TimedOut {
        seconds: u64,
    },
}

impl Seats {
    /// Whether the caller has to set the timer for [`Self::advance_clocks`].
    #[inline]
    pub(crate) fn start_clocks(&mut self, now_ms: u64) -> bool {
        let starts =
            self.clocks_since_ms.is_none() && (self.in_flight > 0 || !self.paused.is_empty());
        if starts {
            self.clocks_since_ms = Some(now_ms);
        }
        starts
    }

    /// Returns when the timer was set.
    pub(crate) fn stop_clocks(&mut self) -> Option<u64> {
        self.clocks_since_ms.take()
    }

    /// `is_full` says whether the client's window or socket has no room.
    pub(crate) fn advance_clocks(
        &mut self,
        elapsed_ms: u64,
        is_full: bool,
        show: impl Fn(&TopicFilter) -> ShownWait,
    ) -> Vec<(TopicFilter, Overdue)> {
        // For each group: the awaited loan, and whether the client owes the next packet.
        let mut waits = BTreeMap::new();
        for id in self.paused.iter().filter(|_| is_full) {
            waits.extend(
                self.seats
                    .get(id)
                    .map(|seat| (seat.key.filter.clone(), (self.sent, true))),
            );
        }
        for (filter, (flight, _)) in self.oldest_flights(|it| it.is_in_flight()) {
            waits.insert(filter, (flight.place, flight.awaits_client()));
        }
        let mut overdue = Vec::new();
        for (filter, group) in &mut self.groups {
            let (clock, wait) = (&mut group.clock, waits.get(filter).copied());
            let awaited = wait.map(|(place, _)| place);
            if std::mem::replace(&mut clock.awaited, awaited) != awaited || awaited.is_none() {
                (clock.ms, clock.shown) = (0, None);
                continue;
            }
            let before = clock.ms / 1_000;
            clock.ms += if wait.is_some_and(|(_, is_owed)| is_owed) {
                elapsed_ms
            } else {
                0
            };
            let (seconds, limit) = (clock.ms / 1_000, u64::from(group.ack_timeout_seconds));
            let stalled_from = match group.ack_timeout_seconds {
                // The default says nothing about the length of the group's jobs.
                GroupOptions::ACK_TIMEOUT_SECONDS_DEFAULT => STALLED_AFTER_SECONDS,
                _ => STALLED_AFTER_SECONDS.max(limit),
            };
            clock
                .shown
                .get_or_insert_with(|| show(filter))
                .update(seconds, seconds >= stalled_from);
            if limit > 0 && seconds >= limit {
                clock.has_timed_out = true;
                overdue.push((filter.clone(), Overdue::TimedOut { seconds: limit }));
            } else if (before + 1..=seconds).contains(&stalled_from) {
                let is_first = !std::mem::replace(&mut clock.has_stalled_before, true);
                overdue.push((filter.clone(), Overdue::Stalled { seconds, is_first }));
            }
        }
        overdue
    }
}
