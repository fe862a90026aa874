//! The connected part of a persistent session: the messages loaded from its queue, the messages
//! sent, and the results to store in the queue.

mod loaded;
mod passing;
mod read_ahead;
mod reserved;

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;

use bifrust_inbox::{Delivery, SessionRef, Settle, Source};
use bifrust_model::Hlc;

use super::charge::{LARGE_BYTES, Loan};
use super::confirmed::Confirmed;
use super::recheck::Recheck;
use super::untold::Untold;
use super::window::Window;
use loaded::Loaded;
use passing::Passing;
use read_ahead::ReadAhead;
use reserved::Progress;

/// Maximum number of loaded messages, unless the session [reads ahead](read_ahead); the rest stays in the queue on disk.
const READY_MAX: usize = 256;
/// Maximum bytes of loaded messages.
const READY_BYTES_MAX: usize = 1 << 20;
/// Bytes to load when memory is short; they should be sent at once.
const SHORT_BYTES: usize = LARGE_BYTES;
/// A pushed message with more references than this goes to many sessions, so keeping it costs each one little.
const SHARED_MIN: usize = 8;
/// More messages are loaded below this number.
const READY_LOW: usize = 64;
/// The messages and bytes of an ordinary read.
const PAGE: usize = READY_MAX - READY_LOW;
const PAGE_BYTES: usize = READY_BYTES_MAX / 2;

/// Maximum number of calls that store the results of one session at the same time.
const SETTLE_CALLS_MAX: u8 = 8;
/// A connection makes one such call at a time until it has stored this many results, so that devices which return together
/// do not fill the queue of commands.
const STREAM_RESULTS: u16 = 1_024;

/// Maximum number of acknowledgements of one session that wait to be stored together. More would save little, and the
/// client gets their messages again if the node fails.
const HELD_MAX: u32 = 32;

/// Their messages take at most a sixteenth of the queue.
const HELD_PART: u32 = 16;

/// The acknowledgement of a larger message never waits. This is a sixteenth of the smallest `SessionInboxBytes`.
const SLIGHT_BYTES: usize = 4 << 10;

/// A request for messages from the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fetch {
    pub(crate) from: u64,
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
}

/// Whether the client keeps up with its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// The next message could be sent at once.
    KeepsUp,
    /// The socket is full, or the maximum number of messages is unacknowledged.
    Lags,
}

/// Loads deliveries from the queue and collects the results (settles) for it.
pub(crate) struct Persistent {
    pub(crate) session: SessionRef,
    /// Distinguishes successive sessions with the same client identifier.
    pub(crate) incarnation: u64,
    /// Empty once this connection has begun to change a subscription.
    pub(crate) confirmed: Confirmed,
    /// Set until the client is known to have got a CONNACK with Session Present 0.
    pub(crate) untold: Option<Untold>,
    /// Set while entries are checked against changed rules.
    pub(crate) recheck: Option<Box<Recheck>>,
    /// The cluster's time when the subscriptions were judged under the present rules, in milliseconds.
    pub(crate) judged_ms: u64,
    /// Set once the session has met an entry of a dormant subscription.
    passing: Option<Box<Passing>>,
    read_ahead: Option<Box<ReadAhead>>,
    /// The entry that waited for its packet identifier when the timer for that was set.
    pub(crate) blocked: Option<NonZeroU64>,
    /// One of the newest finished entries. The client has passed over older ones that are still in flight.
    pub(crate) finished: u64,
    /// Whether CONNACK has reported that the session has lost messages.
    pub(crate) reports_loss: bool,
    /// Set once the session is marked: when the connection ends at the latest.
    pub(crate) closes_ms: Option<NonZeroU64>,
    /// Whether the client has forgotten the QoS 2 exchanges of earlier connections, as MQTT 5 demands after Session
    /// Present 0. Most libraries keep them with MQTT 3, and deliver such a message only at PUBREL.
    pub(crate) forgets_exchanges: bool,
    ready: VecDeque<Delivery>,
    loan: Loaded,
    /// Sequence number of the first entry when the connection began.
    first: u64,
    /// Sequence number of the first entry that is not loaded.
    next: u64,
    /// The queue has reached at least this sequence number.
    end: u64,

    /// Sequence number of the first entry that was not written to the socket.
    sent_before: u64,
    /// Whether an entry was taken for the socket since the output was last charged.
    pub(crate) has_sent: bool,
    /// The queue may have entries from `next` on.
    is_behind: bool,
    is_fetching: bool,
    gathered: Vec<Settle>,
    /// Number of calls that are storing results.
    settle_calls: u8,
    /// Number of stored results, up to the largest `u16`.
    stored_results: u16,
    /// Whether the shard's list of held acknowledgements has this session.
    pub(crate) is_holding: bool,
    /// Number of acknowledgements that were held, and are not durable yet.
    held: u8,
    /// The entries from this number on were pushed, are small, and count against the tenant's limits of a queue.
    slight_from: u64,
    /// Later than all messages that this node has routed before it knew the connection.
    opened: Hlc,
    /// The newest QoS 0 message that came without a place in the queue.
    newest_unqueued: Hlc,
}

impl Persistent {
    pub(crate) fn new(
        session: SessionRef,
        incarnation: u64,
        Range { start: next, end }: Range<u64>,
        opened: Hlc,
        loan: Loan,
    ) -> Self {
        Self {
            session,
            incarnation,
            confirmed: Confirmed::default(),
            untold: None,
            recheck: None,
            judged_ms: 0,
            passing: None,
            read_ahead: None,
            blocked: None,
            finished: 0,
            reports_loss: false,
            closes_ms: None,
            forgets_exchanges: false,
            ready: VecDeque::new(),
            loan: Loaded::new(loan),
            first: next,
            next,
            end,

            sent_before: next,
            has_sent: false,
            is_behind: true,
            is_fetching: false,
            gathered: Vec::new(),
            settle_calls: 0,
            stored_results: 0,
            is_holding: false,
            held: 0,
            slight_from: next,
            opened,
            newest_unqueued: Hlc::default(),
        }
    }

    /// Whether an unqueued message may be sent. One from before the connection takes the way through the session's
    /// range, while later ones come directly. If these have overtaken it, it is dropped like any other QoS 0 message
    /// for an offline session, so that the publisher's order is kept (C6).
    pub(crate) fn admits_unqueued(&mut self, delivery: &Delivery) -> bool {
        if delivery.source == Source::Retained {
            return true;
        }
        let stamp = delivery.message.stamp;
        self.newest_unqueued = self.newest_unqueued.max(stamp);
        stamp >= self.newest_unqueued.min(self.opened)
    }

    /// Takes pushed entries if they directly follow the loaded ones and there is room. Otherwise
    /// they are fetched later. `claim` gets the memory for a large message.
    pub(crate) fn take_push(
        &mut self,
        deliveries: impl Iterator<Item = Delivery>,
        pace: Pace,
        mut claim: impl FnMut(&mut Delivery) -> bool,
    ) {
        for mut delivery in deliveries {
            if delivery.seq < self.next.max(self.sent_before) {
                continue;
            }
            let is_new = delivery.seq >= self.end;
            self.end = self.end.max(delivery.seq + 1);
            let is_next = delivery.seq == self.next && !self.is_fetching && !self.is_behind;
            if !is_next || !self.has_room(&delivery, pace) || !claim(&mut delivery) {
                self.is_behind = true;
                if is_new && self.is_fetching && self.may_keep(&delivery) && claim(&mut delivery) {
                    self.keep_pushed(delivery);
                }
                continue;
            }
            self.next = delivery.seq + 1;
            if delivery.has_own_limits || delivery.message.weight() > SLIGHT_BYTES {
                self.slight_from = self.next;
            }
            self.push(delivery);
        }
    }

    /// Reads the queue again, because pushed entries may have been lost.
    pub(crate) fn look_again(&mut self) {
        self.is_behind = true;
    }

    fn has_room(&self, delivery: &Delivery, pace: Pace) -> bool {
        let bytes = self.loan.bytes();
        self.ready.len() < READY_MAX
            && bytes < READY_BYTES_MAX
            && self.has_memory(pace)
            && (bytes < SHORT_BYTES / 2
                || !self.loan.room().is_above(2)
                || Arc::strong_count(&delivery.message) > SHARED_MIN)
    }

    fn has_memory(&self, pace: Pace) -> bool {
        pace == Pace::KeepsUp || !self.loan.is_over()
    }

    fn push(&mut self, delivery: Delivery) {
        self.loan.take(&delivery.message);
        self.ready.push_back(delivery);
    }

    /// Whether a fetch is needed. Only one fetch runs at a time.
    #[inline]
    pub(crate) fn wants_fetch(&self, pace: Pace) -> bool {
        self.is_behind
            && !(self.is_fetching || self.is_marking())
            && self.is_low()
            && self.has_memory(pace)
            // Otherwise a loaded entry could wait for the packet identifier of a later one that is skipped.
            && (self.ready.is_empty() || !(self.wants_to_skip() || self.is_reserved_due()))
    }

    /// The next fetch, if one is needed.
    pub(crate) fn start_fetch(&mut self, pace: Pace) -> Option<Fetch> {
        if !self.wants_fetch(pace) {
            return None;
        }
        let bytes = if self.loan.is_over() {
            SHORT_BYTES
        } else {
            PAGE_BYTES
        };
        self.is_fetching = true;
        self.is_behind = false;
        let mut fetch = Fetch {
            from: self.next,
            messages: PAGE,
            bytes,
        };
        match self.reserved(Progress::Due) {
            Some(due) => (fetch.from, fetch.messages) = (due.seq, 1),
            None => self.enlarge(&mut fetch),
        }
        Some(fetch)
    }

    /// Takes the result of a fetch.
    pub(crate) fn take_fetched(
        &mut self,
        deliveries: Vec<Delivery>,
        next: u64,
        more: bool,
        pace: Pace,
    ) {
        let (pushed, left) = (self.end_fetch(), self.ready.len());
        if self.take_stale_fetch() {
            return;
        }
        if let Some(due) = self.reserved(Progress::Due) {
            return self.take_reserved(due.seq, deliveries, next, more);
        }
        self.is_behind |= more;
        for delivery in deliveries {
            if delivery.seq >= self.next && self.is_unsent(&delivery) {
                self.slight_from = self.slight_from.max(delivery.seq + 1);
                self.push(delivery);
            }
        }
        self.next = self.next.max(next);
        for delivery in pushed {
            if delivery.seq == self.next {
                self.next += 1;
                self.slight_from = self.next;
                self.push(delivery);
            }
        }
        self.adapt_page(left, pace == Pace::KeepsUp);
        self.end = if self.is_behind {
            self.end.max(self.next + 1)
        } else {
            self.next
        };
    }

    /// Records that a fetch failed, so that it is repeated later.
    pub(crate) fn fetch_failed(&mut self) {
        self.end_fetch();
        self.read_ahead = None;
        self.is_behind = true;
    }

    /// Drops the loaded entries, which are read again later. Returns false if that is not possible now.
    pub(crate) fn unload(&mut self) -> bool {
        if self.ready.is_empty() || self.is_fetching || self.is_marking() {
            return false;
        }
        (self.next, self.is_behind) = (self.first_unsent(), true);
        for delivery in std::mem::take(&mut self.ready) {
            self.loan.give_back(&delivery.message);
        }
        self.read_ahead = None;
        true
    }

    /// Memory of the loaded entries, in bytes.
    #[inline]
    pub(crate) fn loaded_bytes(&self) -> usize {
        self.loan.bytes()
    }

    /// Memory of the loaded entries, and of their checks, in bytes.
    pub(crate) fn held_bytes(&self) -> usize {
        self.loan.bytes()
            + self.read_ahead.as_ref().map_or(0, |it| it.reserved.bytes())
            + self.confirmed.bytes()
            + self.recheck.as_ref().map_or(0, |it| it.bytes())
            + self.passing.as_ref().map_or(0, |it| it.bytes())
    }

    /// Whether this connection has not loaded any entry yet.
    pub(crate) fn is_at_start(&self) -> bool {
        self.next == self.first
    }

    /// Sequence number of the first entry that is not loaded.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Sequence number of the first entry that was neither written to the socket nor dropped.
    pub(crate) fn first_unsent(&self) -> u64 {
        // An entry with a reserved identifier can be loaded ahead of its turn.
        self.front()
            .map_or(self.next, |front| front.seq.min(self.next))
    }

    /// The next entry, and those that this connection has not sent although an earlier one may have. The earlier
    /// connections have sent nothing from `sent_before` on.
    pub(crate) fn possibly_sent(&self, sent_before: u64) -> Range<u64> {
        let next = self.first_unsent();
        match self.passing {
            // Held entries are passed over.
            Some(_) if self.first < sent_before => {
                self.first.min(self.reserved_number().unwrap_or(u64::MAX))..sent_before
            }
            _ => next..sent_before.max(next + 1),
        }
    }

    /// The number after the last entry that is known to exist.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    pub(crate) fn front(&self) -> Option<&Delivery> {
        self.ready.front()
    }

    /// Number of entries that are known to wait for the socket. Those that are not loaded may include removed ones.
    pub(crate) fn unsent(&self) -> usize {
        self.ready.len() + self.end.saturating_sub(self.next) as usize
    }

    /// Takes the next entry, to write it to the socket or to drop it.
    pub(crate) fn pop(&mut self) -> Option<Delivery> {
        let delivery = self.ready.pop_front()?;
        self.loan.give_back(&delivery.message);
        self.sent_before = self.sent_before.max(delivery.seq + 1);
        self.has_sent = true;
        if let Some(passing) = &mut self.passing {
            passing.unheld.remove(&delivery.seq);
        }
        if self.ready.is_empty() {
            self.ready = VecDeque::new();
        }
        Some(delivery)
    }

    /// Sequence number of the first entry that was not written to the socket.
    pub(crate) fn sent_before(&self) -> u64 {
        self.sent_before
    }

    /// Adds a result that must be stored in the queue.
    pub(crate) fn settle(&mut self, settle: Settle) {
        self.gathered.push(settle);
    }

    /// Whether the collected results may wait for further ones.
    pub(crate) fn may_hold_acknowledgements(&self, window: &Window) -> bool {
        self.settle_calls == 0 && window.in_flight() <= HELD_MAX && self.may_store_later(window)
    }

    /// Whether storing the collected results later would delay nothing. Their messages keep their places in the window and in the
    /// queue meanwhile, so they must take little of both. A PUBREC never waits, because the client waits for its PUBREL.
    pub(crate) fn may_store_later(&self, window: &Window) -> bool {
        let in_flight = window.in_flight();
        let takes_little_of_queue = || {
            let settings = self.session.tenant.settings.load();
            in_flight * HELD_PART <= settings.memory_queue_messages()
                && u64::from(in_flight * HELD_PART) * SLIGHT_BYTES as u64
                    <= settings.memory_queue_bytes()
        };
        (1..=in_flight as usize).contains(&self.gathered.len())
            && in_flight <= u32::from(window.limit.get() / 4).max(1)
            && window.has_room(self.next)
            && window.oldest() >= Some(self.slight_from)
            && self.gathered.iter().all(|it| matches!(it, Settle::Done(_)))
            && self.ready.is_empty()
            && !(self.is_behind || self.is_fetching)
            && takes_little_of_queue()
    }

    /// Lets the collected results wait. Returns whether the shard has to add the session to its list.
    pub(crate) fn hold_acknowledgements(&mut self) -> bool {
        self.held = u8::try_from(self.gathered.len()).unwrap_or(u8::MAX);
        !std::mem::replace(&mut self.is_holding, true)
    }

    /// Number of messages that are in the window only because their acknowledgements were held.
    pub(crate) fn held_acknowledgements(&self) -> u32 {
        self.held.into()
    }

    /// Takes all collected results for the next call.
    pub(crate) fn start_settle(&mut self, window: &Window) -> Option<Vec<Settle>> {
        if self.gathered.is_empty() || self.settle_calls > 0 && !self.may_overlap_settles(window) {
            return None;
        }
        self.settle_calls += 1;
        Some(std::mem::take(&mut self.gathered))
    }

    /// Whether the collected results occupy so much of the window that they should not wait for the running calls. A PUBREC
    /// always waits, because calls can fail separately, and PUBRELs must keep their order (MQTT-4.6.0-4).
    fn may_overlap_settles(&self, window: &Window) -> bool {
        self.stored_results >= STREAM_RESULTS
            && self.settle_calls < SETTLE_CALLS_MAX
            && self.gathered.len()
                >= (usize::from(window.limit.get()) / usize::from(SETTLE_CALLS_MAX))
                    .max(HELD_MAX as usize)
            && !self
                .gathered
                .iter()
                .any(|it| matches!(it, Settle::Received(_)))
    }

    /// Takes the results that were not sent yet, when the connection ends.
    pub(crate) fn last_settles(&mut self) -> Vec<Settle> {
        std::mem::take(&mut self.gathered)
    }

    /// Records that the results of a call are durable.
    pub(crate) fn settled(&mut self, results: &[Settle]) {
        if let Some(Settle::Done(seq)) = results.last() {
            self.finished = self.finished.max(*seq);
        }
        self.held = 0;
        self.settle_calls -= 1;
        let count = u16::try_from(results.len()).unwrap_or(u16::MAX);
        self.stored_results = self.stored_results.saturating_add(count);
    }

    /// Records that a call failed. Its results are sent again, before newer ones.
    pub(crate) fn settle_failed(&mut self, mut again: Vec<Settle>) {
        self.settle_calls -= 1;
        again.append(&mut self.gathered);
        self.gathered = again;
    }
}

#[cfg(test)]
mod tests;
