//! A connection's seat in one partition: the loans that have arrived, and what the partition has to be told.

use std::collections::VecDeque;

use bifrust_inbox::{
    EarlierLoan, Failure, IdBlock, Leave, Loan, Offer, Outcomes, PartitionKey, Report,
};

/// Milliseconds after which loans that the client has no room for go back to the queue.
const UNSENT_MS: u64 = 100;

/// Milliseconds after which loans that a reply has announced count as lost.
const ANNOUNCED_MS: u64 = 2_000;

/// Names a seat within its connection. A number is never used again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SeatId(u64);

impl SeatId {
    pub(super) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    New,
    Joining,
    Joined,
}

#[derive(Debug)]
pub(super) struct Seat {
    pub(super) key: PartitionKey,
    pub(super) stage: Stage,
    /// The serial number of the last request that changed the offer or recalled loans.
    pub(super) serial: u64,
    /// The offer of that request.
    pub(super) offer: Option<Offer>,
    /// The report that is under way.
    pub(super) reporting: Option<Report>,
    /// Whether the last report has failed.
    pub(super) is_in_doubt: bool,
    pub(super) outcomes: Outcomes,
    /// The loan and the packet identifier of each outcome that is not stored yet, in the order of their arrival.
    pub(super) noted: Vec<(u64, u16)>,
    /// Whether the outcomes have waited long enough for further ones.
    pub(super) are_outcomes_due: bool,
    pub(super) unsent: VecDeque<Loan>,
    /// Whether the client has no right to the first unsent loan, which no other member may get.
    pub(super) is_refused: bool,
    /// When a loan last arrived in an empty list, or left it.
    pub(super) progress_ms: u64,
    /// Earlier connections may have sent the loans below this number.
    pub(super) first_own_loan: u64,
    /// No loan up to this number is still to arrive.
    pub(super) arrived: u64,
    /// The last loan that has left [`Self::unsent`] towards the client.
    pub(super) handled: u64,
    /// The highest loan that a reply has named, and when.
    announced: (u64, u64),
    /// Set from the recall of loans until the partition has confirmed it. Pushes are ignored meanwhile.
    pub(super) recall_from: Option<u64>,
    pub(super) misses_loans: bool,
    /// Number of loans that have left [`Self::unsent`], and whose end is not stored yet.
    pub(super) loans: u32,
    pub(super) ids: IdBlock,
    /// The previous block, while the partition may still use it.
    pub(super) former_ids: IdBlock,
    /// Whether the session's own queue needs an identifier of the block.
    pub(super) must_move: bool,
    pub(super) is_paused: bool,
    pub(super) has_backlog: bool,
    /// The end of the session's own queue when the seat joined, or when that queue last got a message of a group.
    pub(super) own_end: u64,
}

impl Seat {
    pub(super) fn new(key: PartitionKey) -> Self {
        Self {
            key,
            stage: Stage::New,
            serial: 0,
            offer: None,
            reporting: None,
            is_in_doubt: false,
            outcomes: Outcomes::default(),
            noted: Vec::new(),
            are_outcomes_due: false,
            unsent: VecDeque::new(),
            is_refused: false,
            progress_ms: 0,
            first_own_loan: 0,
            arrived: 0,
            handled: 0,
            announced: (0, 0),
            recall_from: None,
            misses_loans: false,
            loans: 0,
            ids: IdBlock::default(),
            former_ids: IdBlock::default(),
            must_move: false,
            is_paused: false,
            has_backlog: false,
            own_end: 0,
        }
    }

    pub(super) fn is_joined(&self) -> bool {
        self.stage == Stage::Joined
    }

    /// Whether loans of earlier connections still have to be sent again. The seat offers no credit until then, so the
    /// client gets them first.
    pub(super) fn repeats_loans(&self) -> bool {
        self.handled < self.announced.0 && self.announced.0 < self.first_own_loan
    }

    /// Whether loans may be on their way here.
    pub(super) fn expects_loans(&self) -> bool {
        self.reporting.is_some() || self.is_in_doubt || self.arrived < self.announced.0
    }

    /// Whether a pushed loan is the next one.
    pub(super) fn accepts(&mut self, loan: &Loan, now_ms: u64) -> bool {
        if !self.is_joined() || self.recall_from.is_some() || loan.number <= self.arrived {
            return false;
        }
        // Earlier loans whose PUBREC has arrived are never pushed.
        if loan.previous > self.arrived
            && (loan.previous >= self.first_own_loan || self.repeats_loans())
        {
            self.misses_loans = true;
            return false;
        }
        self.arrived = loan.number;
        if self.unsent.is_empty() {
            self.progress_ms = now_ms;
        }
        self.release_former_ids();
        true
    }

    /// Takes out the unsent loans of this connection, and has all that it has not handled recalled.
    pub(super) fn recall(&mut self) -> VecDeque<Loan> {
        if self.repeats_loans() {
            return VecDeque::new();
        }
        self.recall_from.get_or_insert(self.handled + 1);
        std::mem::take(&mut self.unsent)
    }

    pub(super) fn joined(&mut self, earlier: &[EarlierLoan], next_loan: u64, now_ms: u64) {
        let last = earlier
            .iter()
            .rfind(|loan| !loan.is_received)
            .map_or(0, |loan| loan.number);
        (self.stage, self.first_own_loan, self.announced) =
            (Stage::Joined, next_loan, (last, now_ms));
        self.misses_loans = last > 0;
    }

    /// Ends the report that is under way, and returns its outcomes.
    pub(super) fn reported(&mut self, last_loan: u64, next_loan: u64, now_ms: u64) -> Outcomes {
        let report = self.reporting.take().unwrap_or_default();
        if report.recall_from.is_some() {
            // Late pushes of the recalled loans have lower numbers.
            (self.recall_from, self.arrived) = (None, next_loan.saturating_sub(1));
        }
        // The time stays while the same loan is missing.
        let is_missing = self.arrived < self.announced.0 && report.push_after.is_none();
        self.announced = (
            last_loan,
            if is_missing { self.announced.1 } else { now_ms },
        );
        self.is_in_doubt = false;
        self.release_former_ids();
        report.outcomes
    }

    /// Keeps what a failed request had to tell for the next one.
    pub(super) fn call_failed(&mut self) {
        if self.stage == Stage::Joining {
            self.stage = Stage::New;
        }
        if let Some(Report { mut outcomes, .. }) = self.reporting.take() {
            outcomes.append(std::mem::take(&mut self.outcomes));
            (self.outcomes, self.is_in_doubt, self.misses_loans) = (outcomes, true, true);
        }
    }

    fn release_former_ids(&mut self) {
        if !self.expects_loans() && self.offer.is_none_or(|offer| offer.ids == self.ids) {
            self.former_ids = IdBlock::default();
        }
    }

    /// Whether the seat waits for something that a timer has to end.
    pub(super) fn is_waiting(&self) -> bool {
        !self.unsent.is_empty() && !self.repeats_loans()
            || !self.outcomes.is_empty()
            || self.arrived < self.announced.0
    }

    /// Returns whether the unsent loans have waited too long.
    pub(super) fn tick(&mut self, now_ms: u64) -> bool {
        self.are_outcomes_due = !self.outcomes.is_empty();
        self.misses_loans |=
            self.arrived < self.announced.0 && self.announced.1 + ANNOUNCED_MS <= now_ms;
        !self.unsent.is_empty() && !self.repeats_loans() && self.progress_ms + UNSENT_MS <= now_ms
    }

    pub(super) fn leave(self, ends_session: bool, failure: Option<Failure>) -> Leave {
        let recall_from = self.is_joined().then_some(self.handled + 1);
        let mut outcomes = self.reporting.map(|it| it.outcomes).unwrap_or_default();
        outcomes.append(self.outcomes);
        Leave {
            outcomes,
            recall_from,
            ends_session,
            failure,
        }
    }
}
