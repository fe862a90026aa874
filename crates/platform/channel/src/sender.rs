//! Sends the messages of one lane, which is an ordered queue to another node. One message is a parcel.
//!
//! ```text
//! parcels --> queue --> batches with numbers --> link     each is sent again until it is acknowledged,
//!             (turns)   (flight)                          or until the receiver refuses it as too old
//! ```
//!
//! A batch carries a token: the time on the receiver's clock, taken from the receiver's last answer. The
//! receiver refuses batches whose token is older than [`Terms::accepted_for_ms`]. This is certain
//! [`Terms::down_after_ms`] after the sender got the token, and only then does the sender report the batch as
//! dropped. So no message arrives after it was reported as dropped, and the clocks of the two nodes are never
//! compared.
//!
//! Parcels that may [wait](Parcel::waits) for a node that stands still are kept when the receiver refuses their batch.
//! The batch is sent again with a new token and the same number, so the receiver handles it once. If such a parcel is
//! dropped while the other node is silent, those behind it are dropped too. Their publishers repeat them all, and the
//! receiver would otherwise get the first one last (guarantee C6).

mod ask;
mod flight;
mod queue;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use bifrust_fair_queue::{Admitted, Weights};
use bifrust_planted::{channel::Fault, planted};
use bytes::Bytes;

use crate::memory::Memory;
use crate::parcel::{Done, Open, Outcome, Parcel};
use crate::terms::Terms;
use crate::wire::{Answer, Head};

use ask::Ask;
use flight::{Flight, Token};
use queue::Queue;

/// Maximum number of tenants that are remembered because they were told to wait.
const TOLD_MAX: usize = 64;

/// Longest time between two ticks while something waits for the other node, in milliseconds.
const TICK_MS: u64 = 500;

/// A tick that comes this many milliseconds too late shows that this process stood still.
const LATE_MS: u64 = 250;

/// The part of such a pause that does not count as the age of a message, in milliseconds. A node that stood still for
/// longer closes its clients.
const PAUSE_MAX_MS: u64 = 12_000;

/// Smallest window in bytes, for links that carry less than a window in the time limit.
const WINDOW_MIN: usize = 64 << 10;

/// The sending side of a lane. `W` identifies the caller that waits for a parcel.
#[derive(Debug)]
pub struct Sender<W> {
    terms: Terms,
    memory: Memory,
    channel: u64,
    /// The receiver's session; 0 before its first answer.
    session: u64,
    token: Option<Token>,
    queue: Queue<W>,
    flight: Flight<W>,
    /// Bytes that may be sent and not acknowledged.
    window: usize,
    /// Counts how often the flight was sent from its beginning. Results of earlier attempts say nothing
    /// about the present one.
    attempt: u32,
    /// No batch is sent before, because the last attempt failed.
    paused_until_ms: Option<u64>,
    ask: Ask,
    /// When the last answer came.
    heard_ms: u64,
    /// Since when this side waits for any answer.
    waits_since_ms: Option<u64>,
    /// The last tick, if something waited for the other node then.
    ticked_ms: Option<u64>,
    /// Since when messages wait for a node that does not answer.
    silent_since_ms: Option<u64>,
    /// Tenants for whose waiting messages the memory has run out since then.
    overflowed: BTreeSet<u64>,
    /// The attempt in which the batches got their present tokens.
    renewed: u32,
    state: State,
    /// Tenants with too much queued at the receiver.
    crowded: Vec<u64>,
    /// Tenants that were told to wait.
    told: Vec<u64>,
}

/// Whether messages are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// They are.
    Up,
    /// The other node does not answer. Messages that may wait for it do, and others are dropped at once.
    Silent,
    /// The other node has not answered for too long. All messages are dropped at once until it does.
    Down,
    /// The channel is closed for good.
    Closed,
}

/// Something to send to the receiver of this lane. Its result must be passed to
/// [`Sender::handle_answer`] or [`Sender::handle_failure`], once.
#[derive(Clone, Debug)]
pub struct Transmission {
    /// Identifies the transmission in its result.
    pub id: TransmissionId,
    /// The head.
    pub head: Head,
    /// The bodies of the parcels.
    pub payload: Bytes,
    /// Milliseconds after which the result no longer matters.
    pub timeout_ms: u64,
}

/// Identifies a [`Transmission`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransmissionId {
    /// 0 for a question.
    sequence: u64,
    attempt: u32,
    sent_ms: u64,
}

impl<W> Sender<W> {
    /// The sending side of a new channel. `channel` must be higher than for earlier channels of this node to
    /// the same one since its start.
    pub fn new(terms: Terms, memory: Memory, channel: u64) -> Self {
        Self {
            terms,
            memory,
            channel,
            session: 0,
            token: None,
            queue: Queue::new(Weights::default()),
            flight: Flight::new(),
            window: terms.window_bytes,
            attempt: 0,
            paused_until_ms: None,
            ask: Ask::default(),
            heard_ms: 0,
            waits_since_ms: None,
            ticked_ms: None,
            silent_since_ms: None,
            overflowed: BTreeSet::new(),
            renewed: 0,
            state: State::Up,
            crowded: Vec::new(),
            told: Vec::new(),
        }
    }

    /// Lets tenants take turns by these weights. Call it before the first parcel is queued.
    pub(crate) fn set_weights(&mut self, weights: Weights) {
        self.queue = Queue::new(weights);
    }

    /// Whether messages are accepted.
    pub fn state(&self) -> State {
        self.state
    }

    /// Queues a parcel, or ends it at once.
    pub fn push(&mut self, now_ms: u64, parcel: Parcel, waiter: W, done: &mut Vec<Done<W>>) {
        let bytes = parcel.cost();
        let queued = self.queue.bytes_of(parcel.tenant);
        let Parcel {
            messages, waits, ..
        } = parcel;
        let taken = match self.state {
            State::Closed => Err(Outcome::Reset),
            State::Down => Err(Outcome::Down),
            State::Silent if !waits => Err(Outcome::Down),
            _ if parcel.body.len() > self.terms.parcel_max => Err(Outcome::TooLarge),
            _ if waits && self.overflowed.contains(&parcel.tenant) => Err(Outcome::Full),
            _ => self.memory.take(bytes, queued).ok_or(Outcome::Full),
        };
        if waits && self.silent_since_ms.is_some() && matches!(taken, Err(Outcome::Full)) {
            self.overflowed.insert(parcel.tenant);
        }
        match taken {
            Ok(charge) => {
                let open = Open {
                    waiter,
                    messages,
                    charge,
                    admitted: Admitted::default(),
                    waits,
                };
                if self.state != State::Silent {
                    self.waits_since_ms.get_or_insert(now_ms);
                }
                self.queue.push(now_ms, parcel.tenant, parcel.body, open);
            }
            Err(outcome) => done.push(Done {
                waiter,
                messages,
                waits,
                outcome,
            }),
        }
    }

    /// What to send next. Call it until it returns `None`, after every other call.
    pub fn poll(&mut self, now_ms: u64, done: &mut Vec<Done<W>>) -> Option<Transmission> {
        self.tick(now_ms, done);
        if now_ms >= self.ask_due_ms() {
            self.ask.begin(now_ms);
            self.waits_since_ms.get_or_insert(now_ms);
            let timeout_ms = self.terms.ask_after_ms;
            return Some(self.transmission(now_ms, Head::default(), Bytes::new(), timeout_ms));
        }
        if self.paused_until_ms.is_some_and(|until| now_ms < until) {
            return None;
        }
        self.paused_until_ms = None;
        if self.state == State::Silent {
            return None;
        }
        let token = self.token.filter(|token| self.is_fresh(now_ms, token));
        if self.flight.has_unsent() {
            let may_send = self.flight.may_send_again(self.window);
            if !may_send || (self.flight.needs_token() && token.is_none()) {
                return None;
            }
        } else {
            let token = token?;
            if self.queue.is_empty() || !self.flight.has_room(self.window, &self.terms) {
                return None;
            }
            let load = self.queue.load(&self.terms);
            if load.open.is_empty() {
                return None;
            }
            self.flight.push(token, load, &self.terms);
        }
        let (head, payload, ends_ms) = self.flight.send(token, &self.terms)?;
        let timeout_ms = ends_ms.saturating_sub(now_ms);
        Some(self.transmission(now_ms, head, payload, timeout_ms))
    }

    fn transmission(
        &self,
        now_ms: u64,
        head: Head,
        payload: Bytes,
        timeout_ms: u64,
    ) -> Transmission {
        Transmission {
            id: TransmissionId {
                sequence: head.sequence,
                attempt: self.attempt,
                sent_ms: now_ms,
            },
            head: Head {
                channel: self.channel,
                session: self.session,
                ..head
            },
            payload,
            timeout_ms,
        }
    }

    /// Handles an answer of the receiver.
    pub fn handle_answer(
        &mut self,
        now_ms: u64,
        id: TransmissionId,
        answer: Answer,
        done: &mut Vec<Done<W>>,
    ) {
        if id.sequence == 0 {
            self.ask.end(now_ms);
        }
        if answer.session < self.session {
            return self.tick(now_ms, done);
        }
        if answer.session > self.session {
            // The receiver refuses all batches of earlier sessions from now on.
            let leaves_gap = self.flight.has_waiting();
            self.flight.clear(Outcome::Reset, done);
            if leaves_gap {
                self.queue.clear(Outcome::Reset, done);
            }
            self.session = answer.session;
            self.token = None;
        }
        let acknowledged = self.flight.end_before(answer.next, Outcome::Handled, done);
        self.window = (self.window + acknowledged / 16).min(self.terms.window_bytes);
        if self.token.is_none_or(|token| answer.token > token.value) {
            self.token = Some(Token {
                value: answer.token,
                asked_ms: id.sent_ms,
                came_ms: now_ms,
            });
        }
        self.heard_ms = now_ms;
        self.waits_since_ms = self.waits_since_ms.map(|_| now_ms);
        if matches!(self.state, State::Silent | State::Down) {
            self.state = State::Up;
        }
        if self.silent_since_ms.take().is_some() {
            self.queue.restart(now_ms);
            self.flight.wait_until(now_ms + self.terms.ask_after_ms);
            self.overflowed.clear();
        }
        self.crowded = answer.crowded;
        // An answer to an earlier attempt says nothing about the tokens that the batches have now.
        if answer.is_late && id.attempt.wrapping_sub(self.renewed) < u32::MAX / 2 {
            // Its token is too old for ever, and those of the batches before it are not younger.
            self.flight.refuse_before(now_ms, id.sequence + 1, done);
            self.renew();
            self.shrink_window();
        }
        let is_refused = id.sequence >= answer.next.max(1);
        if is_refused && id.attempt == self.attempt {
            self.send_again();
        }
        self.tick(now_ms, done);
    }

    /// The other node has sent something itself, so it is there again.
    pub fn handle_heard(&mut self, now_ms: u64) {
        if matches!(self.state, State::Silent | State::Down) {
            self.state = State::Up;
            self.ask.pause_until(now_ms);
        }
        if let Some(since_ms) = &mut self.silent_since_ms {
            // It may stand still again before it answers. Messages wait for it as if it had answered.
            self.flight.postpone(now_ms.saturating_sub(*since_ms));
            *since_ms = now_ms;
        }
    }

    /// Handles a transmission without an answer, for whatever reason. The receiver may have got it.
    pub fn handle_failure(&mut self, now_ms: u64, id: TransmissionId, done: &mut Vec<Done<W>>) {
        let pause_ms = match self.state {
            State::Silent | State::Down => self.terms.ask_after_ms,
            State::Up | State::Closed => self.terms.retry_ms,
        };
        if id.sequence == 0 {
            self.ask.end(now_ms);
            self.ask.pause_until(now_ms + pause_ms);
        } else if id.attempt == self.attempt {
            self.send_again();
            self.paused_until_ms = Some(now_ms + pause_ms);
        }
        self.tick(now_ms, done);
    }

    /// The system of the other node refuses connections, so the process that could handle a batch has ended. Parcels
    /// that may wait still do, because a firewall can refuse connections too.
    pub fn handle_port_closed(&mut self, now_ms: u64, done: &mut Vec<Done<W>>) {
        if self.state == State::Up {
            self.go_silent(now_ms, done);
        }
    }

    fn send_again(&mut self) {
        self.attempt = self.attempt.wrapping_add(1);
        self.flight.rewind();
    }

    /// Some batches get new tokens from now on, so late answers to earlier attempts say nothing about them.
    fn renew(&mut self) {
        self.attempt = self.attempt.wrapping_add(1);
        self.renewed = self.attempt;
    }

    /// A link that is slower than expected must not carry more than arrives in time.
    fn shrink_window(&mut self) {
        self.window = (self.window / 2).max(WINDOW_MIN);
    }

    /// Ends what has reached its time limit.
    pub fn tick(&mut self, now_ms: u64, done: &mut Vec<Done<W>>) {
        let pause_ms = (self.ticked_ms).map_or(0, |ticked_ms| now_ms.saturating_sub(ticked_ms));
        if pause_ms > TICK_MS + LATE_MS {
            // The other node may have answered meanwhile, or answers soon. The links may have to be opened again.
            self.heard_ms = now_ms;
            self.waits_since_ms = Some(now_ms);
            let by_ms = pause_ms.min(PAUSE_MAX_MS);
            self.queue.postpone(by_ms);
            self.flight.postpone(by_ms);
            self.silent_since_ms = self.silent_since_ms.map(|since_ms| since_ms + by_ms);
        }
        if now_ms >= self.dropped_due_ms() {
            self.go_down(now_ms, done);
        } else if now_ms >= self.down_due_ms() {
            self.go_silent(now_ms, done);
        }
        if self.flight.expire(now_ms, done) {
            self.renew();
            self.shrink_window();
        }
        if self.silent_since_ms.is_none() {
            self.queue.expire(now_ms, &self.terms, done);
        }
        if self.queue.is_empty() && self.flight.is_empty() && !self.ask.is_under_way() {
            self.waits_since_ms = None;
        }
        let is_waiting = self.waits_since_ms.or(self.silent_since_ms).is_some();
        self.ticked_ms = is_waiting.then_some(now_ms);
    }

    /// No token came after the last answer. So the receiver refuses all batches by now. Messages that may wait for it
    /// do so from now on.
    fn go_silent(&mut self, now_ms: u64, done: &mut Vec<Done<W>>) {
        let has_time =
            self.terms.waits_ms > self.terms.down_after_ms && !planted(Fault::NothingWaits);
        let is_overdue = self.flight.has_waiting() && now_ms >= self.flight.waits_until_ms();
        if !has_time || is_overdue || self.state == State::Closed {
            return self.go_down(now_ms, done);
        }
        self.flight.refuse_all(now_ms, done);
        self.renew();
        self.queue.end_impatient(Outcome::Down, done);
        self.silent_since_ms.get_or_insert(now_ms);
        self.stop_sending(now_ms, State::Silent);
    }

    /// Ends all messages: the receiver refuses all batches by now.
    fn go_down(&mut self, now_ms: u64, done: &mut Vec<Done<W>>) {
        self.flight.clear(Outcome::Down, done);
        self.queue.clear(Outcome::Down, done);
        self.silent_since_ms = None;
        self.overflowed.clear();
        self.stop_sending(now_ms, State::Down);
    }

    fn stop_sending(&mut self, now_ms: u64, state: State) {
        self.crowded.clear();
        self.waits_since_ms = None;
        if self.state == State::Up {
            self.ask.pause_until(now_ms + self.terms.ask_after_ms);
        }
        if self.state != State::Closed {
            self.state = state;
        }
    }

    /// Refuses further parcels and ends those that were not sent. The others end as usual.
    pub fn close(&mut self, done: &mut Vec<Done<W>>) {
        self.state = State::Closed;
        self.queue.clear(Outcome::Reset, done);
    }

    /// Whether no parcel is left.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.flight.is_empty()
    }

    /// Time at which [`poll`](Self::poll) must be called if nothing happens before.
    pub fn due_ms(&self) -> u64 {
        let queue_due_ms = match self.silent_since_ms {
            Some(_) => u64::MAX,
            None => self.queue.due_ms(&self.terms),
        };
        self.down_due_ms()
            .min(self.dropped_due_ms())
            .min(self.flight.due_ms())
            .min(queue_due_ms)
            .min(self.ask_due_ms())
            .min(self.paused_until_ms.unwrap_or(u64::MAX))
            .min(
                self.ticked_ms
                    .map_or(u64::MAX, |ticked_ms| ticked_ms + TICK_MS),
            )
    }

    fn down_due_ms(&self) -> u64 {
        let since_ms = match self.waits_since_ms {
            // The last answer is recent, or the receiver would refuse the batches.
            Some(_) if !self.flight.is_empty() && !self.flight.needs_token() => self.heard_ms,
            Some(since_ms) => since_ms,
            None => return u64::MAX,
        };
        since_ms + self.terms.down_after_ms
    }

    /// Time at which messages that wait for a silent node are dropped, all together.
    fn dropped_due_ms(&self) -> u64 {
        let waits_ms = self.terms.waits_ms - self.terms.down_after_ms;
        match self.silent_since_ms {
            Some(since_ms) if self.flight.is_refused() => {
                self.flight.waits_until_ms().min(since_ms + waits_ms)
            }
            Some(since_ms) => since_ms + waits_ms,
            None => u64::MAX,
        }
    }

    fn is_fresh(&self, now_ms: u64, token: &Token) -> bool {
        now_ms < token.asked_ms + self.terms.ask_after_ms
    }

    /// Time at which the receiver must be asked for a new token, or about crowded tenants.
    fn ask_due_ms(&self) -> u64 {
        let wanted_ms = match (self.state, self.token) {
            (State::Silent | State::Down, _) => 0,
            (_, token) if !self.is_idle() => {
                token.map_or(0, |token| token.asked_ms + self.terms.ask_after_ms)
            }
            _ => u64::MAX,
        };
        let relief_ms = if self.crowded.is_empty() || self.state == State::Closed {
            u64::MAX
        } else {
            self.ask.last_ms() + self.terms.relief_ms
        };
        self.ask.due_ms(wanted_ms.min(relief_ms))
    }

    /// Whether publishers of a tenant must wait, because too much of it is queued here or at the receiver.
    pub fn must_wait(&mut self, tenant: u64) -> bool {
        let must_wait = self.is_crowded(tenant);
        if must_wait && self.told.len() < TOLD_MAX && !self.told.contains(&tenant) {
            self.told.push(tenant);
        }
        must_wait
    }

    fn is_crowded(&self, tenant: u64) -> bool {
        // A node that stands still holds up no publishers: if its queue is full, messages to it are dropped.
        let is_silent = self.silent_since_ms.is_some();
        let queued = self.queue.bytes_of(tenant);
        !is_silent && queued > self.memory.free() / 2 || self.crowded.contains(&tenant)
    }

    /// Whether a tenant that was told to wait has room again. Then all that wait should ask again.
    pub fn has_relief(&mut self) -> bool {
        let told = std::mem::take(&mut self.told);
        let before = told.len();
        self.told = told
            .into_iter()
            .filter(|tenant| self.is_crowded(*tenant))
            .collect();
        self.told.len() < before
    }
}
