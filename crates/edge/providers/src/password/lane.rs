//! The waiting checks of one tenant, among which user names take turns.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::time::Instant;

use bifrust_plugin_api::AuthAnswer;

use super::job::Job;
use super::pace::Pace;
use crate::later::Answering;

/// A check's place in its lane. Each name has at most one check in a round.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    round: u64,
    /// Never used again, in any lane.
    arrival: u64,
}

pub(super) struct Entry {
    pub(super) job: Job,
    pub(super) answering: Answering<AuthAnswer>,
    /// Whether the check is known to fail. Its refusal waits for its turn all the same.
    pub(super) is_hopeless: bool,
    /// When its login runs out of time.
    deadline: Instant,
    /// Whether it has waited through an estimate of the pace.
    is_seen: bool,
}

#[derive(Default)]
pub(super) struct Lane {
    entries: BTreeMap<Place, Box<Entry>>,
    /// The checks that may succeed and that no thread has begun.
    open: BTreeSet<Place>,
    names: HashMap<u64, Name>,
    /// The last one gives way first.
    by_size: BTreeSet<Size>,
    round: u64,
    bytes: usize,
    pace: Pace,
}

/// The checks for one user name.
#[derive(Default)]
struct Name {
    places: VecDeque<Place>,
    bytes: usize,
}

/// The bytes of a name, its latest arrival, and the name.
type Size = (usize, Reverse<u64>, u64);

impl Name {
    fn size(&self, name: u64) -> Option<Size> {
        Some((self.bytes, Reverse(self.places.back()?.arrival), name))
    }
}

impl Lane {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn bytes_of(&self, name: u64) -> usize {
        self.names.get(&name).map_or(0, |name| name.bytes)
    }

    /// The name that holds most; of equal ones, that which has waited longest.
    pub(super) fn largest(&self) -> Option<u64> {
        self.by_size.last().map(|(_, _, name)| *name)
    }

    pub(super) fn push(
        &mut self,
        arrival: u64,
        job: Job,
        answering: Answering<AuthAnswer>,
        deadline: Instant,
    ) {
        let round = self.round;
        let place = self.change(job.owner.name, |name| {
            let round = name.places.back().map_or(round, |last| last.round) + 1;
            let place = Place { round, arrival };
            name.places.push_back(place);
            name.bytes += job.bytes;
            place
        });
        self.bytes += job.bytes;
        let is_hopeless = !job.has_user();
        if !is_hopeless {
            self.open.insert(place);
        }
        let entry = Entry {
            job,
            answering,
            is_hopeless,
            deadline,
            is_seen: false,
        };
        self.entries.insert(place, Box::new(entry));
    }

    /// Removes the check whose turn it is.
    pub(super) fn pop(&mut self) -> Option<Entry> {
        let (&place, _) = self.entries.first_key_value()?;
        self.round = place.round;
        self.remove(place)
    }

    /// Removes the earliest check for this name.
    pub(super) fn pop_earliest(&mut self, name: u64) -> Option<Entry> {
        self.remove(*self.names.get(&name)?.places.front()?)
    }

    /// Removes the latest check for this name.
    pub(super) fn pop_latest(&mut self, name: u64) -> Option<Entry> {
        self.remove(*self.names.get(&name)?.places.back()?)
    }

    /// Removes the checks for this name whose password has been verified.
    pub(super) fn take_verified(&mut self, name: u64) -> Vec<Entry> {
        let places = self.names.get(&name).map(|name| &name.places);
        let is_verified = |place: &Place| self.entries[place].job.verified().is_some();
        let places: Vec<_> = (places.into_iter().flatten().copied().filter(is_verified)).collect();
        (places.into_iter().filter_map(|place| self.remove(place))).collect()
    }

    /// Counts a turn, and removes the checks whose own turn would come after their deadline.
    ///
    /// A new check stays until the second estimate. So a right password behind many guessed names has time to get a lent hash,
    /// although the decision does not depend on whether a user exists.
    ///
    /// A check also stays if an earlier check for its name is in time, because one hash admits all logins with that password.
    pub(super) fn take_late(&mut self, now: Instant) -> Vec<Entry> {
        let Some(per_turn) = self.pace.count_turn(now) else {
            return Vec::new();
        };
        let (mut late, mut turn_at) = (Vec::new(), now + per_turn);
        let mut names_in_time = HashSet::new();
        for (place, entry) in &mut self.entries {
            let name = entry.job.owner.name;
            if !entry.answering.is_awaited() || names_in_time.contains(&name) {
                continue;
            }
            let was_seen = std::mem::replace(&mut entry.is_seen, true);
            if turn_at + per_turn <= entry.deadline {
                turn_at += per_turn;
                names_in_time.insert(name);
            } else if was_seen {
                late.push(*place);
            }
        }
        (late.into_iter().filter_map(|place| self.remove(place))).collect()
    }

    /// The first check that may succeed, to be made before its turn. It keeps its place.
    pub(super) fn begin_early(&mut self) -> Option<(Place, Job)> {
        loop {
            let place = self.open.pop_first()?;
            let entry = &self.entries[&place];
            if entry.answering.is_awaited() {
                return Some((place, entry.job.clone()));
            }
        }
    }

    pub(super) fn note_failure(&mut self, place: Place) {
        if let Some(entry) = self.entries.get_mut(&place) {
            entry.is_hopeless = true;
        }
    }

    fn remove(&mut self, place: Place) -> Option<Entry> {
        let entry = self.entries.remove(&place)?;
        self.open.remove(&place);
        self.bytes -= entry.job.bytes;
        self.change(entry.job.owner.name, |name| {
            if let Ok(index) = name.places.binary_search(&place) {
                name.places.remove(index);
            }
            name.bytes -= entry.job.bytes;
        });
        Some(*entry)
    }

    /// Changes a name, and keeps `by_size` right. A name exists only while it has checks.
    fn change<T>(&mut self, key: u64, change: impl FnOnce(&mut Name) -> T) -> T {
        let mut name = self.names.remove(&key).unwrap_or_default();
        if let Some(size) = name.size(key) {
            self.by_size.remove(&size);
        }
        let result = change(&mut name);
        if let Some(size) = name.size(key) {
            self.by_size.insert(size);
            // A name that was flooded must not keep the memory of its longest queue.
            if name.places.capacity() > 4 * name.places.len() {
                name.places.shrink_to(2 * name.places.len());
            }
            self.names.insert(key, name);
        }
        result
    }
}
