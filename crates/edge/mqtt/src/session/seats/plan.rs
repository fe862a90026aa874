//! Decides what a connection asks of its groups next.
//!
//! Each seat offers its share of its group's window, so together the seats may offer more than the client takes. That
//! costs nothing while few messages wait. A seat whose loans stay unsent gives them back and is paused, and from then on
//! the seats take turns.

use std::ops::Range;

use bifrust_inbox::{IdBlock, Leave, Offer, PartitionKey, Report};
use bifrust_model::TopicFilter;

use super::seat::Stage;
use super::{OwnIds, Seat, SeatId, Seats};

/// Maximum credit of all seats together. Their blocks have twice as many identifiers.
const CREDIT_MAX: usize = 8_192;

/// Bytes of loans for all seats together, and for one seat while the shard's memory is short.
pub(super) const BYTES: u32 = 8 << 20;
const SHORT_BYTES: u32 = 64 << 10;

/// Maximum number of acknowledgements that wait to be stored together. The client's group gets their messages again if the
/// node fails.
const HELD_MAX: u32 = 32;

/// Maximum number of declarations that are read at a time.
const LOOKUPS_MAX: usize = 16;

/// What the connection can take at the moment.
pub(crate) struct Capacity<'a> {
    /// Free places in the client's window; 0 while its socket is full.
    pub(crate) room: u32,
    /// All places of that window at the moment.
    pub(crate) window: u16,
    pub(crate) own_ids: OwnIds<'a>,
    /// The unsent entries of the session's own queue; empty for a transient session.
    pub(crate) own_unsent: Range<u64>,
    /// Whether the client's rules forbid this subscription.
    pub(crate) is_dormant: &'a dyn Fn(&TopicFilter) -> bool,
    /// See [`Offer::rights`].
    pub(crate) rights: u64,
    /// Whether acknowledgements may wait for further ones.
    pub(crate) holds_outcomes: bool,
    /// Whether a large loan would be turned down again.
    pub(crate) awaits_memory: bool,
    /// Whether the shard's memory for stored messages is short.
    pub(crate) is_memory_short: bool,
}

/// A call to the inbox service. Those for a seat have their serial number.
pub(crate) enum Request {
    Find {
        filter: TopicFilter,
        is_marked: bool,
    },
    /// The session has no seats in this group any more.
    Forget {
        filter: TopicFilter,
        is_marked: bool,
    },
    Join(SeatId, PartitionKey, u64),
    /// The flag says whether the report may wait for the tenant's beat.
    Report(SeatId, PartitionKey, u64, Report, bool),
    Leave(PartitionKey, u64, Leave),
}

impl Seats {
    /// The requests that are due. They count as under way from now on.
    pub(crate) fn plan(&mut self, capacity: &Capacity<'_>) -> Vec<Request> {
        let mut requests = Vec::new();
        self.window = capacity.window;
        if self.is_retrying {
            return requests;
        }

        self.is_starved |= !self.paused.is_empty() && capacity.room == 0 && self.in_flight == 0;
        self.take_turns(capacity.room);
        let (mut next, mut longest_free) = (SeatId::default(), u16::MAX);
        while let Some(id) = self.seats.range(next..).next().map(|(id, _)| *id) {
            requests.extend(self.plan_seat(id, capacity, &mut longest_free));
            next = id.next();
        }
        self.plan_lookups(&mut requests);
        requests
    }

    fn plan_lookups(&mut self, requests: &mut Vec<Request>) {
        if self.unknown.is_empty() {
            return;
        }
        let running = self
            .groups
            .values()
            .filter(|group| group.is_looked_up)
            .count();
        let is_due = |filter: &&TopicFilter| {
            self.groups
                .get(*filter)
                .is_none_or(|group| !group.is_looked_up)
        };
        for filter in Vec::from_iter(
            self.unknown
                .iter()
                .filter(is_due)
                .take(LOOKUPS_MAX.saturating_sub(running))
                .cloned(),
        ) {
            self.unknown.remove(&filter);
            if !self.is_needed(&filter) {
                let removed = self.groups.remove(&filter);
                self.filter_bytes -= removed.as_ref().map_or(0, |_| filter.as_str().len());
                requests.extend(removed.map(|group| Request::Forget {
                    filter,
                    is_marked: group.is_marked,
                }));
            } else if let Some(group) = self.groups.get_mut(&filter) {
                group.is_looked_up = true;

                requests.push(Request::Find {
                    filter,
                    is_marked: group.is_marked,
                });
            }
        }
    }

    /// The credit of a seat that is not paused.
    fn share_of(&self, seat: &Seat) -> u16 {
        let group = self.groups.get(&seat.key.filter);
        let share = group.map_or(0, |group| {
            // One partition of an automatic queue may have all messages.
            let partitions = if group.is_automatic {
                1
            } else {
                group.partitions.max(1)
            };
            group.window.div_ceil(partitions.into()).min(self.window)
        });
        share.min((CREDIT_MAX / self.seats.len().max(2)).max(1) as u16)
    }

    /// While seats are paused, those that have had their turn are paused too, and the first ones get the free places.
    fn take_turns(&mut self, mut room: u32) {
        if self.paused.is_empty() {
            return;
        }
        let served = self
            .seats
            .iter()
            .filter(|(_, seat)| !seat.outcomes.is_empty())
            .map(|(id, _)| *id);
        Vec::from_iter(served)
            .into_iter()
            .for_each(|id| self.pause(id));
        // The places that are promised, for each group.
        let mut promised: Vec<(TopicFilter, u32)> = Vec::new();
        // Repeated loans take free places at once, unless they wait for a right.
        for seat in self.seats.values().filter(|seat| !seat.repeats_loans()) {
            let expected = if seat.expects_loans() && !seat.is_paused {
                self.share_of(seat).into()
            } else {
                0
            };
            promised.push((
                seat.key.filter.clone(),
                (seat.unsent.len() as u32).max(expected),
            ));
        }
        room = room.saturating_sub(promised.iter().map(|(_, places)| places).sum());
        for id in Vec::from_iter(self.paused.iter().copied()) {
            let Some(seat) = self
                .seats
                .get(&id)
                .filter(|seat| room > 0 && seat.recall_from.is_none())
            else {
                continue;
            };
            let (filter, share) = (seat.key.filter.clone(), u32::from(self.share_of(seat)));
            let of_group: u32 = promised
                .iter()
                .filter(|(of, _)| *of == filter)
                .map(|(_, places)| places)
                .sum();
            if self.groups.get(&filter).is_some_and(|group| {
                group.in_flight + of_group < group.window.into() && !self.isolates(&filter, group)
            }) {
                self.paused.retain(|paused| *paused != id);
                self.seats
                    .entry(id)
                    .and_modify(|seat| seat.is_paused = false);
                room = room.saturating_sub(share);
                promised.push((filter, share));
            }
        }
    }

    fn plan_seat(
        &mut self,
        id: SeatId,
        capacity: &Capacity<'_>,
        longest_free: &mut u16,
    ) -> Option<Request> {
        let seat = self.seats.get_mut(&id)?;
        if seat.stage == Stage::New {
            self.serial += 1;
            (seat.stage, seat.serial) = (Stage::Joining, self.serial);
            seat.own_end = capacity.own_unsent.end;
            return Some(Request::Join(id, seat.key.clone(), seat.serial));
        }
        if !seat.is_joined() || seat.reporting.is_some() {
            return None;
        }
        let offer = self.offer_of(id, capacity, longest_free);
        let seat = self.seats.get(&id)?;
        let is_subscribed = self
            .groups
            .get(&seat.key.filter)
            .is_some_and(|group| group.delivery().is_some() || group.awaits_backlog);
        if offer.is_none() && (seat.offer.is_some() || !seat.unsent.is_empty()) {
            self.recall(id);
        }
        let seat = self.seats.get_mut(&id)?;
        if !is_subscribed
            && !self.resuming.contains(&seat.key.filter)
            && seat.loans == 0
            && !seat.repeats_loans()
            && seat.offer.is_none()
            && !seat.is_in_doubt
        {
            let (key, leave) = (seat.key.clone(), Leave::default());
            self.remove_seat(id);
            *longest_free = u16::MAX;
            self.look_again(&key.filter);
            self.serial += 1;
            return Some(Request::Leave(key, self.serial, leave));
        }
        let is_change = offer != seat.offer || seat.recall_from.is_some();
        let has_outcomes = !(seat.outcomes.is_empty() || capacity.holds_outcomes && may_hold(seat));
        let wants_push = seat.misses_loans && !(capacity.awaits_memory && seat.repeats_loans());
        if !is_change && !has_outcomes && !wants_push {
            return None;
        }
        if is_change {
            self.serial += 1;
            (seat.serial, seat.offer) = (self.serial, offer);
        }
        let may_wait = !is_change && !wants_push && may_store_later(seat);
        seat.misses_loans &= !wants_push;
        seat.are_outcomes_due = false;
        let report = Report {
            outcomes: std::mem::take(&mut seat.outcomes),
            offer,
            recall_from: seat.recall_from,
            push_after: (wants_push && seat.recall_from.is_none()).then_some(seat.arrived),
        };
        seat.reporting = Some(report.clone());
        Some(Request::Report(
            id,
            seat.key.clone(),
            seat.serial,
            report,
            may_wait,
        ))
    }

    /// What a seat should offer now. Gives it the block for that.
    ///
    /// No free block is longer than `longest_free`. When the identifiers run out, thousands of seats would otherwise repeat
    /// the search after each flush.
    fn offer_of(
        &mut self,
        id: SeatId,
        capacity: &Capacity<'_>,
        longest_free: &mut u16,
    ) -> Option<Offer> {
        let seat = self.seats.get(&id)?;
        let group = self.groups.get(&seat.key.filter)?;
        // During a fetch, the end of the own queue is a guess that can be too high.
        let own_end = seat.own_end.min(capacity.own_unsent.end);
        let is_next = !group.follows_own_queue || capacity.own_unsent.start >= own_end;
        let options = group.delivery().filter(|_| {
            !group.withdraws && !group.lacks_qos() && !(capacity.is_dormant)(&seat.key.filter)
        });
        let share = self.share_of(seat);
        let is_ready = options.is_some() && !self.is_resuming() && !seat.repeats_loans();
        let has_credit = is_ready && is_next && !seat.is_paused && seat.recall_from.is_none();
        let fits = seat.ids.len >= share && seat.ids.len / 4 <= share.max(16);
        // A block that is too short stays until a longer one is free.
        let (must_move, own_len) = (seat.must_move, seat.ids.len);
        let is_better = |len: u16| len > own_len || len >= share;
        if (must_move || is_ready && !fits && is_better(*longest_free)) && seat.former_ids.len == 0
        {
            let mut ids = IdBlock::default();
            if is_ready {
                ids = self.find_block(2 * share, &capacity.own_ids, capacity.rights);
                if ids.len < 2 * share {
                    *longest_free = ids.len;
                }
            }
            let seat = self.seats.get_mut(&id)?;
            if must_move || is_better(ids.len) {
                seat.former_ids = std::mem::replace(&mut seat.ids, ids);
                // Its reply frees the former block, also of a seat without an offer.
                (seat.must_move, seat.misses_loans) =
                    (false, seat.misses_loans || seat.former_ids.len > 0);
            }
        }
        let seat = self.seats.get(&id)?;
        Some(Offer {
            credit: if has_credit { share } else { 0 },
            bytes: if capacity.is_memory_short || self.memory.is_over() {
                SHORT_BYTES
            } else {
                (BYTES / self.seats.len() as u32).max(SHORT_BYTES)
            },
            ids: seat.ids,
            qos: options?.qos,
            rights: capacity.rights,
        })
    }
}

/// Whether a seat's outcomes may wait for further ones. In a cluster, each report costs a log entry and a sync on every
/// replica.
fn may_hold(seat: &Seat) -> bool {
    !seat.are_outcomes_due && seat.loans <= HELD_MAX && may_store_later(seat)
}

/// Whether a seat's outcomes hold up no message. A PUBREC never waits, because the client waits for PUBREL.
fn may_store_later(seat: &Seat) -> bool {
    let credit = seat.offer.map_or(0, |offer| u32::from(offer.credit));
    !seat.has_backlog && seat.outcomes.len() == seat.outcomes.done.len() && seat.loans <= credit / 4
}
