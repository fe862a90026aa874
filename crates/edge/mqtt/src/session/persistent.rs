//! The connected part of a persistent session: the messages loaded from its queue, the messages
//! sent, and the results to store in the queue.

mod passing;

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::ops::Range;

use bifrust_inbox::{Delivery, Move, Moved, SessionRef, Settle, Source};
use bifrust_kv::CommandChain;
use bifrust_model::Hlc;

use super::charge::Loan;
use super::recheck::Recheck;
use super::window::Window;
use passing::Passing;

/// Maximum number of loaded messages; the rest stays in the queue on disk.
const READY_MAX: usize = 256;
/// Maximum bytes of loaded messages.
const READY_BYTES_MAX: usize = 1 << 20;
/// Bytes to load when memory is short; they should be sent at once.
const SHORT_BYTES: usize = 32 << 10;
/// More messages are loaded below this number.
const READY_LOW: usize = 64;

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

/// How far a move of entries to other members of their groups has come. The session neither sends nor loads entries
/// meanwhile: after a crash, its first unsettled entries count as those that were sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moving {
    Copying,
    /// The last of the moved entries has this number.
    Settling(u64),
}

/// Loads deliveries from the queue and collects the results (settles) for it.
pub(crate) struct Persistent {
    pub(crate) session: SessionRef,
    /// Distinguishes successive sessions with the same client identifier.
    pub(crate) incarnation: u64,
    /// The chain of this connection's publishes; the first one of QoS 1 or 2 creates it.
    pub(crate) chain: Option<CommandChain>,
    /// Set while entries are checked against changed rules.
    pub(crate) recheck: Option<Box<Recheck>>,
    /// Set once the session has met an entry of a dormant subscription.
    passing: Option<Box<Passing>>,
    /// The entry that waited for its packet identifier when the timer for that was set.
    pub(crate) blocked: Option<NonZeroU64>,
    ready: VecDeque<Delivery>,
    loan: Loan,
    /// Sequence number of the first entry that is not loaded.
    next: u64,
    /// The queue has reached at least this sequence number.
    end: u64,
    moving: Option<Moving>,
    /// Where the next move begins, if that is behind the first unsent entry.
    move_from: u64,
    /// Sequence number of the first entry that was not written to the socket.
    sent_before: u64,
    /// The queue may have entries from `next` on.
    is_behind: bool,
    is_fetching: bool,
    gathered: Vec<Settle>,
    settling: Vec<Settle>,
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
            chain: None,
            recheck: None,
            passing: None,
            blocked: None,
            ready: VecDeque::new(),
            loan,
            next,
            end,
            moving: None,
            move_from: 0,
            sent_before: next,
            is_behind: true,
            is_fetching: false,
            gathered: Vec::new(),
            settling: Vec::new(),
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
    /// they are fetched later.
    pub(crate) fn take_push(&mut self, deliveries: impl Iterator<Item = Delivery>, pace: Pace) {
        for delivery in deliveries {
            if delivery.seq < self.next.max(self.sent_before) {
                continue;
            }
            self.end = self.end.max(delivery.seq + 1);
            let is_next = delivery.seq == self.next && !self.is_fetching && !self.is_behind;
            if !is_next || !self.has_room(pace) {
                self.is_behind = true;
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

    fn has_room(&self, pace: Pace) -> bool {
        self.ready.len() < READY_MAX
            && self.loan.bytes() < READY_BYTES_MAX
            && (pace == Pace::KeepsUp || !self.loan.is_over())
    }

    fn push(&mut self, delivery: Delivery) {
        self.loan.take(&delivery.message);
        self.ready.push_back(delivery);
    }

    /// The next fetch, if one is needed. Only one fetch runs at a time.
    pub(crate) fn start_fetch(&mut self, pace: Pace) -> Option<Fetch> {
        let is_low = self.ready.len() < READY_LOW && self.loan.bytes() < READY_BYTES_MAX / 2;
        let is_busy = self.is_fetching || self.moving.is_some() || self.is_marking();
        if !self.is_behind || is_busy || !is_low || !self.has_room(pace) {
            return None;
        }
        let bytes = if self.loan.is_over() {
            SHORT_BYTES
        } else {
            READY_BYTES_MAX / 2
        };
        self.is_fetching = true;
        self.is_behind = false;
        Some(Fetch {
            from: self.next,
            messages: READY_MAX - READY_LOW,
            bytes,
        })
    }

    /// Takes the result of a fetch.
    pub(crate) fn take_fetched(&mut self, deliveries: Vec<Delivery>, next: u64, more: bool) {
        self.is_fetching = false;
        if self.take_stale_fetch() {
            return;
        }
        self.is_behind |= more;
        for delivery in deliveries {
            if delivery.seq >= self.next && self.is_unsent(&delivery) {
                self.slight_from = self.slight_from.max(delivery.seq + 1);
                self.push(delivery);
            }
        }
        self.next = self.next.max(next);
        self.end = if self.is_behind {
            self.end.max(self.next + 1)
        } else {
            self.next
        };
    }

    /// Records that a fetch failed, so that it is repeated later.
    pub(crate) fn fetch_failed(&mut self) {
        self.is_fetching = false;
        self.is_behind = true;
    }

    /// Memory of the loaded entries, and of their checks, in bytes.
    pub(crate) fn held_bytes(&self) -> usize {
        self.loan.bytes()
            + self.recheck.as_ref().map_or(0, |it| it.bytes())
            + self.passing.as_ref().map_or(0, |it| it.bytes())
    }

    /// Sequence number of the first entry that is not loaded.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Sequence number of the first entry that was neither written to the socket nor dropped.
    pub(crate) fn first_unsent(&self) -> u64 {
        self.front().map_or(self.next, |front| front.seq)
    }

    pub(crate) fn front(&self) -> Option<&Delivery> {
        self.ready.front()
    }

    /// Number of entries that are known to wait for the socket. Those that are not loaded may include removed ones.
    pub(crate) fn unsent(&self) -> usize {
        self.ready.len() + self.end.saturating_sub(self.next) as usize
    }

    /// Whether entries are moving to other members, so that none may be sent.
    pub(crate) fn is_moving(&self) -> bool {
        self.moving.is_some()
    }

    /// Begins a move of up to this many unsent entries, unless a fetch could still bring them.
    pub(crate) fn start_move(&mut self, messages: usize) -> Option<Move> {
        if self.is_fetching || self.moving.is_some() {
            return None;
        }
        self.moving = Some(Moving::Copying);
        Some(Move {
            from: self.first_unsent().max(self.move_from),
            before: self.end,
            messages,
        })
    }

    /// Drops the entries that other members now have, and settles them.
    pub(crate) fn take_moved(&mut self, Moved { seqs, next }: Moved) {
        self.move_from = next.unwrap_or(0);
        self.moving = seqs.last().copied().map(Moving::Settling);
        let loan = &mut self.loan;
        self.ready.retain(|delivery| {
            let is_moved = seqs.binary_search(&delivery.seq).is_ok();
            if is_moved {
                loan.give_back(&delivery.message);
            }
            !is_moved
        });
        self.gathered.extend(seqs.into_iter().map(Settle::Done));
    }

    /// Takes the next entry, to write it to the socket or to drop it.
    pub(crate) fn pop(&mut self) -> Option<Delivery> {
        let delivery = self.ready.pop_front()?;
        self.loan.give_back(&delivery.message);
        self.sent_before = self.sent_before.max(delivery.seq + 1);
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

    /// Whether the collected results may wait for further ones. Their messages keep their places in the window and in the
    /// queue meanwhile, so they must take little of both. A PUBREC never waits, because the client waits for its PUBREL.
    pub(crate) fn may_hold_acknowledgements(&self, window: &Window) -> bool {
        let in_flight = window.in_flight();
        let takes_little_of_queue = || {
            let settings = self.session.tenant.settings.load();
            in_flight * HELD_PART <= settings.session_inbox_size
                && u64::from(in_flight * HELD_PART) * SLIGHT_BYTES as u64
                    <= settings.session_inbox_bytes
        };
        (1..=in_flight as usize).contains(&self.gathered.len())
            && in_flight <= (window.limit() / 4).clamp(1, HELD_MAX)
            && window.has_room(self.next)
            && window.oldest() >= Some(self.slight_from)
            && self.gathered.iter().all(|it| matches!(it, Settle::Done(_)))
            && self.settling.is_empty()
            && self.ready.is_empty()
            && !(self.is_behind || self.is_fetching || self.is_moving())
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

    /// Takes all collected results for the next call. Only one call runs at a time.
    pub(crate) fn start_settle(&mut self) -> Option<Vec<Settle>> {
        if self.gathered.is_empty() || !self.settling.is_empty() {
            return None;
        }
        self.settling = std::mem::take(&mut self.gathered);
        Some(self.settling.clone())
    }

    /// Takes the results that were not sent yet, when the connection ends.
    pub(crate) fn last_settles(&mut self) -> Vec<Settle> {
        std::mem::take(&mut self.gathered)
    }

    /// Takes the results of the current call, which are now durable.
    pub(crate) fn settled(&mut self) -> Vec<Settle> {
        self.held = 0;
        if let Some(Moving::Settling(last)) = self.moving
            && self.settling.contains(&Settle::Done(last))
        {
            self.moving = None;
        }
        std::mem::take(&mut self.settling)
    }

    /// Records that the call failed. Its results are sent again, before newer ones.
    pub(crate) fn settle_failed(&mut self) {
        let mut again = std::mem::take(&mut self.settling);
        again.append(&mut self.gathered);
        self.gathered = again;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bifrust_inbox::Source;
    use bifrust_model::{ClientId, Hlc, Message, Qos, Tenant, TenantName, TenantNumber, Topic};

    use super::Pace::{KeepsUp, Lags};
    use super::*;
    use crate::session::charge::Room;

    fn delivery(seq: u64) -> Delivery {
        let message = Message {
            topic: Topic::new("t".into()).unwrap(),
            payload: Default::default(),
            qos: Qos::AtLeastOnce,
            retain: false,
            stamp: Hlc::default(),
            expiry_seconds: None,
            properties: Default::default(),
            publisher: ClientId::new("p").unwrap(),
        };
        Delivery {
            seq,
            qos: Qos::AtLeastOnce,
            retain: false,
            source: Source::Published,
            subscription_ids: Default::default(),
            message: Arc::new(message),
            possibly_sent: false,
            has_own_limits: false,
            is_held: false,
        }
    }

    fn persistent(next: u64) -> Persistent {
        lent(next, &Room::of(1 << 20))
    }

    fn lent(next: u64, room: &Room) -> Persistent {
        let tenant = Tenant {
            number: TenantNumber(1),
            name: TenantName::new("t").unwrap(),
            settings: Arc::new(bifrust_model::Settings::default()).into(),
        };
        let session = SessionRef {
            tenant: Arc::new(tenant),
            client: ClientId::new("c").unwrap(),
            epoch: 1,
        };
        Persistent::new(session, 1, next..next, Hlc::from_millis(100), room.lend())
    }

    #[test]
    fn acknowledgements_wait_only_while_their_messages_take_little_of_the_window_and_the_queue() {
        let held = |receive_max, (size, bytes), change_third: fn(&mut Delivery)| {
            let (mut persistent, mut window) = (persistent(1), Window::new(receive_max));
            let settings = bifrust_model::Settings {
                session_inbox_size: size,
                session_inbox_bytes: bytes,
                ..Default::default()
            };
            persistent.session.tenant.settings.store(settings.into());
            persistent.is_behind = false;
            let is_held = |seq: &u64| {
                let mut delivery = delivery(*seq);
                if *seq == 3 {
                    change_third(&mut delivery);
                }
                persistent.take_push([delivery].into_iter(), Pace::KeepsUp);
                let qos = persistent.pop().unwrap().qos;
                window.sent(*seq, qos);
                persistent.settle(match qos {
                    Qos::ExactlyOnce => Settle::Received(*seq),
                    _ => Settle::Done(*seq),
                });
                persistent.may_hold_acknowledgements(&window)
            };
            (1..100).take_while(is_held).count()
        };
        let large = (10_000, 64 << 20);
        assert_eq!(
            [1, 2, 20, 1000].map(|max| held(max, large, |_| ())),
            [0, 1, 5, 32]
        );
        assert_eq!(
            [15, 16, 64].map(|size| held(1000, (size, large.1), |_| ())),
            [0, 1, 4]
        );
        assert_eq!(held(1000, (large.0, 64 << 10), |_| ()), 1);
        assert_eq!(held(1000, large, |it| it.has_own_limits = true), 2);
        assert_eq!(held(1000, large, |it| it.qos = Qos::ExactlyOnce), 2);
        let enlarge = |it: &mut Delivery| {
            Arc::make_mut(&mut it.message).payload = vec![0; SLIGHT_BYTES + 1].into();
        };
        assert_eq!(held(1000, large, enlarge), 2);
    }

    #[test]
    fn an_unqueued_message_is_dropped_only_if_it_is_overtaken_and_older_than_the_connection() {
        let mut persistent = persistent(1);
        let mut admits = |ms, source| {
            let mut delivery = Delivery {
                source,
                ..delivery(0)
            };
            Arc::make_mut(&mut delivery.message).stamp = Hlc::from_millis(ms);
            persistent.admits_unqueued(&delivery)
        };
        assert!(admits(50, Source::Published));
        assert!(admits(50, Source::Group), "a second copy of one message");
        assert!(!admits(49, Source::Published));
        assert!(admits(10, Source::Retained));
        assert!(admits(300, Source::Published));
        assert!(!admits(99, Source::Group));
        assert!(
            admits(100, Source::Published),
            "another publisher may be behind"
        );
    }

    fn seqs(persistent: &mut Persistent) -> Vec<u64> {
        std::iter::from_fn(|| persistent.pop())
            .map(|d| d.seq)
            .collect()
    }

    #[test]
    fn what_was_pushed_during_a_fetch_is_fetched_after_it() {
        let mut persistent = persistent(5);
        assert_eq!(persistent.start_fetch(KeepsUp).unwrap().from, 5);
        persistent.take_push([delivery(7)].into_iter(), KeepsUp);
        assert_eq!(persistent.start_fetch(KeepsUp), None, "one at a time");
        persistent.take_fetched(vec![delivery(5), delivery(6)], 7, false);
        assert_eq!(persistent.start_fetch(KeepsUp).unwrap().from, 7);
        persistent.take_fetched(vec![delivery(7)], 8, false);
        assert_eq!(persistent.start_fetch(KeepsUp), None);
        persistent.take_push([delivery(7), delivery(8)].into_iter(), KeepsUp);
        assert_eq!(seqs(&mut persistent), [5, 6, 7, 8]);
        assert_eq!(persistent.sent_before(), 9);
    }

    #[test]
    fn a_gap_in_pushes_is_filled_by_a_fetch() {
        let mut persistent = persistent(1);
        persistent.start_fetch(KeepsUp);
        persistent.take_fetched(vec![], 1, false);
        persistent.take_push([delivery(2), delivery(3)].into_iter(), KeepsUp);
        assert_eq!(persistent.front().map(|d| d.seq), None);
        assert_eq!(persistent.start_fetch(KeepsUp).unwrap().from, 1);
    }

    #[test]
    fn where_room_is_short_only_a_client_that_keeps_up_has_messages_ready() {
        let room = Room::of(4 * 1024);
        let (mut slow, mut quick) = (lent(1, &room), lent(1, &room));
        for persistent in [&mut slow, &mut quick] {
            persistent.start_fetch(Lags);
            persistent.take_fetched(vec![], 1, false);
        }
        slow.take_push((1..=100).map(delivery), Lags);
        let held = slow.ready.len();
        assert_eq!(slow.unsent(), 100);
        assert!((1..10).contains(&held), "{held} of 100");
        assert_eq!(slow.start_fetch(Lags), None);
        quick.take_push([delivery(1)].into_iter(), KeepsUp);
        assert_eq!(seqs(&mut quick), [1]);
        assert_eq!(seqs(&mut slow).len(), held);
        assert_eq!(slow.start_fetch(Lags).unwrap().from, held as u64 + 1);
        drop((slow, quick));
        assert_eq!(room.used(), 0);
    }

    #[test]
    fn settles_gather_while_one_call_is_out() {
        let mut persistent = persistent(1);
        persistent.settle(Settle::Done(1));
        assert_eq!(persistent.start_settle().unwrap().len(), 1);
        persistent.settle(Settle::Done(2));
        persistent.settle(Settle::Done(3));
        assert!(persistent.start_settle().is_none());
        persistent.settle_failed();
        assert_eq!(persistent.start_settle().unwrap().len(), 3);
        assert_eq!(persistent.settled().len(), 3);
        assert!(persistent.start_settle().is_none());
    }
}
