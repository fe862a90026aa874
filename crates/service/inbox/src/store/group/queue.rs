//! A partition in memory: its rows except for the messages, and indexes that follow from these rows.

use std::collections::{BTreeMap, BTreeSet};

use ahash::RandomState;
use bifrust_dist::Order;
use bifrust_kv::Rows;
use bifrust_model::ClientId;
use bifrust_storage::Direction;
use bytes::Bytes;
use hashbrown::HashSet;
use smallvec::SmallVec;

use super::history::LaneLedger;
use super::numbered::Numbered;
use super::rows::{PAGE_LOANS, SET_ASIDE, WITHHELD};
use super::{
    Declared, HeadRow, HistoryHead, LaneRow, LoanPage, LoanRow, MemberTotals, ReturnedRow, SeatRow,
};
use crate::schema::{EntryId, GROUP, GroupPrefix, KeyRange, lane_at_end, number_at_end};
use crate::store::head::{damaged, readable};
use crate::store::wire::Row;
use crate::{Declaration, GroupOptions, Offer, SeatKey};

/// Estimated bytes of memory for the parts of a partition.
const QUEUE_BYTES: usize = 1_792;
const SEAT_BYTES: usize = 512;
const LANE_BYTES: usize = 256;
const LOAN_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Queue {
    pub(super) prefix: GroupPrefix,
    pub(super) head: HeadRow,
    /// The head as its row has it.
    written_head: Option<HeadRow>,
    /// Lanes and seats are boxed, because a `BTreeMap` takes room for eleven values, and most partitions have one.
    pub(super) lanes: BTreeMap<u16, Box<Lane>>,
    changed_lanes: SmallVec<u16, 2>,
    pub(super) seats: BTreeMap<u64, Box<Seat>>,
    pub(super) seat_numbers: BTreeMap<SeatKey, u64>,
    pub(super) loans: Numbered<LoanRow>,
    /// The pages of loans that have a row, and those whose row is out of date, each with its seat.
    written_pages: BTreeSet<(u64, u64)>,
    changed_pages: BTreeSet<(u64, u64)>,
    /// One of the changed pages, which the next loan is likely to be on too.
    latest_page: Option<(u64, u64)>,
    /// The time of the last [`GroupEffect::Active`](super::GroupEffect::Active). No row depends on it.
    pub(super) noted_active_ms: u64,
    /// The seats that can be lent a message of an ordinary lane, each after its number of loans. Sorted.
    pub(super) ready: Vec<(usize, u64)>,
    /// The numbers of withheld entries that are lent.
    pub(super) lent_withheld: BTreeSet<u64>,
    /// When the demotion of each client ends.
    pub(super) demotions: BTreeMap<ClientId, u64>,
    /// False if no lane has a history, which saves other groups the work for it.
    pub(super) has_history: bool,
    /// The lanes whose part of the history has changed in this command.
    pub(super) stale_histories: SmallVec<u16, 2>,
    /// Set once all rows are deleted.
    pub(super) is_gone: bool,
}

#[derive(Debug, Default)]
pub(super) struct Lane {
    pub(super) row: LaneRow,
    is_changed: bool,
    pub(super) returned: BTreeMap<u64, ReturnedRow>,
    /// The seat whose loans hold the lane, and the number of these loans.
    pub(super) holder: u64,
    pub(super) holds: u32,
    /// The member that gets the lane's messages; `None` if that is not computed yet.
    pub(super) owner: Option<u64>,
    /// The seat that has the lane among its [`Seat::lanes`], and the lane's place there.
    pub(super) listed: Option<(u64, u64)>,
    pub(super) ledger: LaneLedger,
}

#[derive(Debug)]
pub(super) struct Seat {
    pub(super) row: SeatRow,
    pub(super) loans: Numbered<()>,
    /// Only asked for single identifiers, so its order decides nothing.
    pub(super) packet_ids: HashSet<u16, RandomState>,
    pub(super) bytes: u64,
    /// In a queue with an order, the lanes from which the seat can be lent a message, each after its last loan.
    pub(super) lanes: BTreeSet<(u64, u16)>,
    /// The seat's place in [`Queue::ready`].
    pub(super) listed: Option<usize>,
    /// Whether the offer does not count, because the member is demoted.
    pub(super) is_suspended: bool,
}

impl Lane {
    pub(super) fn waiting(&self) -> u64 {
        self.row.messages + self.returned.len() as u64
    }
}

impl Seat {
    pub(super) fn new(row: SeatRow) -> Self {
        Self {
            row,
            loans: Numbered::default(),
            packet_ids: HashSet::default(),
            bytes: 0,
            lanes: BTreeSet::new(),
            listed: None,
            is_suspended: false,
        }
    }

    /// The offer by which the seat gets lanes and loans.
    #[inline]
    pub(super) fn offer(&self) -> Option<&Offer> {
        self.row.offer.as_ref().filter(|_| !self.is_suspended)
    }

    /// Whether the offer allows another loan. A block with more identifiers than loans has a free one.
    pub(super) fn has_room(&self) -> bool {
        self.offer().is_some_and(|offer| {
            self.loans.len() < offer.credit.min(offer.ids.len).into()
                && self.bytes < offer.bytes.into()
        })
    }
}

impl Queue {
    fn new(prefix: GroupPrefix, head: HeadRow) -> Self {
        Self {
            prefix,
            head,
            written_head: None,
            lanes: BTreeMap::new(),
            changed_lanes: SmallVec::new(),
            seats: BTreeMap::new(),
            seat_numbers: BTreeMap::new(),
            loans: Numbered::default(),
            written_pages: BTreeSet::new(),
            changed_pages: BTreeSet::new(),
            latest_page: None,
            noted_active_ms: 0,
            ready: Vec::new(),
            lent_withheld: BTreeSet::new(),
            demotions: BTreeMap::new(),
            has_history: false,
            stale_histories: SmallVec::new(),
            is_gone: false,
        }
    }

    /// A partition without rows, which counts as deleted until it gets a declaration.
    pub(super) fn undeclared(prefix: GroupPrefix) -> Self {
        let declaration = Declaration {
            messages: 0,
            bytes: 0,
            refuses_publishers: false,
            order: Order::None,
            partitions: 1,
            max_inflight: None,
            max_returns: None,
            is_automatic: false,
            options: GroupOptions::NONE,
        };
        let head = HeadRow {
            declared: Declared {
                declaration,
                created: 0,
                changed: 0,
                is_deleted: true,
                is_closed: false,
            },
            messages: 0,
            bytes: 0,
            lent: 0,
            returned: 0,
            first_loan: 1,
            next_loan: 1,
            next_seat: 1,
            last_seat: 0,
            new_publishers: 0,
            kept_limits: (0, 0),
            members: MemberTotals::default(),
            restored_from: 0,
            kept_until_ms: 0,
            history: HistoryHead::default(),
            losses: Default::default(),
        };
        Self::new(prefix, head)
    }

    /// Reads a partition. The work does not grow with the number of waiting messages.
    pub(super) fn load(rows: &Rows<'_>, prefix: &GroupPrefix) -> Option<Self> {
        let head = readable(HeadRow::from_row(rows.get(GROUP, &prefix.head())?));
        let mut queue = Self::new(prefix.clone(), head);
        queue.written_head = Some(head);
        for (lane, row) in scan(rows, &prefix.all_lanes(), lane_at_end) {
            queue.lanes.entry(lane).or_default().row = row;
        }
        queue.has_history = queue
            .lanes
            .values()
            .any(|lane| lane.row.history().is_some());
        if head.declared.declaration.options.ack_timeout_seconds > 0 {
            queue.load_demotions(rows);
        }
        for (number, row) in scan(rows, &prefix.all_seats(), number_at_end) {
            queue.add_seat(number, row);
        }
        let pages = scan::<_, LoanPage>(
            rows,
            &prefix.loans_from(head.first_loan / PAGE_LOANS),
            number_at_end,
        );
        for (number, loan) in pages.into_iter().flat_map(|(_, page)| page) {
            queue.add_loan(number, loan);
        }
        queue.written_pages = queue.take_changed_pages();
        if head.returned > 0 {
            for (id, row) in scan::<_, ReturnedRow>(rows, &prefix.all_returned(), EntryId::at_end) {
                queue
                    .lanes
                    .entry(id.lane)
                    .or_default()
                    .returned
                    .insert(id.number, row);
                queue.open_entry(id, row.bytes);
            }
        }
        queue.load_history_amounts();
        queue.assign_lanes();
        Some(queue)
    }

    pub(super) fn declaration(&self) -> &Declaration {
        &self.head.declared.declaration
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.declaration().order != Order::None
    }

    /// Number of entries in a lane that are not lent.
    pub(super) fn waiting_in(&self, lane: u16) -> u64 {
        self.lanes.get(&lane).map_or(0, |lane| lane.waiting())
    }

    /// Number of entries in the ordinary lanes that are not lent.
    pub(super) fn waiting(&self) -> u64 {
        let others = self.head.lent + self.waiting_in(WITHHELD) + self.waiting_in(SET_ASIDE);
        self.head.messages.saturating_sub(others)
    }

    /// A lane whose row is about to change.
    pub(super) fn change_lane(&mut self, number: u16) -> &mut Lane {
        let lane = self.lanes.entry(number).or_default();
        if !std::mem::replace(&mut lane.is_changed, true) {
            self.changed_lanes.push(number);
        }
        lane
    }

    /// Removes messages from the totals. After the salvage of damaged data, the totals may be too low.
    pub(super) fn subtract(&mut self, messages: u64, bytes: u64) {
        self.head.messages = self.head.messages.saturating_sub(messages);
        self.head.bytes = self.head.bytes.saturating_sub(bytes);
    }

    pub(super) fn add_seat(&mut self, number: u64, row: SeatRow) {
        self.seat_numbers.insert(row.key.clone(), number);
        self.seats.insert(number, Box::new(Seat::new(row)));
        self.list_seat(number);
    }

    fn take_changed_pages(&mut self) -> BTreeSet<(u64, u64)> {
        self.latest_page = None;
        std::mem::take(&mut self.changed_pages)
    }

    fn change_page(&mut self, loan: u64, seat: u64) {
        let page = (loan / PAGE_LOANS, seat);
        if self.latest_page.replace(page) != Some(page) {
            self.changed_pages.insert(page);
        }
    }

    pub(super) fn add_loan(&mut self, number: u64, loan: LoanRow) {
        self.loans.insert(number, loan);
        self.change_page(number, loan.seat);
        if let Some(seat) = self.seats.get_mut(&loan.seat) {
            seat.loans.insert(number, ());
            seat.packet_ids.insert(loan.packet_id);
            seat.bytes += u64::from(loan.bytes);
        }
        if loan.entry.lane == WITHHELD && !loan.is_received {
            self.lent_withheld.insert(loan.entry.number);
        }
        if !loan.is_received {
            self.open_entry(loan.entry, loan.bytes);
        }
        if loan.holds_lane {
            let lane = self.lanes.entry(loan.entry.lane).or_default();
            (lane.holder, lane.holds) = (loan.seat, lane.holds + 1);
            self.list_lane(loan.entry.lane);
        }
        self.list_seat(loan.seat);
    }

    pub(super) fn remove_loan(&mut self, number: u64) -> Option<LoanRow> {
        let loan = self.loans.remove(number)?;
        self.change_page(number, loan.seat);
        if let Some(seat) = self.seats.get_mut(&loan.seat) {
            seat.loans.remove(number);
            seat.packet_ids.remove(&loan.packet_id);
            seat.bytes -= u64::from(loan.bytes);
        }
        if loan.entry.lane == WITHHELD {
            self.lent_withheld.remove(&loan.entry.number);
        }
        if !loan.is_received {
            self.close_entry(loan.entry);
        }
        if let Some(lane) = self
            .lanes
            .get_mut(&loan.entry.lane)
            .filter(|_| loan.holds_lane)
        {
            lane.holds -= 1;
            self.list_lane(loan.entry.lane);
        }
        self.list_seat(loan.seat);
        Some(loan)
    }

    /// Writes the head, the lanes and the loans that commands have changed.
    pub(super) fn write_changes(&mut self, rows: &mut Rows<'_>) {
        for page in self.take_changed_pages() {
            self.write_page(rows, page);
        }
        for number in std::mem::take(&mut self.changed_lanes) {
            if let Some(lane) = self.lanes.get_mut(&number) {
                lane.is_changed = false;
                rows.put(GROUP, self.prefix.lane(number), lane.row.to_row());
            }
        }
        self.head.first_loan = self.loans.first().unwrap_or(self.head.next_loan);
        if self.written_head.replace(self.head) != Some(self.head) {
            rows.put(GROUP, self.prefix.head(), self.head.to_row());
        }
    }

    fn write_page(&mut self, rows: &mut Rows<'_>, (page, seat): (u64, u64)) {
        let all = (self.loans.entries_from(page * PAGE_LOANS))
            .take_while(|(number, _)| number / PAGE_LOANS == page);
        let loans: LoanPage = all
            .filter(|(_, loan)| loan.seat == seat)
            .map(|(number, loan)| (number, *loan))
            .collect();
        if loans.is_empty() {
            if self.written_pages.remove(&(page, seat)) {
                rows.delete(GROUP, self.prefix.loans(page, seat));
            }
        } else if self.written_pages.insert((page, seat)) {
            rows.put_brief(GROUP, self.prefix.loans(page, seat), loans.to_row());
        } else {
            rows.put(GROUP, self.prefix.loans(page, seat), loans.to_row());
        }
    }

    /// Estimated memory in bytes.
    pub(super) fn weight(&self) -> usize {
        QUEUE_BYTES
            + 2 * self.prefix.as_bytes().len()
            + SEAT_BYTES * (self.seats.len() + self.demotions.len())
            + LANE_BYTES * self.lanes.len()
            + LOAN_BYTES * (self.loans.len() + self.head.returned as usize)
    }
}

/// The rows in a range, each with the end of its key.
fn scan<K, R: Row>(
    rows: &Rows<'_>,
    range: &KeyRange,
    parse: fn(&[u8]) -> Option<K>,
) -> Vec<(K, R)> {
    let decode = |(key, value): (Bytes, Bytes)| {
        (
            parse(&key).unwrap_or_else(|| damaged("key of a group")),
            readable(R::from_row(value)),
        )
    };
    rows.range(GROUP, range.start(), range.end(), Direction::Forward)
        .map(decode)
        .collect()
}
