//! Batches that are sent and not acknowledged, in the order of their numbers.

use std::collections::VecDeque;

use bifrust_planted::{channel::Fault, planted};
use bytes::{Bytes, BytesMut};

use super::queue::Load;
use crate::parcel::{Done, Open, Outcome};
use crate::terms::Terms;
use crate::wire::Head;

/// A token of the receiver: its clock when it gave an answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Token {
    pub(super) value: u64,
    /// When this side asked for it: it is not older than that.
    pub(super) asked_ms: u64,
    /// When the answer came: it is not younger than that.
    pub(super) came_ms: u64,
}

#[derive(Debug)]
pub(super) struct Flight<W> {
    batches: VecDeque<Batch<W>>,
    /// Number of the next new batch.
    next: u64,
    /// Batches from this position on must be sent, for the first time or again.
    unsent: usize,
    /// Whether some batches may need a new token.
    needs_tokens: bool,
    bytes: usize,
}

#[derive(Debug)]
struct Batch<W> {
    /// The batch keeps its token when it is sent again after a broken connection, and with it its end.
    token: u64,
    /// From now on the receiver refuses the batch with this token, whenever it arrives.
    ends_ms: u64,
    token_state: TokenState,
    /// When the parcels that wait for the other node are dropped.
    waits_until_ms: u64,
    tenants: Vec<u64>,
    lengths: Vec<u32>,
    payload: Bytes,
    /// `None`: the parcel has ended and is no longer in the payload.
    open: Vec<Option<Open<W>>>,
    bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TokenState {
    Valid,
    /// The batch gets a new token when it is sent again.
    Outdated,
    /// The same, and the receiver refuses the batch with the present one.
    Refused,
}

impl<W> Flight<W> {
    pub(super) fn new() -> Self {
        Self {
            batches: VecDeque::new(),
            next: 1,
            unsent: 0,
            needs_tokens: false,
            bytes: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Whether the next batch to send needs a new token.
    pub(super) fn needs_token(&self) -> bool {
        let next = self.batches.get(self.unsent).filter(|_| self.needs_tokens);
        next.is_some_and(|batch| batch.token_state != TokenState::Valid)
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.unsent < self.batches.len()
    }

    /// Whether a parcel waits for the other node.
    pub(super) fn has_waiting(&self) -> bool {
        let mut open = self.batches.iter().flat_map(|it| it.open.iter().flatten());
        open.any(|open| open.waits)
    }

    /// Whether the oldest batch is refused, and has not been sent again.
    pub(super) fn is_refused(&self) -> bool {
        self.batches.front().is_some_and(Batch::is_refused)
    }

    /// When the oldest batch has waited for too long.
    pub(super) fn waits_until_ms(&self) -> u64 {
        (self.batches.front()).map_or(u64::MAX, |first| first.waits_until_ms)
    }

    /// Lets all batches wait at least until then: the other node is back.
    pub(super) fn wait_until(&mut self, until_ms: u64) {
        for batch in &mut self.batches {
            batch.waits_until_ms = batch.waits_until_ms.max(until_ms);
        }
    }

    /// The number of the oldest batch. Receivers need not wait for earlier ones.
    fn base(&self) -> u64 {
        self.next - self.batches.len() as u64
    }

    /// Whether the next batch may be sent again: no more bytes than that may be under way.
    pub(super) fn may_send_again(&self, window: usize) -> bool {
        let sent = self.batches.iter().take(self.unsent);
        self.unsent == 0 || sent.map(|batch| batch.bytes).sum::<usize>() < window
    }

    pub(super) fn has_room(&self, window: usize, terms: &Terms) -> bool {
        self.is_empty() || (self.bytes < window && self.batches.len() < terms.batches_max)
    }

    /// Time at which [`expire`](Self::expire) must be called.
    pub(super) fn due_ms(&self) -> u64 {
        let Some(first) = self.batches.front() else {
            return u64::MAX;
        };
        if !self.needs_tokens {
            return first.ends_ms;
        }
        let waits = first.is_refused().then_some(first.waits_until_ms);
        let accepted = self.batches.iter().filter(|batch| !batch.is_refused());
        let ends = accepted.map(|batch| batch.ends_ms);
        ends.chain(waits).min().unwrap_or(u64::MAX)
    }

    pub(super) fn push(&mut self, token: Token, mut load: Load<W>, terms: &Terms) {
        let length = |body: &Bytes| u32::try_from(body.len()).unwrap_or(u32::MAX);
        let lengths = load.bodies.iter().map(length).collect();
        let payload = match load.bodies.len() {
            1 => load.bodies.pop().unwrap_or_default(),
            _ => {
                let mut joined = BytesMut::with_capacity(load.bodies.iter().map(Bytes::len).sum());
                load.bodies
                    .iter()
                    .for_each(|body| joined.extend_from_slice(body));
                joined.freeze()
            }
        };
        let bytes: usize = load.open.iter().map(|open| open.charge.bytes()).sum();
        self.bytes += bytes;
        self.next += 1;
        let wait_ms = if planted(Fault::DroppedTooSoon) {
            terms.ask_after_ms
        } else {
            terms.down_after_ms
        };
        self.batches.push_back(Batch {
            token: token.value,
            ends_ms: token.came_ms.saturating_add(wait_ms),
            token_state: TokenState::Valid,
            waits_until_ms: token.came_ms.saturating_add(terms.waits_ms),
            tenants: load.tenants,
            lengths,
            payload,
            open: load.open.into_iter().map(Some).collect(),
            bytes,
        });
    }

    /// The next batch to send, with the time at which it ends. Batches that are sent again get `token` if they need one.
    pub(super) fn send(
        &mut self,
        token: Option<Token>,
        terms: &Terms,
    ) -> Option<(Head, Bytes, u64)> {
        let base = self.base();
        let batch = self.batches.get_mut(self.unsent)?;
        if batch.token_state != TokenState::Valid {
            let token = token?;
            batch.token = token.value;
            batch.ends_ms = token.came_ms.saturating_add(terms.down_after_ms);
            batch.token_state = TokenState::Valid;
        }
        let head = Head {
            sequence: base + self.unsent as u64,
            base,
            token: batch.token,
            tenants: batch.tenants.clone(),
            lengths: batch.lengths.clone(),
            ..Head::default()
        };
        self.unsent += 1;
        Some((head, batch.payload.clone(), batch.ends_ms))
    }

    /// All batches must be sent again.
    pub(super) fn rewind(&mut self) {
        self.unsent = 0;
    }

    /// Ends the batches with lower numbers than `sequence`. Returns their bytes.
    pub(super) fn end_before(
        &mut self,
        sequence: u64,
        outcome: Outcome,
        done: &mut Vec<Done<W>>,
    ) -> usize {
        let before = self.bytes;
        while self.base() < sequence && self.end_first(outcome, done) {}
        before - self.bytes
    }

    /// The receiver refuses these batches, whenever they arrive. Their parcels end, except for those that wait for the
    /// other node. All batches must be sent again: these, and the ones behind them, with new tokens.
    fn refuse(
        &mut self,
        now_ms: u64,
        is_refused: impl Fn(usize, &Batch<W>) -> bool,
        outcome: Outcome,
        done: &mut Vec<Done<W>>,
    ) {
        let mut is_behind = false;
        for (at, batch) in self.batches.iter_mut().enumerate() {
            if batch.is_refused() {
                is_behind = true;
            } else if is_refused(at, batch) {
                is_behind = true;
                batch.token_state = TokenState::Refused;
                self.bytes -= batch.end_impatient(outcome, done);
            } else if is_behind {
                // Otherwise its token would be older than that of the batches before it.
                batch.token_state = TokenState::Outdated;
            }
        }
        let is_over = |first: &Batch<W>| first.is_refused() && first.is_over(now_ms);
        while self.batches.front().is_some_and(is_over) {
            self.end_first(outcome, done);
        }
        self.unsent = 0;
        self.needs_tokens = !self.is_empty();
    }

    /// The receiver refuses the batches with lower numbers than `sequence`.
    pub(super) fn refuse_before(&mut self, now_ms: u64, sequence: u64, done: &mut Vec<Done<W>>) {
        let count = usize::try_from(sequence.saturating_sub(self.base())).unwrap_or(usize::MAX);
        self.refuse(now_ms, |at, _| at < count, Outcome::Late, done);
    }

    /// The receiver refuses all batches, because it does not answer.
    pub(super) fn refuse_all(&mut self, now_ms: u64, done: &mut Vec<Done<W>>) {
        self.refuse(now_ms, |_, _| true, Outcome::Down, done);
    }

    /// Refuses the batches whose tokens are too old by now. Returns whether there were any.
    pub(super) fn expire(&mut self, now_ms: u64, done: &mut Vec<Done<W>>) -> bool {
        if now_ms < self.due_ms() {
            return false;
        }
        let is_due = |_, batch: &Batch<W>| now_ms >= batch.ends_ms;
        self.refuse(now_ms, is_due, Outcome::Late, done);
        true
    }

    /// Leaves a time in which this process stood still out of the time that batches wait.
    pub(super) fn postpone(&mut self, by_ms: u64) {
        for batch in &mut self.batches {
            batch.waits_until_ms = batch.waits_until_ms.saturating_add(by_ms);
        }
    }

    /// Ends all batches.
    pub(super) fn clear(&mut self, outcome: Outcome, done: &mut Vec<Done<W>>) {
        while self.end_first(outcome, done) {}
    }

    fn end_first(&mut self, outcome: Outcome, done: &mut Vec<Done<W>>) -> bool {
        let Some(batch) = self.batches.pop_front() else {
            return false;
        };
        self.bytes -= batch.bytes;
        self.unsent = self.unsent.saturating_sub(1);
        self.needs_tokens &= !self.batches.is_empty();
        let open = batch.open.into_iter().flatten();
        done.extend(open.map(|open| open.end(outcome)));
        true
    }
}

impl<W> Batch<W> {
    fn is_refused(&self) -> bool {
        self.token_state == TokenState::Refused
    }

    /// Whether a refused batch ends.
    fn is_over(&self, now_ms: u64) -> bool {
        now_ms >= self.waits_until_ms || self.open.iter().all(Option::is_none)
    }

    /// Ends the parcels that do not wait for the other node. Returns the bytes that are free again.
    fn end_impatient(&mut self, outcome: Outcome, done: &mut Vec<Done<W>>) -> usize {
        let mut payload = BytesMut::new();
        let (mut at, mut freed) = (0, 0);
        for (open, length) in self.open.iter_mut().zip(&mut self.lengths) {
            let body = at..at + *length as usize;
            at = body.end;
            if let Some(ended) = open.take_if(|open| !open.waits) {
                freed += ended.charge.bytes();
                done.push(ended.end(outcome));
                *length = 0;
                continue;
            }
            if open.is_some() {
                payload.extend_from_slice(&self.payload[body]);
            }
        }
        if freed > 0 {
            self.payload = payload.freeze();
            self.bytes -= freed;
        }
        freed
    }
}
