//! Messages that wait until the client can take them, within the session's limits.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use bifrust_dist::Publication;
use bifrust_model::{Message, Qos, Settings};

use super::charge::Charge;
use super::fifo::KEPT;
use super::share::Shared;

/// Number of places in which a member searches for messages that can move.
const SEARCHED_MAX: usize = 1_024;

/// A move ends when it has this many bytes, so that the member that gets them falls behind before it is full.
const MOVED_BYTES_MAX: u64 = 256 << 10;

/// A message from one of several sources.
#[derive(Clone, Debug)]
pub(crate) enum Body {
    /// A live message.
    Live(Arc<Publication>),
    /// A live message for this member of a shared subscription.
    Shared(Box<Shared>),
    /// From the retained store or a persistent queue.
    Stored(Arc<Message>),
}

impl Deref for Body {
    type Target = Message;

    fn deref(&self) -> &Message {
        match self {
            Self::Live(publication) => &publication.message,
            Self::Shared(shared) => &shared.publication.message,
            Self::Stored(message) => message,
        }
    }
}

/// A message with the options for this session.
#[derive(Clone, Debug)]
pub(crate) struct Outgoing {
    pub(crate) body: Body,
    /// QoS to deliver with.
    pub(crate) qos: Qos,
    /// RETAIN flag to send.
    pub(crate) retain: bool,
    /// Identifiers of the subscriptions that matched.
    pub(crate) ids: Option<Arc<[u32]>>,
}

/// The result of adding a message to the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Offered {
    Taken,
    /// A QoS 0 message exceeded the limit.
    Refused,
    /// A QoS 1 or 2 message exceeded the limit. The session's connection must end, since such
    /// messages may not be lost silently.
    Overflow,
}

/// A FIFO queue limited by `SessionInboxSize`, `SessionInboxBytes` and the shared memory of the
/// shard. It takes a single pointer until it is used, like a [`Fifo`](super::fifo::Fifo).
#[derive(Debug, Default)]
pub(crate) struct Queue(Option<Box<Waiting>>);

#[derive(Debug, Default)]
struct Waiting {
    /// `None` where a message was dropped; never at the front.
    places: VecDeque<Option<(Outgoing, Charge)>>,
    /// Number of places without a message.
    gone: usize,
    /// There is no QoS 0 message before this index.
    qos0_from: usize,
    bytes: u64,
    /// This many of the next messages were queued before subscriptions were taken away.
    unchecked: usize,
    deferral: Option<Deferral>,
}

/// Set while live messages wait behind retained ones.
#[derive(Debug)]
struct Deferral {
    /// This many of the last places have such live messages.
    count: usize,
    /// When the first of them arrived, and the last retained message or the SUBSCRIBE.
    first_ms: u64,
    page_ms: u64,
}

/// Maximum number and size of the messages in a queue whose live messages are deferred.
const DEFERRED_MAX: usize = 2_048;
const DEFERRED_BYTES_MAX: u64 = 1 << 20;

impl Queue {
    /// Adds a message. Older QoS 0 messages that are dropped to make room for it go to `removed`, even if that does
    /// not suffice.
    pub(crate) fn offer(
        &mut self,
        item: Outgoing,
        charge: Charge,
        settings: &Settings,
        mut removed: impl FnMut(Outgoing),
    ) -> Offered {
        let weight = item.body.weight() as u64;
        let mut has_dropped = false;
        loop {
            let has_room = self.has_room(1, weight, settings);
            if self.takes(weight, &charge, settings) {
                break;
            }
            if item.qos != Qos::AtMostOnce {
                return Offered::Overflow;
            }
            // If other queues have filled the shard's memory, emptying this queue does not help.
            let may_help = !has_room || !has_dropped;
            let may_fit =
                may_help && settings.qos0_drop_oldest && weight <= settings.memory_queue_bytes();
            let waiting = self.0.as_mut().filter(|_| may_fit);
            let Some(oldest) = waiting.and_then(|waiting| waiting.drop_oldest_qos0()) else {
                return Offered::Refused;
            };
            removed(oldest);
            has_dropped = true;
        }
        let waiting = self.0.get_or_insert_default();
        waiting.bytes += weight;
        waiting.places.push_back(Some((item, charge)));
        if let Some(deferral) = &mut waiting.deferral {
            deferral.count += 1;
        }
        Offered::Taken
    }

    /// Moves the newest message in front of the deferred ones, because it is a retained one.
    pub(crate) fn advance_newest(&mut self) {
        let Some(waiting) = &mut self.0 else {
            return;
        };
        if let Some(deferral) = waiting.deferral.as_mut().filter(|it| it.count > 0)
            && let Some(newest) = waiting.places.pop_back()
        {
            deferral.count -= 1;
            let at = waiting.places.len() - deferral.count;
            waiting.places.insert(at, newest);
            waiting.qos0_from = waiting.qos0_from.min(at);
            waiting.unchecked += usize::from(waiting.unchecked > at - waiting.gone);
        }
    }

    /// Holds back the messages that are offered from now on, unless it does so already.
    pub(crate) fn begin_deferral(&mut self, now_ms: u64) {
        (self.0.get_or_insert_default().deferral).get_or_insert(Deferral {
            count: 0,
            first_ms: now_ms,
            page_ms: now_ms,
        });
    }

    /// Returns whether messages were held back.
    pub(crate) fn end_deferral(&mut self) -> bool {
        let deferral = self.0.as_mut().and_then(|it| it.deferral.take());
        self.0.take_if(|it| it.places.capacity() == 0);
        deferral.is_some_and(|it| it.count > 0)
    }

    #[inline]
    pub(crate) fn is_deferring(&self) -> bool {
        self.deferral().is_some()
    }

    /// The live messages that are held back.
    pub(crate) fn deferred(&self) -> impl Iterator<Item = &Message> {
        let count = self.deferral().map_or(0, |it| it.count);
        let places = self.0.iter().flat_map(|it| it.places.iter().rev());
        places.take(count).flatten().map(|(item, _)| &*item.body)
    }

    /// Whether another live message can be held back, and still leave the session most of its room.
    pub(crate) fn may_defer(&self, weight: u64, charge: &Charge, settings: &Settings) -> bool {
        self.len() < DEFERRED_MAX.min(settings.memory_queue_messages() as usize / 4)
            && self.bytes() + weight <= DEFERRED_BYTES_MAX.min(settings.memory_queue_bytes() / 4)
            && !charge.is_too_much(self.bytes())
    }

    /// Returns whether the next message is the first one to be held back.
    pub(crate) fn note_first_deferred(&mut self, now_ms: u64) -> bool {
        let first = self.deferral_mut().filter(|it| it.count == 0);
        first.map(|it| it.first_ms = now_ms).is_some()
    }

    /// A page of retained messages has arrived.
    pub(crate) fn note_page(&mut self, now_ms: u64) {
        if let Some(deferral) = self.deferral_mut() {
            deferral.page_ms = now_ms;
        }
    }

    /// The times of the first message that is held back, or else of the SUBSCRIBE, and of the last page.
    pub(crate) fn deferral_times(&self) -> Option<(u64, u64)> {
        let deferral = self.deferral()?;
        Some((deferral.first_ms, deferral.page_ms))
    }

    #[inline]
    fn deferral(&self) -> Option<&Deferral> {
        self.0.as_ref()?.deferral.as_ref()
    }

    fn deferral_mut(&mut self) -> Option<&mut Deferral> {
        self.0.as_mut()?.deferral.as_mut()
    }

    /// The number of messages that are not held back.
    #[inline]
    pub(crate) fn ready(&self) -> usize {
        self.len() - self.deferral().map_or(0, |it| it.count)
    }

    /// Whether a new live message would wait behind nothing.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        (self.0.as_ref()).is_none_or(|it| it.places.is_empty() && it.deferral.is_none())
    }

    /// Whether the session's limits and the shard's memory leave room.
    pub(crate) fn takes(&self, weight: u64, charge: &Charge, settings: &Settings) -> bool {
        self.has_room(1, weight, settings) && !charge.is_too_much(self.bytes())
    }

    /// Whether the session's limits leave room for `count` messages that have this weight together.
    pub(crate) fn has_room(&self, count: usize, weight: u64, settings: &Settings) -> bool {
        self.len() + count <= settings.memory_queue_messages() as usize
            && self.bytes() + weight <= settings.memory_queue_bytes()
    }

    /// Number of messages and bytes until the queue is half full.
    pub(crate) fn half_room(&self, settings: &Settings) -> (usize, u64) {
        let messages = (settings.memory_queue_messages() as usize).div_ceil(2);
        let bytes = settings.memory_queue_bytes() / 2;
        (
            messages.saturating_sub(self.len()),
            bytes.saturating_sub(self.bytes()),
        )
    }

    /// Removes the oldest QoS 0 message, if there is one.
    pub(crate) fn drop_oldest_qos0(&mut self) -> Option<Outgoing> {
        self.0.as_mut()?.drop_oldest_qos0()
    }

    /// Removes up to `most` messages of groups that `may_move` accepts, the oldest first.
    pub(crate) fn take_shared(
        &mut self,
        most: usize,
        mut may_move: impl FnMut(&Shared) -> bool,
    ) -> Vec<Shared> {
        let (Some(waiting), mut taken) = (&mut self.0, Vec::new()) else {
            return Vec::new();
        };
        let bytes_before = waiting.bytes;
        for place in waiting.places.iter_mut().take(SEARCHED_MAX) {
            if taken.len() >= most || bytes_before - waiting.bytes >= MOVED_BYTES_MAX {
                break;
            }
            let is_taken = |(item, _): &mut (Outgoing, Charge)| matches!(&item.body, Body::Shared(it) if may_move(it));
            if let Some((
                Outgoing {
                    body: Body::Shared(shared),
                    ..
                },
                _,
            )) = place.take_if(is_taken)
            {
                waiting.bytes -= shared.publication.message.weight() as u64;
                taken.push(*shared);
            }
        }
        if !taken.is_empty() {
            waiting.deferral = None;
            waiting.places.retain(Option::is_some);
            (waiting.gone, waiting.qos0_from) = (0, 0);
            waiting.unchecked = waiting.unchecked.min(waiting.places.len());
        }
        taken
    }

    /// Marks all messages as queued under earlier rules.
    pub(crate) fn doubt_all(&mut self) {
        if let Some(waiting) = &mut self.0 {
            waiting.unchecked = waiting.places.len() - waiting.gone;
        }
    }

    /// Whether the first message may be one of these.
    #[inline]
    pub(crate) fn is_front_unchecked(&self) -> bool {
        self.0.as_ref().is_some_and(|waiting| waiting.unchecked > 0)
    }

    pub(crate) fn front(&self) -> Option<&Outgoing> {
        let first = self.0.as_ref()?.places.front()?;
        first.as_ref().map(|(item, _)| item)
    }

    pub(crate) fn pop(&mut self) -> Option<Outgoing> {
        let waiting = self.0.as_mut()?;
        let item = waiting.pop()?;
        if waiting.places.is_empty()
            && waiting.places.capacity() > KEPT
            && waiting.deferral.is_none()
        {
            self.0 = None;
        }
        Some(item)
    }

    /// The messages, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Outgoing> {
        let places = self.0.iter().flat_map(|waiting| &waiting.places);
        places.flatten().map(|(item, _)| item)
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn len(&self) -> usize {
        let waiting = self.0.as_ref();
        waiting.map_or(0, |waiting| waiting.places.len() - waiting.gone)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |waiting| waiting.bytes)
    }
}

impl Waiting {
    fn pop(&mut self) -> Option<Outgoing> {
        let (item, _) = self.places.pop_front()??;
        self.unchecked = self.unchecked.saturating_sub(1).min(self.places.len());
        self.bytes -= item.body.weight() as u64;
        self.deferral.take_if(|it| it.count > self.places.len());
        self.qos0_from = self.qos0_from.saturating_sub(1);
        while self.gone > 0 && matches!(self.places.front(), Some(None)) {
            self.places.pop_front();
            self.gone -= 1;
            self.qos0_from = self.qos0_from.saturating_sub(1);
        }
        Some(item)
    }

    /// Removes the oldest QoS 0 message, if there is one. Its place stays empty until it
    /// reaches the front or most places are empty, which avoids moving the other messages each
    /// time.
    fn drop_oldest_qos0(&mut self) -> Option<Outgoing> {
        self.deferral = None;
        let is_qos0 = |(item, _): &(Outgoing, Charge)| item.qos == Qos::AtMostOnce;
        let mut places = self.places.iter().enumerate().skip(self.qos0_from);
        let found = places.find(|(_, place)| place.as_ref().is_some_and(is_qos0));
        self.qos0_from = found.map_or(self.places.len(), |(at, _)| at);
        if self.qos0_from == 0 {
            return self.pop();
        }
        let place = self.places.get_mut(self.qos0_from);
        let (item, _) = place.and_then(Option::take)?;
        self.bytes -= item.body.weight() as u64;
        self.gone += 1;
        if self.gone > self.places.len() / 2 {
            self.places.retain(Option::is_some);
            (self.gone, self.qos0_from) = (0, 0);
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{ClientId, Hlc, Topic};
    use proptest::prelude::*;

    use super::super::charge::Room;
    use super::*;

    fn item(qos: Qos, payload: &'static [u8]) -> Outgoing {
        let message = Message {
            topic: Topic::new("t".into()).unwrap(),
            payload: payload.into(),
            qos,
            retain: false,
            stamp: Hlc::default(),
            expiry_seconds: None,
            properties: Default::default(),
            publisher: ClientId::new("p").unwrap(),
        };
        Outgoing {
            body: Body::Stored(Arc::new(message)),
            qos,
            retain: false,
            ids: None,
        }
    }

    fn offer(queue: &mut Queue, item: Outgoing, settings: &Settings) -> Offered {
        let charge = Room::of(usize::MAX).charge(&item.body);
        queue.offer(item, charge, settings, drop)
    }

    #[test]
    fn all_queues_together_are_bounded_and_the_largest_is_full_first() {
        let room = Room::of(64 * 1024);
        let settings = Settings::default();
        let (mut large, mut small) = (Queue::default(), Queue::default());
        let message = item(Qos::AtLeastOnce, &[0; 1000]);
        let mut offer = |queue: &mut Queue| {
            let charge = room.charge(&message.body);
            queue.offer(message.clone(), charge, &settings, drop)
        };
        while offer(&mut large) == Offered::Taken {}
        assert_eq!(offer(&mut small), Offered::Taken);
        assert!((30..60).contains(&large.len()), "{}", large.len());
        let mut others: Vec<_> = (0..30).map(|_| Queue::default()).collect();
        let taken = others.iter_mut().map(&mut offer);
        let taken = taken.filter(|offered| *offered == Offered::Taken).count();
        assert!((5..20).contains(&taken), "{taken}");
        assert!(room.used() <= 64 * 1024 + 2000);
        drop((large, small, others));
        assert_eq!(room.used(), 0);
    }

    #[test]
    fn a_queue_is_not_emptied_for_room_that_others_have() {
        let room = Room::of(4096);
        let settings = Settings::default();
        let mut queue = Queue::default();
        // Other queues contain these messages too, so dropping one here frees almost no memory.
        let mut others = Vec::new();
        for payload in [b"1", b"2", b"3", b"4"] {
            let item = item(Qos::AtMostOnce, payload);
            let charge = room.charge(&item.body);
            others.push(charge.clone());
            assert_eq!(queue.offer(item, charge, &settings, drop), Offered::Taken);
        }
        let mut rest = room.lend();
        rest.resize(4096 - room.used());
        let item = item(Qos::AtMostOnce, b"5");
        let charge = room.charge(&item.body);
        queue.offer(item, charge, &settings, drop);
        assert_eq!(queue.len(), 3);
    }

    #[test]
    fn a_message_for_many_is_counted_once() {
        let room = Room::of(usize::MAX);
        let message = item(Qos::AtLeastOnce, &[0; 1000]);
        let charge = room.charge(&message.body);
        let before = room.used();
        let others: Vec<_> = (0..10).map(|_| charge.clone()).collect();
        assert!(room.used() - before < 1000);
        drop(charge);
        assert!(room.used() > 1000);
        drop(others);
        assert_eq!(room.used(), 0);
    }

    #[test]
    fn qos0_is_dropped_and_higher_qos_overflows_at_the_bound() {
        let settings = Settings::default().with(|it| {
            it.session_inbox_size = Some(1);
            it.qos0_drop_oldest = false;
        });
        let mut queue = Queue::default();
        assert_eq!(
            offer(&mut queue, item(Qos::AtMostOnce, b"a"), &settings),
            Offered::Taken
        );
        assert_eq!(
            offer(&mut queue, item(Qos::AtMostOnce, b"b"), &settings),
            Offered::Refused
        );
        assert_eq!(
            offer(&mut queue, item(Qos::AtLeastOnce, b"c"), &settings),
            Offered::Overflow
        );
        let drop_oldest = settings.with(|it| it.qos0_drop_oldest = true);
        let (newest, mut removed) = (item(Qos::AtMostOnce, b"d"), Vec::new());
        let charge = Room::of(usize::MAX).charge(&newest.body);
        let note = |oldest: Outgoing| removed.push(oldest.body.payload.clone());
        assert_eq!(
            queue.offer(newest, charge, &drop_oldest, note),
            Offered::Taken
        );
        assert_eq!(removed, ["a"]);
        assert_eq!(&*queue.pop().unwrap().body.payload, b"d");
        assert_eq!((queue.len(), queue.bytes()), (0, 0));
    }

    #[test]
    fn the_oldest_qos0_is_dropped_wherever_it_stands() {
        let settings = Settings::default().with(|it| {
            it.session_inbox_size = Some(4);
            it.session_inbox_bytes = Some(100);
        });
        let mut queue = Queue::default();
        for (qos, payload) in [
            (Qos::AtLeastOnce, &b"1"[..]),
            (Qos::AtMostOnce, b"2"),
            (Qos::ExactlyOnce, b"3"),
            (Qos::AtMostOnce, b"4"),
            (Qos::AtMostOnce, b"5"),
            // The message needs more bytes than dropping the oldest one frees.
            (Qos::AtMostOnce, &[b'6'; 95]),
            (Qos::AtMostOnce, &[b'7'; 100]),
        ] {
            offer(&mut queue, item(qos, payload), &settings);
        }
        let left = std::iter::from_fn(|| queue.pop());
        let left: Vec<_> = left.map(|item| item.body.payload[0]).collect();
        assert_eq!(left, *b"136");
        assert_eq!((queue.len(), queue.bytes()), (0, 0));
    }

    proptest! {
        #[test]
        fn what_is_left_is_what_a_plain_list_would_have(
            steps in proptest::collection::vec((0u8..4, 0usize..12, 0usize..4), 0..200),
        ) {
            let settings = Settings::default().with(|it| {
                it.session_inbox_size = Some(12);
                it.session_inbox_bytes = Some(30);
            });
            let mut queue = Queue::default();
            let mut list: Vec<Outgoing> = Vec::new();
            for (step, at, length) in steps {
                let Some(qos) = Qos::from_level(step) else {
                    let first = (!list.is_empty()).then(|| list.remove(0));
                    let payload = |item: Outgoing| item.body.payload.clone();
                    prop_assert_eq!(queue.pop().map(payload), first.map(payload));
                    continue;
                };
                let new = item(qos, &b"0123456789abcdef"[at..at + length]);
                let weight = |list: &[Outgoing]| -> usize {
                    list.iter().map(|item| item.body.weight()).sum()
                };
                while list.len() == 12 || weight(&list) + new.body.weight() > 30 {
                    let oldest = list.iter().position(|item| item.qos == Qos::AtMostOnce);
                    let Some(oldest) = oldest.filter(|_| qos == Qos::AtMostOnce) else {
                        break;
                    };
                    list.remove(oldest);
                }
                let fits = list.len() < 12 && weight(&list) + new.body.weight() <= 30;
                if fits {
                    list.push(new.clone());
                }
                offer(&mut queue, new, &settings);
                prop_assert_eq!(queue.len(), list.len());
                prop_assert_eq!(queue.bytes(), weight(&list) as u64);
            }
        }
    }

    #[test]
    fn bytes_are_bounded_too() {
        let settings = Settings::default().with(|it| it.session_inbox_bytes = Some(6));
        let mut queue = Queue::default();
        assert_eq!(
            offer(&mut queue, item(Qos::AtLeastOnce, b"12345"), &settings),
            Offered::Taken
        );
        assert_eq!(
            offer(&mut queue, item(Qos::AtLeastOnce, b""), &settings),
            Offered::Overflow
        );
    }
}
