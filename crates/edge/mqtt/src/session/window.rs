//! QoS 1 and 2 messages in flight to the client.
//!
//! The packet identifier of a message follows from its sequence number, `(seq - 1) % 65535 + 1`. So
//! the identifiers of a persistent session survive restarts without being stored.
//!
//! In a long queue, an entry can need the identifier of an unfinished message. An entry that gets another identifier is in
//! flight under a [stand-in](stand_in) for its number.

use bifrust_model::Qos;
use bifrust_planted::{planted, ranges::Fault};

use super::fifo::Fifo;
use super::flight_limit::FlightLimit;

/// Number of packet identifiers.
pub(crate) const SPAN: u64 = 65_535;

/// Number of finished messages behind an unfinished one that are kept in any case.
const FINISHED_KEPT: usize = 64;

/// All stand-ins are above this number, and all sequence numbers far below it.
const STAND_INS: u64 = SPAN << 47;

/// Maximum number of stand-ins in flight, because each one costs [`Window::find`] a search.
const STAND_INS_MAX: usize = 16;

/// A number that has the packet identifier `id`, and tells the entry `seq` for which it stands.
pub(crate) fn stand_in(seq: u64, id: u16) -> u64 {
    STAND_INS + seq * SPAN + u64::from(id)
}

/// The sequence number of the message that is in flight under this number.
#[inline]
fn seq_of(number: u64) -> u64 {
    match number.checked_sub(STAND_INS + 1) {
        Some(above) => above / SPAN,
        None => number,
    }
}

/// The packet identifier for a sequence number.
pub(crate) fn packet_id(seq: u64) -> u16 {
    // Below 65,536 by the modulus, and above 0.
    (seq.saturating_sub(1) % SPAN + 1) as u16
}

/// The state of the exchange for one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// QoS 1, sent.
    AwaitPuback,
    /// QoS 2, sent.
    AwaitPubrec,
    /// PUBREC is being stored; PUBREL follows.
    Receiving,
    /// PUBREL sent.
    AwaitPubcomp,
    /// Acknowledged by the client; this is being stored.
    Finishing,
    /// Finished, but kept until the messages before it are finished too.
    Free,
}

/// Unfinished messages, in the order of their sequence numbers.
#[derive(Debug)]
pub(crate) struct Window {
    entries: Fifo<(u64, Progress)>,
    in_flight: u32,
    pub(crate) limit: FlightLimit,
    /// The packet identifier of the message whose acknowledgement is timed; 0 for none.
    timed: u16,
}

/// An acknowledgement of the wrong type for its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongAck;

/// How to answer a PUBREC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pubrec {
    /// The first one for this message.
    New(u64),
    /// PUBREL was sent already and must be repeated.
    Repeated,
    /// The first PUBREC is still being stored; PUBREL will follow.
    Pending,
    /// There is no message with this identifier.
    Unknown,
}

impl Window {
    /// Number of entries, with the finished ones that wait for earlier ones.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn new(limit: FlightLimit) -> Self {
        Self {
            entries: Fifo::default(),
            in_flight: 0,
            limit,
            timed: 0,
        }
    }

    /// Whether a message with this sequence number may be sent now.
    pub(crate) fn has_room(&self, seq: u64) -> bool {
        self.has_room_for(seq, 1)
    }

    /// The same for `count` messages, with the numbers from `seq` on.
    #[inline]
    pub(crate) fn has_room_for(&self, seq: u64, count: usize) -> bool {
        let end = seq + count as u64;
        let is_one_round = (self.entries.front().zip(self.entries.back()))
            .is_none_or(|((first, _), (last, _))| *last < seq && end - *first <= SPAN);
        self.in_flight as usize + count <= self.limit.get().into()
            && (is_one_round || (seq..end).all(|seq| self.find(packet_id(seq)).is_none()))
    }

    /// Whether a message has to wait only because an unfinished one has its packet identifier.
    pub(crate) fn lacks_id(&self, seq: u64) -> bool {
        self.in_flight < u32::from(self.limit.get()) && !self.has_room(seq)
    }

    /// Whether an unfinished message has this packet identifier.
    pub(crate) fn has_id(&self, id: u16) -> bool {
        self.find(id).is_some()
    }

    /// Whether the message with this identifier waits for the client, and is older than the message `seq`.
    pub(crate) fn awaits_before(&self, id: u16, seq: u64) -> bool {
        self.find(id).is_some_and(|at| {
            let (number, progress) = self.entries[at];
            seq_of(number) < seq && !matches!(progress, Progress::Receiving | Progress::Finishing)
        })
    }

    /// Whether a further message may be sent under a [stand-in](stand_in).
    pub(crate) fn takes_stand_in(&self) -> bool {
        self.entries.len() - self.first_stand_in() < STAND_INS_MAX
    }

    fn first_stand_in(&self) -> usize {
        self.entries
            .partition_point(|(number, _)| *number <= STAND_INS)
    }

    /// Whether the client has yet to complete the exchange of a QoS 2 message.
    pub(crate) fn has_open_qos2(&self) -> bool {
        use Progress::{AwaitPubcomp, AwaitPubrec, Receiving};
        (self.entries.iter()).any(|(_, it)| matches!(it, AwaitPubrec | Receiving | AwaitPubcomp))
    }

    /// The packet identifiers of the unfinished messages.
    pub(crate) fn ids(&self) -> impl Iterator<Item = u16> {
        let unfinished = self
            .entries
            .iter()
            .filter(|(_, progress)| *progress != Progress::Free);
        unfinished.map(|(seq, _)| packet_id(*seq))
    }

    /// Number of messages that count against the client's Receive Maximum.
    pub(crate) fn in_flight(&self) -> u32 {
        self.in_flight
    }

    /// Whether the oldest message waits for its answer to be stored.
    pub(crate) fn is_storing(&self) -> bool {
        let oldest = self.entries.front();
        matches!(oldest, Some((_, Progress::Receiving | Progress::Finishing)))
    }

    /// The sequence number of the oldest unfinished message.
    pub(crate) fn oldest(&self) -> Option<u64> {
        self.entries.front().map(|(seq, _)| *seq)
    }

    /// Records that a QoS 1 or 2 message was sent.
    #[inline]
    pub(crate) fn sent(&mut self, seq: u64, qos: Qos) {
        let progress = match qos {
            Qos::ExactlyOnce => Progress::AwaitPubrec,
            _ => Progress::AwaitPuback,
        };
        self.insert(seq, progress);
    }

    /// Adds a message of an earlier connection whose PUBREL is repeated.
    pub(crate) fn released(&mut self, seq: u64) {
        self.insert(seq, Progress::AwaitPubcomp);
    }

    #[inline]
    fn insert(&mut self, seq: u64, progress: Progress) {
        self.in_flight += 1;
        if self.entries.back().is_none_or(|(last, _)| *last < seq) {
            self.entries.push_back((seq, progress));
            return;
        }
        let at = self.entries.partition_point(|(other, _)| *other < seq);
        self.entries.insert(at, (seq, progress));
    }

    /// Marks the message with this identifier as timed. Returns false if another message is being timed.
    pub(crate) fn begin_timing(&mut self, id: u16) -> bool {
        let is_free = self.timed == 0;
        if is_free {
            self.timed = id;
        }
        is_free
    }

    /// Returns whether the message with this identifier was being timed.
    #[inline]
    pub(crate) fn end_timing(&mut self, id: u16) -> bool {
        let was_timed = self.timed == id;
        if was_timed {
            self.timed = 0;
        }
        was_timed
    }

    /// Handles PUBACK. Returns the message's sequence number, or `None` if there is no such
    /// message.
    pub(crate) fn puback(&mut self, id: u16) -> Result<Option<u64>, WrongAck> {
        self.step(id, Progress::AwaitPuback, Progress::Finishing)
    }

    /// Like [`puback`](Self::puback) followed by [`done`](Self::done), if the PUBACK is for the oldest message and that
    /// is not timed. Otherwise returns false and changes nothing.
    #[inline]
    pub(crate) fn finish_oldest(&mut self, id: u16) -> bool {
        let is_oldest = matches!(self.entries.front(), Some((seq, Progress::AwaitPuback)) if packet_id(*seq) == id && self.timed != id);
        if is_oldest {
            self.in_flight -= 1;
            self.limit.answer();
            self.entries.pop_front();
            self.drop_finished();
        }
        is_oldest
    }

    pub(crate) fn pubrec(&mut self, id: u16) -> Result<Pubrec, WrongAck> {
        let Some(at) = self.find(id) else {
            return Ok(Pubrec::Unknown);
        };
        let (seq, progress) = &mut self.entries[at];
        match progress {
            Progress::AwaitPubrec if planted(Fault::ReleasedUnstored) => {
                *progress = Progress::AwaitPubcomp;
                Ok(Pubrec::Repeated)
            }
            Progress::AwaitPubrec => {
                *progress = Progress::Receiving;
                Ok(Pubrec::New(seq_of(*seq)))
            }
            Progress::AwaitPubcomp => Ok(Pubrec::Repeated),
            Progress::Receiving => Ok(Pubrec::Pending),
            Progress::Finishing | Progress::Free => Ok(Pubrec::Unknown),
            Progress::AwaitPuback => Err(WrongAck),
        }
    }

    /// Records that PUBREC is stored for the message under this number, so that PUBREL may be sent. False if the message is gone.
    pub(crate) fn received(&mut self, number: u64) -> bool {
        match self.position(number) {
            Some(at) if self.entries[at].1 == Progress::Receiving => {
                self.entries[at].1 = Progress::AwaitPubcomp;
                true
            }
            _ => false,
        }
    }

    /// Handles a PUBREC with an error: the client does not want the message.
    pub(crate) fn pubrec_failed(&mut self, id: u16) -> Result<Option<u64>, WrongAck> {
        self.step(id, Progress::AwaitPubrec, Progress::Finishing)
    }

    pub(crate) fn pubcomp(&mut self, id: u16) -> Result<Option<u64>, WrongAck> {
        self.step(id, Progress::AwaitPubcomp, Progress::Finishing)
    }

    fn step(&mut self, id: u16, from: Progress, to: Progress) -> Result<Option<u64>, WrongAck> {
        let Some(at) = self.find(id) else {
            return Ok(None);
        };
        let (seq, progress) = &mut self.entries[at];
        match *progress {
            found if found == from => {
                *progress = to;
                Ok(Some(seq_of(*seq)))
            }
            // A repeated acknowledgement.
            Progress::Finishing | Progress::Free => Ok(None),
            _ => Err(WrongAck),
        }
    }

    /// Frees the place and identifier of a finished message.
    pub(crate) fn done(&mut self, seq: u64) {
        let Some(at) = self.position(seq) else {
            return self.finish_stand_in(seq);
        };
        if self.entries[at].1 != Progress::Free {
            self.entries[at].1 = Progress::Free;
            self.in_flight -= 1;
        }
        self.drop_finished();
        if self.entries.len() > 2 * self.in_flight as usize + FINISHED_KEPT {
            self.entries
                .retain(|(_, progress)| *progress != Progress::Free);
        }
    }

    /// Removes the stand-in at once, because all later messages would have to be sorted in before it.
    fn finish_stand_in(&mut self, seq: u64) {
        let mut stand_ins = self.first_stand_in()..self.entries.len();
        if let Some(at) = stand_ins.find(|at| seq_of(self.entries[*at].0) == seq) {
            self.entries.remove(at);
            self.in_flight -= 1;
        }
    }

    #[inline]
    fn drop_finished(&mut self) {
        while let Some((_, Progress::Free)) = self.entries.front() {
            self.entries.pop_front();
        }
        self.entries.trim();
    }

    /// The unfinished message with this identifier. Takes one search for each round of identifiers that has messages.
    fn find(&self, id: u16) -> Option<usize> {
        let mut from = 0;
        while let Some((first, _)) = self.entries.get(from).filter(|_| id != 0) {
            let seq = first + (u64::from(id) + SPAN - u64::from(packet_id(*first))) % SPAN;
            if let Some(at) = self.position(seq)
                && self.entries[at].1 != Progress::Free
            {
                return Some(at);
            }
            from = self.entries.partition_point(|(other, _)| *other <= seq);
        }
        None
    }

    fn position(&self, seq: u64) -> Option<usize> {
        let (first, _) = self.entries.front()?;
        let guess = usize::try_from(seq.checked_sub(*first)?).ok()?;
        // Without gaps, the distance is the index.
        if self.entries.get(guess).is_some_and(|(at, _)| *at == seq) {
            return Some(guess);
        }
        let at = self.entries.partition_point(|(other, _)| *other < seq);
        (self.entries.get(at)?.0 == seq).then_some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fixed(limit: u16) -> Window {
        Window::new(FlightLimit::fixed(limit))
    }

    #[test]
    fn identifiers_follow_the_numbers_and_skip_zero() {
        assert_eq!(packet_id(1), 1);
        assert_eq!(packet_id(65_535), 65_535);
        assert_eq!(packet_id(65_536), 1);
    }

    #[test]
    fn a_place_is_free_only_once_the_message_is_done() {
        let mut window = fixed(1);
        window.sent(7, Qos::AtLeastOnce);
        assert!(!window.has_room(8));
        assert_eq!(window.puback(7), Ok(Some(7)));
        assert!(!window.has_room(8), "not durable yet");
        window.done(7);
        assert!(window.has_room(8));
        assert_eq!(window.puback(7), Ok(None), "a late repetition");
    }

    #[test]
    fn only_the_oldest_message_of_qos_1_finishes_in_one_step() {
        let mut window = fixed(4);
        (1..=3).for_each(|seq| window.sent(seq, Qos::AtLeastOnce));
        window.sent(4, Qos::ExactlyOnce);
        assert!(!window.finish_oldest(2) && !window.finish_oldest(0));
        assert_eq!(window.puback(2), Ok(Some(2)));
        window.done(2);
        assert!(window.finish_oldest(1) && window.finish_oldest(3));
        assert!(!window.finish_oldest(4));
        assert!(window.has_room_for(5, 3) && !window.has_room_for(5, 4));
        assert!(window.has_room_for(65_537, 2) && !window.has_room_for(65_537, 3));
    }

    #[test]
    fn exactly_once_takes_its_three_steps() {
        let mut window = fixed(10);
        window.sent(1, Qos::ExactlyOnce);
        assert_eq!(window.puback(1), Err(WrongAck));
        assert_eq!(window.pubrec(1), Ok(Pubrec::New(1)));
        assert_eq!(window.pubrec(1), Ok(Pubrec::Pending));
        assert!(window.received(1));
        assert_eq!(window.pubrec(1), Ok(Pubrec::Repeated));
        assert_eq!(window.pubcomp(1), Ok(Some(1)));
        window.done(1);
        assert_eq!(window.in_flight(), 0);
        assert_eq!(window.pubrec(1), Ok(Pubrec::Unknown));
    }

    #[test]
    fn answers_out_of_order_and_gaps_find_their_message() {
        let mut window = fixed(100);
        window.released(11);
        for seq in [10, 12, 20] {
            window.sent(seq, Qos::AtLeastOnce);
        }
        assert_eq!(window.puback(20), Ok(Some(20)));
        assert_eq!(window.puback(12), Ok(Some(12)));
        assert_eq!(window.pubcomp(11), Ok(Some(11)));
        assert_eq!(window.puback(13), Ok(None));
        for seq in [20, 12, 11] {
            window.done(seq);
        }
        assert_eq!(window.in_flight(), 1);
        assert_eq!(window.puback(10), Ok(Some(10)));
    }

    #[test]
    fn an_unfinished_message_blocks_only_its_own_identifier() {
        let mut window = fixed(3);
        window.sent(2, Qos::AtLeastOnce);
        for seq in (3..200).chain(65_500..65_600).filter(|seq| *seq != 65_537) {
            assert!(window.has_room(seq));
            window.sent(seq, Qos::AtLeastOnce);
            assert_eq!(window.puback(packet_id(seq)), Ok(Some(seq)));
            window.done(seq);
        }
        assert!(window.lacks_id(65_537) && window.len() < 100);
        window.sent(2 * SPAN + 1, Qos::AtLeastOnce);
        assert!(window.lacks_id(1), "a held entry is sent after later ones");
        assert_eq!(window.puback(2), Ok(Some(2)));
    }

    #[test]
    fn a_stand_in_gives_a_message_another_identifier() {
        let mut window = fixed(100);
        window.sent(1, Qos::AtLeastOnce);
        assert!(window.awaits_before(1, 2) && !window.awaits_before(1, 1));
        for id in [2, 40_000, u16::MAX] {
            let number = stand_in(SPAN + 1, id);
            assert!(packet_id(number) == id && window.has_room(number));
            window.sent(number, Qos::AtLeastOnce);
            assert!(window.lacks_id(SPAN + u64::from(id)));
            window.sent(SPAN + 3, Qos::AtLeastOnce);
            assert_eq!(window.puback(id), Ok(Some(SPAN + 1)));
            assert_eq!(window.puback(3), Ok(Some(SPAN + 3)));
            window.done(SPAN + 1);
            assert!(window.in_flight() == 2 && !window.has_id(id));
            assert_eq!(window.puback(1), Ok(Some(1)));
            [1, SPAN + 3].into_iter().for_each(|seq| window.done(seq));
            assert_eq!(window.len(), 0);
            window.sent(1, Qos::AtLeastOnce);
        }
        for id in (2..).take(STAND_INS_MAX) {
            assert!(window.takes_stand_in());
            window.sent(stand_in(SPAN + u64::from(id), id), Qos::AtLeastOnce);
        }
        assert!(!window.takes_stand_in());
    }

    #[test]
    fn an_identifier_in_use_is_not_given_again() {
        let mut window = fixed(u16::MAX);
        window.sent(1, Qos::ExactlyOnce);
        assert!(window.has_room(65_535));
        assert!(!window.has_room(65_536), "identifier 1 is still out");
        window.sent(65_535, Qos::AtLeastOnce);
        assert_eq!(window.puback(65_535), Ok(Some(65_535)));
        assert_eq!(window.pubrec(1), Ok(Pubrec::New(1)));
    }
}
