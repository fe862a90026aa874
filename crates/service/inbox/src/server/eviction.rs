//! Ends marked sessions whose clients are absent while the disk is nearly full, the largest first.
//!
//! Such a session has a gap already, so its client has to resynchronise in any case. Only the sessions of tenants that
//! crowd the disk end, so no tenant loses a queue because of another one. An end cannot be undone, so the shortage must last,
//! and must be one of the whole disk: the reserve for compactions counts as free here.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use bifrust_kv::Then;
use bifrust_model::{SessionKey, TenantNumber};
use bifrust_storage::Headroom;
use bytes::Bytes;

use super::room_watch::NAMED_MAX;
use super::{Hub, Outcome, Task, Tasks};
use crate::StoredSession;
use crate::gather::{Start, gather};
use crate::schema::Prefix;
use crate::store::{ABSENT_STOP_PART, Answer, Command, End, Query, SCARCE_PART};

/// Milliseconds between two rounds. The space of an ended session returns only with the next compactions, and an earlier
/// round would end further sessions for the same bytes.
const PAUSE_MS: u64 = 60_000;

/// The same after a round that has ended no session.
const SEARCH_PAUSE_MS: u64 = 15_000;

/// Sessions read per page.
const PAGE: usize = 512;

/// Maximum number of sessions that one round ends.
const ENDED_MAX: usize = 16_384;

/// The health names an ended session for this many milliseconds.
const NAMED_FOR_MS: u64 = 3_600_000;

/// Decides when a round begins, and remembers the last sessions that have ended.
pub(crate) struct Evictions {
    wait_ms: u64,
    /// The first of the latest looks, if all of them have found the disk nearly full.
    short_since_ms: Option<u64>,
    /// The earliest time of the next round.
    next_round_ms: u64,
    /// Each with the time of its end.
    ended: Vec<(SessionKey, u64)>,
}

impl Evictions {
    pub(super) fn new(wait: Duration) -> Self {
        Self {
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
            short_since_ms: None,
            next_round_ms: 0,
            ended: Vec::new(),
        }
    }

    /// Notes a look at the disk, and returns whether a round begins.
    fn begins_round(&mut self, now_ms: u64, is_short: bool) -> bool {
        if !is_short {
            self.short_since_ms = None;
            return false;
        }
        let since_ms = *self.short_since_ms.get_or_insert(now_ms);
        let is_due = now_ms
            >= since_ms
                .saturating_add(self.wait_ms)
                .max(self.next_round_ms);
        if is_due {
            self.next_round_ms = u64::MAX;
        }
        is_due
    }

    pub(super) fn note_ended(&mut self, session: &SessionKey, now_ms: u64) {
        if self.ended.len() >= NAMED_MAX {
            self.ended.remove(0);
        }
        self.ended.push((session.clone(), now_ms));
    }

    pub(super) fn lately_ended(&self, now_ms: u64) -> Vec<SessionKey> {
        let recent = self.ended.iter().filter(|it| now_ms < it.1 + NAMED_FOR_MS);
        recent.map(|it| it.0.clone()).collect()
    }
}

/// A session that may end.
struct Candidate {
    bytes: u64,
    session: SessionKey,
    epoch: u64,
}

/// Keeps the largest candidates that together have the `missing` bytes.
fn keep_largest(all: &mut Vec<Candidate>, missing: u64) {
    all.sort_by_key(|it| Reverse(it.bytes));
    let mut sum = 0;
    let is_needed = |it: &&Candidate| {
        let before = sum;
        sum += it.bytes;
        before < missing
    };
    let count = all.iter().take(ENDED_MAX).take_while(is_needed).count();
    all.truncate(count);
}

impl Hub {
    /// The fullest disk, if less than a tenth of it is free.
    fn scarce_disk(&self) -> Option<Headroom> {
        let disk = self.fullest_disk.if_crowded()?;
        (disk.free < disk.total / SCARCE_PART && self.marks_losses()).then_some(disk)
    }

    /// Begins a round if the shortage has lasted, unless one is under way or the last one was recent.
    pub(super) fn evict_if_due(&self) {
        let (now_ms, is_short) = (self.clock.now_ms(), self.scarce_disk().is_some());
        let is_due = self.evictions.lock().begins_round(now_ms, is_short);
        if is_due {
            self.timer.add_now(Task::Evict);
        }
    }

    fn crowds(&self, disk: Headroom, tenant: TenantNumber) -> bool {
        disk.is_crowded_by(self.use_of(tenant, None).bytes())
    }
}

/// One search through the sessions that this node leads.
struct Round {
    tasks: Tasks,
    disk: Headroom,
    chosen: Vec<Candidate>,
    /// Gets the milliseconds until the next round.
    done: Then<u64>,
}

impl Tasks {
    /// A round that fails is not repeated, because the next one follows.
    pub(super) fn evict(&self, done: Then<Outcome>) {
        let hub = self.hub.clone();
        let done: Then<u64> = Box::new(move |pause_ms| {
            done(Outcome::Done);
            hub.evictions.lock().next_round_ms = hub.clock.now_ms() + pause_ms;
        });
        let Some(disk) = self.hub.scarce_disk() else {
            return done(SEARCH_PAUSE_MS);
        };
        let (tasks, chosen) = (self.clone(), Vec::new());
        Round {
            tasks,
            disk,
            chosen,
            done,
        }
        .read_page(Bytes::new());
    }

    fn weigh(&self, session: StoredSession, done: Then<Option<Candidate>>) {
        let StoredSession { key, epoch, .. } = session;
        let prefix = Prefix::new(&key);
        let query = Query::Evictable(key.clone());
        let answered = move |answer| {
            done(match answer {
                Ok(Answer::QueueSize(size)) if size.bytes > 0 => Some(Candidate {
                    bytes: size.bytes,
                    session: key,
                    epoch,
                }),
                _ => None,
            });
        };
        self.client
            .query(prefix.as_bytes(), query, Box::new(answered));
    }
}

impl Round {
    fn read_page(self, from: Bytes) {
        let Some(from) = self.tasks.hub.led.first_from(from) else {
            return self.end_chosen();
        };
        let query = Query::Sessions {
            prefix: Bytes::new(),
            from: from.clone(),
            limit: PAGE,
        };
        let client = self.tasks.client.clone();
        let answered = move |answer| {
            let Ok((Answer::Sessions(page), range_end)) = answer else {
                return (self.done)(SEARCH_PAUSE_MS);
            };
            let crowds = |tenant| self.tasks.hub.crowds(self.disk, tenant);
            let next = page.last.map(|last| match crowds(last.tenant) {
                true => Bytes::from(Prefix::new(&last).after()),
                false => Bytes::copy_from_slice(&TenantNumber(last.tenant.0 + 1).key()),
            });
            let mut sessions = page.sessions;
            sessions.retain(|it| {
                it.marked_ms.is_some()
                    && it.owner.is_none()
                    && it.queued > 0
                    && crowds(it.key.tenant)
            });
            self.weigh_page(sessions, next.or(range_end));
        };
        client.query_range(&from, query, Box::new(answered));
    }

    fn weigh_page(mut self, sessions: Vec<StoredSession>, next: Option<Bytes>) {
        let tasks = self.tasks.clone();
        let weigh: Start<StoredSession, Option<Candidate>> =
            Arc::new(move |session, done| tasks.weigh(session, done));
        let weighed = move |found: Vec<Option<Candidate>>| {
            self.chosen.extend(found.into_iter().flatten());
            let wanted = self.disk.total / ABSENT_STOP_PART;
            keep_largest(&mut self.chosen, wanted.saturating_sub(self.disk.free));
            match next {
                Some(next) => self.read_page(next),
                None => self.end_chosen(),
            }
        };
        gather(sessions, weigh, Box::new(weighed));
    }

    fn end_chosen(self) {
        let Self {
            tasks,
            chosen,
            done,
            ..
        } = self;
        if chosen.is_empty() || tasks.hub.scarce_disk().is_none() {
            return done(SEARCH_PAUSE_MS);
        }
        tracing::warn!(
            sessions = chosen.len(),
            "the disk is nearly full; ending the largest absent sessions that have lost messages already"
        );
        let end: Start<Candidate, Outcome> =
            Arc::new(move |Candidate { session, epoch, .. }, done| {
                let stamp = tasks.hub.clock.stamp();
                let command = End {
                    session: session.clone(),
                    epoch,
                    stamp,
                };
                tasks.settle(&session, Command::EndMarked(command), done);
            });
        gather(chosen, end, Box::new(move |_| done(PAUSE_MS)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passing_shortage_ends_nothing() {
        let mut evictions = Evictions::new(crate::Config::default().shortage_before_eviction);
        let mut look = |seconds: u64, is_short| evictions.begins_round(seconds * 1_000, is_short);
        // The disk recovers for one look in each two minutes.
        assert!((0..=3_600).step_by(5).all(|at| !look(at, at % 120 != 0)));
        assert!((3_605..3_725).step_by(5).all(|at| !look(at, true)));
        assert!(look(3_725, true));
        assert!(!look(3_730, true), "a round is under way");
    }

    #[test]
    fn the_largest_sessions_end_until_they_make_up_for_the_missing_space() {
        let kept = |missing| {
            let session = SessionKey {
                tenant: TenantNumber(1),
                client: bifrust_model::ClientId::new("a").unwrap(),
            };
            let candidate = |bytes| Candidate {
                bytes,
                session: session.clone(),
                epoch: 1,
            };
            let mut all = Vec::from([5, 30, 10, 20].map(candidate));
            keep_largest(&mut all, missing);
            Vec::from_iter(all.iter().map(|it| it.bytes))
        };
        assert_eq!(kept(30), [30]);
        assert_eq!(kept(31), [30, 20]);
        assert_eq!(kept(1_000), [30, 20, 10, 5]);
    }
}
