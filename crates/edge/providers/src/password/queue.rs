//! Decides which password checks may wait, and which is next.
//!
//! Tenants take turns by weight, and within a tenant the user names do. A turn is one hash, after which the check that
//! had the turn is answered. Neither places nor turns depend on whether a user exists, so the time of a refusal does
//! not tell.
//!
//! A check that cannot succeed lends its hash to one of the tenant that may. If that password is right, its client is
//! accepted at once; if not, its refusal waits for its own turn. So guessed names delay only refusals.
//!
//! A check that would get its turn too late leaves the queue early, so that its client can try again or elsewhere.

use std::collections::{BTreeSet, HashMap};
use std::time::Instant;

use bifrust_fair_queue::{FairQueue, Room, Usage, Weights};
use bifrust_model::TenantName;
use bifrust_plugin_api::AuthAnswer;

use super::cost::Cost;
use super::job::{Job, Owner, UNIT_BYTES};
use super::lane::{Entry, Lane, Place};
use crate::later::Answering;

/// The room in bytes of a short queue. A longer one has [`UNIT_BYTES`] for each place.
const BYTES_MIN: usize = 16 << 20;

/// A tenant gives way to another if it holds more than this many times as much.
const SHARE_RATIO: usize = 4;

type Tenant = Option<TenantName>;

pub(super) struct Queue {
    /// Has each key of `lanes` once.
    turns: FairQueue<Tenant, Tenant>,
    /// An emptied lane stays until its next turn.
    lanes: HashMap<Tenant, Lane>,
    /// The bytes of each lane that is not empty.
    by_size: BTreeSet<(usize, Tenant)>,
    room: Room<Tenant>,
    arrivals: u64,
}

/// The work for one hash.
pub(super) struct Turn {
    /// The check that is answered afterwards.
    pub(super) due: Entry,
    /// The check that gets the hash, if `due` does not need it.
    pub(super) early: Option<(Place, Job)>,
}

/// What these hashes cost beyond the one turn that each check pays.
fn extra_turns(costs: impl Iterator<Item = Cost>) -> usize {
    Cost::in_own_hashes(costs).saturating_sub(1)
}

impl Queue {
    pub(super) fn new(items: usize, weights: Weights) -> Self {
        let bytes = items.saturating_mul(UNIT_BYTES).max(BYTES_MIN);
        Self {
            turns: FairQueue::new(1, weights),
            lanes: HashMap::new(),
            by_size: BTreeSet::new(),
            room: Room::new(Usage { items, bytes }),
            arrivals: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.room.used().items
    }

    /// Adds a check, and returns those that lose their place to it; `None` if it gets no place.
    pub(super) fn push(
        &mut self,
        job: Job,
        answering: Answering<AuthAnswer>,
        deadline: Instant,
    ) -> Option<Vec<Entry>> {
        let (tenant, bytes) = (job.owner.tenant.clone(), job.bytes);
        let mut displaced = Vec::new();
        if !self.room.take(tenant.clone(), bytes) {
            let giver = self.giver(&job)?;
            let mut freed = 0;
            while freed < bytes
                && let Some(entry) = self.take(&giver, |lane| lane.pop_latest(lane.largest()?))
            {
                freed += entry.job.bytes;
                displaced.push(entry);
            }
            self.room.add(tenant.clone(), Usage { items: 1, bytes });
        }
        if !self.lanes.contains_key(&tenant) {
            self.lanes.insert(tenant.clone(), Lane::default());
            self.turns.push(tenant.clone(), 1, tenant.clone());
        }
        self.arrivals += 1;
        let arrival = self.arrivals;
        self.change(&tenant, |lane| lane.push(arrival, job, answering, deadline));
        Some(displaced)
    }

    /// The tenant that makes room for the check: one that holds far more than the check's own, or else its own if
    /// another name there holds at least as much as the check's name would.
    fn giver(&self, job: &Job) -> Option<Tenant> {
        let own = self.lanes.get(&job.owner.tenant);
        let (most, largest) = self.by_size.last()?;
        if *most > SHARE_RATIO * (own.map_or(0, Lane::bytes) + job.bytes) {
            return Some(largest.clone());
        }
        let own = own?;
        let has_larger = own.bytes_of(own.largest()?) >= own.bytes_of(job.owner.name) + job.bytes;
        has_larger.then(|| job.owner.tenant.clone())
    }

    /// The next turn. That of a check whose client has gone goes to the next check for its name. Otherwise the retries of
    /// many clients with one name would wait behind their own abandoned checks, and time out again.
    pub(super) fn next(&mut self) -> Option<Turn> {
        loop {
            let tenant = self.turns.pop()?;
            let mut due = self.take(&tenant, Lane::pop);
            while let Some(gone) = due.take_if(|entry| !entry.answering.is_awaited()) {
                let name = gone.job.owner.name;
                due = self.take(&tenant, |lane| {
                    lane.pop_earliest(name).or_else(|| lane.pop())
                });
            }
            let lane = self.lanes.get_mut(&tenant)?;
            let turn = due.map(|due| Turn {
                early: due.is_hopeless.then(|| lane.begin_early()).flatten(),
                due,
            });
            if let Some(Turn { due, early }) = &turn {
                let job = early.as_ref().map_or(&due.job, |(_, job)| job);
                // Otherwise a tenant could take a larger share of the threads by importing costly hashes.
                self.turns.charge(extra_turns(job.costs()));
            }
            if lane.bytes() == 0 {
                self.lanes.remove(&tenant);
            } else {
                self.turns.push(tenant.clone(), 1, tenant);
            }
            if turn.is_some() {
                return turn;
            }
        }
    }

    /// Gives back the charge for the decoys after a correct password. Each turn is first charged as a refusal, so that the
    /// order of refusals does not depend on the user's own hash.
    pub(super) fn refund_decoys(&mut self, job: &Job) {
        let cost = extra_turns(job.own_costs().into_iter());
        (self.turns).refund(&job.owner.tenant, extra_turns(job.costs()), cost);
    }

    /// Notes that a check has failed before its turn.
    pub(super) fn note_failure(&mut self, owner: &Owner, place: Place) {
        self.change(&owner.tenant, |lane| lane.note_failure(place));
    }

    /// Removes the owner's checks whose password has been verified.
    pub(super) fn take_verified(&mut self, owner: &Owner) -> Vec<Entry> {
        let taken = self.change(&owner.tenant, |lane| lane.take_verified(owner.name));
        let taken = taken.unwrap_or_default();
        taken.iter().for_each(|entry| self.release(&entry.job));
        taken
    }

    /// Counts a turn of the owner's tenant, and removes the tenant's checks that would get their turn too late.
    pub(super) fn take_late(&mut self, owner: &Owner, now: Instant) -> Vec<Entry> {
        let taken = self.change(&owner.tenant, |lane| lane.take_late(now));
        let taken = taken.unwrap_or_default();
        taken.iter().for_each(|entry| self.release(&entry.job));
        taken
    }

    fn take(
        &mut self,
        tenant: &Tenant,
        take: impl FnOnce(&mut Lane) -> Option<Entry>,
    ) -> Option<Entry> {
        let entry = self.change(tenant, take)??;
        self.release(&entry.job);
        Some(entry)
    }

    fn release(&mut self, job: &Job) {
        let (items, bytes) = (1, job.bytes);
        (self.room).give(job.owner.tenant.clone(), Usage { items, bytes });
    }

    /// Changes a lane, and keeps `by_size` right.
    fn change<T>(&mut self, tenant: &Tenant, change: impl FnOnce(&mut Lane) -> T) -> Option<T> {
        let lane = self.lanes.get_mut(tenant)?;
        self.by_size.remove(&(lane.bytes(), tenant.clone()));
        let result = change(lane);
        if lane.bytes() > 0 {
            self.by_size.insert((lane.bytes(), tenant.clone()));
        }
        Some(result)
    }
}
