//! A connection's seats in the queues of groups: which requests they need, and which messages they have.
//!
//! A group is looked up when the client subscribes, and again when the node learns of a change. The connection then joins
//! each partition, sends the unfinished loans of the session's earlier connections, and offers credit. Each seat has one
//! request under way at a time.

mod clock;
mod flights;
mod groups;
mod ids;
mod plan;
mod seat;
mod suspects;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bifrust_inbox::{Backlog, Loan, LoanPush, PartitionKey, SeatReply, SessionRanges};
use bifrust_model::{Qos, SubscriptionOptions, TopicFilter};

pub(crate) use clock::Overdue;
pub(crate) use flights::Acknowledgement;
pub(crate) use groups::MEMBER_WINDOW;
pub(crate) use ids::OwnIds;
pub(crate) use plan::{Capacity, Request};
pub(crate) use seat::SeatId;
pub(crate) use suspects::Departure;

use super::charge::Loan as Memory;
use flights::Flight;
use groups::Group;
use seat::Seat;

/// Bytes of memory for a group, a seat and a message in flight, without their texts.
const GROUP_BYTES: usize = 256;
const SEAT_BYTES: usize = 384;
const FLIGHT_BYTES: usize = 64;

/// The groups of one connection.
#[derive(Debug)]
pub(crate) struct Seats {
    groups: BTreeMap<TopicFilter, Group>,
    /// The length of their filters, in bytes.
    filter_bytes: usize,
    /// The groups whose declaration has to be read.
    unknown: BTreeSet<TopicFilter>,
    /// The groups in which earlier connections may have left loans that are not known yet. Any packet identifier may be
    /// theirs.
    resuming: BTreeSet<TopicFilter>,
    seats: BTreeMap<SeatId, Seat>,
    next_seat: SeatId,
    /// The loans that have a packet identifier here. What depends on their order sorts them first.
    flights: hashbrown::HashMap<u16, Flight, ahash::RandomState>,
    /// Number of those that count against the client's Receive Maximum.
    in_flight: u32,
    /// See [`Capacity::window`]. No seat offers more.
    window: u16,
    /// Number of loans that were sent, which wraps around.
    sent: u32,
    /// Whether the client has answered any loan.
    has_acknowledged: bool,
    /// How often the join rules of the tenant have changed. Messages that were withheld may be allowed after each time.
    pub(crate) join_rule_changes: u16,
    /// False if no loan was a suspect, which saves the search for one.
    has_had_suspect: bool,
    /// When the timer of the groups' [clocks](clock) was set, while it runs.
    clocks_since_ms: Option<u64>,
    /// Seats without credit, because they had more messages than the client could take. They get credit in turn.
    paused: VecDeque<SeatId>,
    /// Set from when the session's own messages have kept a paused seat out of the window, until a loan is sent.
    is_starved: bool,
    /// The packet identifier of a loan that the client needs a right for, and the provider's answer.
    pub(crate) asked: Option<(u16, Option<bool>)>,
    /// The last [`bifrust_inbox::Turn::serial`].
    serial: u64,

    /// No request is sent until the next tick, because one has failed.
    is_retrying: bool,
    is_timed: bool,
    /// The unsent messages.
    memory: Memory,
}

/// The next unsent loan of a seat.
pub(crate) struct Front<'a> {
    pub(crate) filter: &'a TopicFilter,
    pub(crate) loan: &'a Loan,
    /// Whether an earlier connection may have sent the message.
    pub(crate) is_repeated: bool,
    /// `None` after the subscription has ended.
    pub(crate) options: Option<SubscriptionOptions>,
    /// Set while the session takes what it has left in the queue.
    pub(crate) backlog: Option<Backlog>,
    /// Whether the group's window, and its suspects, allow this message to be sent.
    pub(crate) has_room: bool,
    /// Whether the provider has already refused the right to this message.
    is_refused: bool,
}

impl Front<'_> {
    /// Whether no subscription covers the message, and the client gets it only if it may subscribe to its topic.
    pub(crate) fn needs_right(&self) -> bool {
        self.options.is_none() && !self.is_refused && (self.backlog.is_some() || self.is_bound())
    }

    /// Whether the client is known to have lost its right to the message. `is_dormant` is about the subscription.
    pub(crate) fn lacks_right(&self, is_dormant: bool) -> bool {
        is_dormant || self.is_refused
    }

    /// Whether the client may have the message with QoS 2, so that no other member may get it.
    pub(crate) fn is_bound(&self) -> bool {
        self.is_repeated && self.loan.qos == Qos::ExactlyOnce
    }
}

/// What the connection has to do after a reply.
pub(crate) enum Sequel {
    /// Send PUBREL for these packet identifiers.
    Release(Vec<u16>),
    /// End the connection, because it has lost its seat.
    Close,
}

impl Seats {
    pub(crate) fn new(memory: Memory) -> Self {
        Self {
            groups: BTreeMap::new(),
            filter_bytes: 0,
            unknown: BTreeSet::new(),
            resuming: BTreeSet::new(),
            seats: BTreeMap::new(),
            next_seat: SeatId::default(),
            flights: hashbrown::HashMap::default(),
            in_flight: 0,
            window: u16::MAX,
            sent: 0,
            has_acknowledged: false,
            has_had_suspect: false,
            join_rule_changes: 0,
            clocks_since_ms: None,
            paused: VecDeque::new(),
            is_starved: false,
            asked: None,
            serial: 0,

            is_retrying: false,
            is_timed: false,
            memory,
        }
    }

    /// Whether no group has a queue, and none has to be looked up.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.seats.is_empty() && self.unknown.is_empty()
    }

    /// Number of loans that count against the client's Receive Maximum.
    pub(crate) fn in_flight(&self) -> u32 {
        self.in_flight
    }

    /// Whether the session's own messages have to leave one place in the window to the next loan.
    #[inline]
    pub(crate) fn claims_place(&self) -> bool {
        let has_turn =
            |seat: &Seat| seat.expects_loans() && !seat.is_in_doubt && !seat.repeats_loans();
        self.is_starved
            && !self.is_retrying
            && (!self.paused.is_empty() || self.seats.values().any(has_turn))
    }

    /// Asks for the right of a repeated loan again at the next tick.
    pub(crate) fn ask_later(&mut self) {
        self.is_retrying = true;
    }

    /// Memory in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.memory.bytes()
            + GROUP_BYTES * self.groups.len()
            + self.filter_bytes
            + SEAT_BYTES * self.seats.len()
            + FLIGHT_BYTES * self.flights.len()
    }

    /// The first seat after this one that has unsent loans.
    pub(crate) fn next_with_unsent(&self, after: Option<SeatId>) -> Option<SeatId> {
        let mut later = self
            .seats
            .range(after.map_or_else(SeatId::default, SeatId::next)..);
        later
            .find(|(_, seat)| !seat.unsent.is_empty())
            .map(|(id, _)| *id)
    }

    /// Takes pushed loans. After a gap, the seat has its loans pushed again.
    pub(crate) fn take_push(&mut self, push: LoanPush, now_ms: u64) {
        let Some((id, seat)) = self
            .seats
            .iter_mut()
            .find(|(_, seat)| seat.key == push.partition)
        else {
            return;
        };
        seat.has_backlog = push.has_backlog;
        seat.misses_loans |= push.loans.is_empty();
        // Each of many seats can be lent one large message.
        if self.memory.bytes() > 2 * plan::BYTES as usize
            && seat.is_joined()
            && !seat.repeats_loans()
        {
            let id = *id;
            self.recall(id);
            return self.pause(id);
        }
        for loan in push.loans {
            if seat.accepts(&loan, now_ms) {
                self.memory.take(&loan.message);
                // A finished loan may still have this identifier, if the push has overtaken the reply to its report.
                let replaced = self
                    .flights
                    .insert(loan.packet_id, Flight::unsent(*id, loan.number));
                self.in_flight -= u32::from(replaced.is_some_and(|it| it.is_in_flight()));
                self.has_had_suspect |= loan.is_suspect;
                seat.unsent.push_back(loan);
            }
        }
    }

    /// The bytes of further loans that the seats may keep, which are limited only while memory is short.
    pub(crate) fn room_below(&self, unsent_bytes_max: usize) -> usize {
        if self.memory.room().is_above(2) {
            unsent_bytes_max.saturating_sub(self.memory.bytes())
        } else {
            usize::MAX
        }
    }

    /// Follows a push whose last loans were dropped for lack of memory. They go back to the queue, but those of earlier
    /// connections have to be pushed again.
    pub(crate) fn turn_down(&mut self, partition: &PartitionKey) {
        let mut seats = self.seats.iter_mut();
        match seats.find(|(_, seat)| seat.key == *partition && seat.is_joined()) {
            Some((_, seat)) if seat.repeats_loans() => seat.misses_loans = true,
            Some((&id, _)) => {
                self.recall(id);
                self.pause(id);
            }
            None => {}
        }
    }

    /// Whether a seat waits for its turn, or loans may be on their way.
    pub(crate) fn expects_loans(&self) -> bool {
        !self.paused.is_empty() || self.seats.values().any(Seat::expects_loans)
    }

    /// Has the seats in these ranges ask for the loans that they may have missed.
    pub(crate) fn doubt_pushes(&mut self, ranges: &SessionRanges) {
        for seat in self
            .seats
            .values_mut()
            .filter(|seat| ranges.has_partition(&seat.key))
        {
            seat.misses_loans = true;
        }
    }

    pub(crate) fn front(&self, id: SeatId) -> Option<Front<'_>> {
        let seat = self.seats.get(&id)?;
        let (loan, group) = (seat.unsent.front()?, self.groups.get(&seat.key.filter)?);
        Some(Front {
            filter: &seat.key.filter,
            loan,
            is_repeated: loan.number < seat.first_own_loan,
            options: group.options,
            backlog: group.backlog,
            has_room: group.in_flight < group.window.into()
                && self.keeps_suspects_alone(&seat.key.filter, group, loan),
            is_refused: seat.is_refused,
        })
    }

    /// Takes the reply to a request of [`Self::plan`]; `None` if the request has failed.
    pub(crate) fn take_reply(
        &mut self,
        id: SeatId,
        reply: Option<SeatReply>,
        now_ms: u64,
    ) -> Sequel {
        let Some(seat) = self.seats.get_mut(&id) else {
            return Sequel::Release(Vec::new());
        };
        Sequel::Release(match reply {
            None => {
                seat.call_failed();
                self.is_retrying = true;
                Vec::new()
            }
            Some(SeatReply::Fenced) => return Sequel::Close,
            Some(SeatReply::Gone) => {
                let filter = seat.key.filter.clone();
                // The declaration may have come before its partition.
                self.is_retrying = true;
                self.look_again(&filter);
                self.remove_seat(id)
            }
            Some(SeatReply::Joined { earlier, next_loan }) => {
                seat.joined(&earlier, next_loan, now_ms);
                let filter = seat.key.filter.clone();
                let released = self.add_earlier(id, &earlier);
                self.end_resuming(&filter);
                released
            }
            Some(SeatReply::Reported {
                last_loan,
                next_loan,
            }) => {
                let stored = seat.reported(last_loan, next_loan, now_ms);
                self.take_stored(id, &stored)
            }
        })
    }

    /// Whether the caller has to set the timer for [`Self::tick`].
    pub(crate) fn needs_timer(&mut self) -> bool {
        let needs_timer =
            !self.is_timed && (self.is_retrying || self.seats.values().any(Seat::is_waiting));
        self.is_timed |= needs_timer;
        needs_timer
    }

    /// Ends the waits that have lasted long enough.
    pub(crate) fn tick(&mut self, now_ms: u64) {
        self.asked
            .take_if(|(_, answer)| self.is_retrying && answer.is_none());
        (self.is_timed, self.is_retrying) = (false, false);
        // A recalled loan would come back with another identifier, and need another answer.
        let awaits_right = matches!(self.asked, Some((_, None)));
        for id in Vec::from_iter(self.seats.keys().copied()) {
            if self
                .seats
                .get_mut(&id)
                .is_some_and(|seat| seat.tick(now_ms))
                && !awaits_right
                && !self.awaits_solitude(id)
            {
                self.recall(id);
                self.pause(id);
            }
        }
    }

    /// Gives back the loans that a seat has not sent, so that other members get them.
    fn recall(&mut self, id: SeatId) {
        for loan in self
            .seats
            .get_mut(&id)
            .map(Seat::recall)
            .unwrap_or_default()
        {
            self.memory.give_back(&loan.message);
            self.flights.remove(&loan.packet_id);
            self.asked
                .take_if(|(id, answer)| *id == loan.packet_id && answer.is_some());
        }
    }

    fn pause(&mut self, id: SeatId) {
        if self
            .seats
            .get_mut(&id)
            .is_some_and(|seat| !std::mem::replace(&mut seat.is_paused, true))
        {
            self.paused.push_back(id);
        }
    }
}
