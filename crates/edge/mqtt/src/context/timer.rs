//! A coarse timer wheel. Entries are never cancelled: the handler of a timer checks whether it
//! still applies, and timers of ended connections are ignored.

use std::collections::VecDeque;

use crate::id::ConnectionId;

/// Length of a step in milliseconds. Timers fire at most one step late.
pub(crate) const STEP_MS: u64 = 250;

const BUCKETS: u64 = 512;

/// What a timer is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    /// The time until CONNACK is over.
    Connect,
    KeepAlive,
    /// Reauthentication may have taken too long.
    Exchange,
    /// The client's credentials may have expired.
    Expiry,
    /// An acknowledgement may have waited too long.
    Publish,
    /// A PINGREQ may have stayed unread for too long.
    Unread,
    /// A publish may have waited too long for the will of an earlier connection.
    Hold,
    /// The time for the peer to read the last bytes is over.
    Linger,
    /// Ends a connection that accepts no more bytes, even if packets of it still wait.
    LastRead,
    /// The time for delivering the publishes of an ended session is over.
    Leave,
    /// Repeats requests that a service refused.
    Retry,
    /// A socket may have been full for too long.
    Stall,
    /// Checks whether a full socket still accepts bytes, so that progress is noticed in time.
    Press,
    /// A connection that exceeded its rate limit may continue.
    Rate,
    /// A connection whose tenant exceeded a quota may continue.
    Quota,
    /// A SUBSCRIBE near a quota looks for room again.
    Room,
    /// A repeated SUBSCRIBE may have waited too long for its retained messages.
    Repeat,
    /// Live messages may have waited too long behind retained ones.
    Deferral,
    /// Looks whether a member of a group keeps up.
    Balance,
    /// Adapts the number of messages in flight to the pace of the client.
    Window,
    /// Ends the waits of the seats in groups' queues.
    Seats,
    /// Measures for how long a member has left the messages of its groups unacknowledged.
    MemberWait,
    /// Checks whether dormant subscriptions may wake, or have to end.
    Dormancy,
    /// A queued message may have waited too long for its packet identifier.
    Blocked,
    /// The QoS 2 exchanges of a marked session may be over.
    Marked,
    /// Repeats the removal of a route; `slot` is the index of the filter.
    Route,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The number of the step; 32 bits last for 34 years.
    due: u32,
    id: ConnectionId,
    timer: Timer,
}

/// The timers of one shard, in milliseconds of the shard's clock.
pub(crate) struct Wheel {
    buckets: Vec<Vec<Entry>>,
    /// Number of completed steps.
    step: u64,
}

impl Wheel {
    pub(crate) fn new() -> Self {
        Self {
            buckets: (0..BUCKETS).map(|_| Vec::new()).collect(),
            step: 0,
        }
    }

    /// Sets a timer that fires at the first step at or after `due_ms`.
    pub(crate) fn arm(&mut self, due_ms: u64, id: ConnectionId, timer: Timer) {
        let due = due_ms.div_ceil(STEP_MS).max(self.step + 1);
        let bucket = (due % BUCKETS) as usize;
        let due = u32::try_from(due).unwrap_or(u32::MAX);
        self.buckets[bucket].push(Entry { due, id, timer });
    }

    /// Advances to `now_ms` and adds the timers that are due.
    pub(crate) fn advance(&mut self, now_ms: u64, due: &mut VecDeque<(ConnectionId, Timer)>) {
        let now = now_ms / STEP_MS;
        // After a long pause, one turn of the wheel covers every bucket.
        let first = (self.step + 1).max(now.saturating_sub(BUCKETS - 1));
        for step in first..=now {
            let bucket = &mut self.buckets[(step % BUCKETS) as usize];
            bucket.retain(|entry| {
                let is_due = u64::from(entry.due) <= now;
                if is_due {
                    due.push_back((entry.id, entry.timer));
                }
                !is_due
            });
            if bucket.is_empty() {
                *bucket = Vec::new();
            }
        }
        self.step = self.step.max(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id_at(slot: u32) -> ConnectionId {
        ConnectionId {
            slot,
            generation: 0,
        }
    }

    fn due(wheel: &mut Wheel, now_ms: u64) -> Vec<u32> {
        let mut due = VecDeque::new();
        wheel.advance(now_ms, &mut due);
        due.iter().map(|(id, _)| id.slot).collect()
    }

    #[test]
    fn nothing_comes_early_and_all_comes_within_a_step() {
        let mut wheel = Wheel::new();
        wheel.arm(1_000, id_at(1), Timer::KeepAlive);
        wheel.arm(1_001, id_at(2), Timer::KeepAlive);
        assert!(due(&mut wheel, 999).is_empty());
        assert_eq!(due(&mut wheel, 1_000), [1]);
        assert_eq!(due(&mut wheel, 1_250), [2]);
    }

    #[test]
    fn deadlines_beyond_one_turn_wait_for_theirs() {
        let mut wheel = Wheel::new();
        let turn = BUCKETS * STEP_MS;
        wheel.arm(turn + 500, id_at(1), Timer::KeepAlive);
        assert!(due(&mut wheel, turn).is_empty());
        assert_eq!(due(&mut wheel, 3 * turn), [1], "also after a long sleep");
    }

    #[test]
    fn what_is_already_due_comes_at_the_next_step() {
        let mut wheel = Wheel::new();
        due(&mut wheel, 10_000);
        wheel.arm(5, id_at(3), Timer::Retry);
        assert_eq!(due(&mut wheel, 10_250), [3]);
    }
}
