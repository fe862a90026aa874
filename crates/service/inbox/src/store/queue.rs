//! The numbers, QoS and sizes of a session's queue entries, without the messages. This is enough to
//! number, limit and settle entries without reading rows.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bifrust_model::Qos;

/// At least this many unused numbers in a row get no slots. A reconciliation leaves out thousands in each session.
const GAP_MIN: u64 = 1_024;

/// Uses four bytes for each number from the first queued entry to the last number assigned, except in gaps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Queue {
    /// Number of the first slot. If there are slots, the first one has an entry.
    base: u64,
    slots: VecDeque<Slot>,
    /// Numbers above `base` that have no slots, in ascending order.
    gaps: Vec<Range<u64>>,
    live: u32,
    bytes: u64,
    qos0: u32,
    /// There are no QoS 0 entries below this number.
    qos0_from: u64,
}

/// 0 for a settled entry. Otherwise the two lowest bits are QoS + 1, the next one tells whether the payload is
/// shared, and the high bits are the size in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slot(u32);

const SHARED: u32 = 1 << 2;
const FLAG_BITS: u32 = 3;
const GONE: Slot = Slot(0);

impl Slot {
    fn new(held: Held) -> Self {
        // Sizes always fit: the limit is 512 MiB, and MQTT packets have at most 256 MiB.
        let weight = u32::try_from(held.weight).unwrap_or(u32::MAX) & (u32::MAX >> FLAG_BITS);
        let shared = if held.is_shared { SHARED } else { 0 };
        Self(weight << FLAG_BITS | shared | (u32::from(held.qos.level()) + 1))
    }

    fn entry(self) -> Option<Held> {
        let level = (self.0 & 3).checked_sub(1)?;
        Some(Held {
            qos: Qos::from_level(level as u8)?,
            weight: u64::from(self.0 >> FLAG_BITS),
            is_shared: self.0 & SHARED != 0,
        })
    }
}

/// The QoS and the size of a queued entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) qos: Qos,
    pub(crate) weight: u64,
    /// Whether the entry has a [shared payload](super::payloads).
    pub(crate) is_shared: bool,
}

impl Queue {
    /// Creates an empty queue.
    pub(crate) fn starting_at(next_seq: u64) -> Self {
        Self {
            base: next_seq,
            slots: VecDeque::new(),
            gaps: Vec::new(),
            live: 0,
            bytes: 0,
            qos0: 0,
            qos0_from: next_seq,
        }
    }

    /// Adds an entry found in the rows. Call this in ascending order.
    pub(crate) fn restore(&mut self, seq: u64, held: Held) {
        if self.slots.is_empty() {
            self.base = seq;
            self.qos0_from = seq;
        }
        self.skip_to(seq);
        self.push(held);
    }

    /// Marks all numbers below `next_seq` as used.
    pub(crate) fn skip_to(&mut self, next_seq: u64) {
        if self.slots.is_empty() {
            self.base = self.base.max(next_seq);
            return;
        }
        if next_seq >= self.next_seq() + GAP_MIN {
            self.gaps.push(self.next_seq()..next_seq);
        }
        while self.next_seq() < next_seq {
            self.slots.push_back(GONE);
        }
    }

    /// Adds an entry and returns its number.
    pub(crate) fn push(&mut self, held: Held) -> u64 {
        let seq = self.next_seq();
        let slot = Slot::new(held);
        self.slots.push_back(slot);
        self.live += 1;
        self.bytes += slot.entry().map_or(0, |held| held.weight);
        self.qos0 += u32::from(held.qos == Qos::AtMostOnce);
        seq
    }

    /// Removes an entry, if it exists.
    pub(crate) fn remove(&mut self, seq: u64) -> Option<Held> {
        let held = self.get(seq)?;
        let at = self.position(seq)?;
        self.slots[at] = GONE;
        self.live -= 1;
        self.bytes -= held.weight;
        self.qos0 -= u32::from(held.qos == Qos::AtMostOnce);
        let next_seq = self.next_seq();
        while self.slots.front() == Some(&GONE) {
            self.slots.pop_front();
            self.base += 1;
            while self.gaps.first().is_some_and(|gap| gap.start == self.base) {
                self.base = self.gaps.remove(0).end;
            }
        }
        if self.slots.is_empty() {
            self.base = next_seq;
            // Free the memory of a queue that was long.
            self.slots.shrink_to(16);
        }
        Some(held)
    }

    pub(crate) fn get(&self, seq: u64) -> Option<Held> {
        self.slots.get(self.position(seq)?)?.entry()
    }

    /// Where the slot of a number is, or would be.
    fn position(&self, seq: u64) -> Option<usize> {
        let mut at = seq.checked_sub(self.base)?;
        for gap in self.gaps.iter().take_while(|gap| gap.start <= seq) {
            if seq < gap.end {
                return None;
            }
            at -= gap.end - gap.start;
        }
        usize::try_from(at).ok()
    }

    /// Number of the first queued entry, or the next number if the queue is empty.
    pub(crate) fn first_seq(&self) -> u64 {
        self.base
    }

    pub(crate) fn next_seq(&self) -> u64 {
        let in_gaps: u64 = self.gaps.iter().map(|gap| gap.end - gap.start).sum();
        self.base + self.slots.len() as u64 + in_gaps
    }

    pub(crate) fn len(&self) -> u32 {
        self.live
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Allocated slots, including those of settled entries between queued ones.
    pub(crate) fn slots(&self) -> usize {
        self.slots.capacity()
    }

    /// Number of the oldest QoS 0 entry.
    pub(crate) fn oldest_qos0(&mut self) -> Option<u64> {
        if self.qos0 == 0 {
            self.qos0_from = self.next_seq();
            return None;
        }
        let mut seq = self.qos0_from.max(self.base);
        while self.get(seq).is_none_or(|held| held.qos != Qos::AtMostOnce) {
            seq += 1;
        }
        self.qos0_from = seq;
        Some(seq)
    }

    /// The number after the last entry that a connection with this Receive Maximum may have sent.
    /// Connections send in order, and send more only after earlier entries are durably settled.
    /// `received` are the entries for which PUBREC was received.
    pub(crate) fn sent_before(&self, window: u16, received: &BTreeSet<u64>) -> u64 {
        let early = received.range(..self.base).count();
        let Some(mut left) = usize::from(window).checked_sub(early) else {
            return self.base;
        };
        for seq in self.base..self.next_seq() {
            if left == 0 {
                return seq;
            }
            let in_flight = self.get(seq).is_some_and(|held| held.qos > Qos::AtMostOnce)
                || received.contains(&seq);
            left -= usize::from(in_flight);
        }
        self.next_seq()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Push(u8, u16),
        Remove(u64),
        DropOldest,
    }

    fn held(qos: Qos, weight: u64) -> Held {
        let is_shared = weight.is_multiple_of(2);
        Held {
            qos,
            weight,
            is_shared,
        }
    }

    fn any_step() -> impl Strategy<Value = Step> {
        prop_oneof![
            3 => (0u8..3, any::<u16>()).prop_map(|(level, weight)| Step::Push(level, weight)),
            2 => (0u64..40).prop_map(Step::Remove),
            1 => Just(Step::DropOldest),
        ]
    }

    #[test]
    fn skipped_numbers_take_no_memory() {
        let mut queue = Queue::starting_at(1);
        let mut numbers = vec![queue.push(held(Qos::AtMostOnce, 1))];
        for skips in [1, 2] {
            (0..skips).for_each(|_| queue.skip_to(queue.next_seq() + 20_000));
            numbers.push(queue.push(held(Qos::AtMostOnce, numbers.len() as u64 + 1)));
        }
        queue.skip_to(queue.next_seq() + 20_000);
        assert_eq!(numbers, [1, 20_002, 60_003]);
        assert!(queue.slots() < 16);
        assert!([2, 20_001, 20_003, 60_002, 60_004].map(|seq| queue.get(seq)) == [None; 5]);
        for (weight, seq) in (1..).zip(numbers) {
            assert_eq!((queue.first_seq(), queue.oldest_qos0()), (seq, Some(seq)));
            assert_eq!(queue.remove(seq).map(|held| held.weight), Some(weight));
            assert_eq!(queue.next_seq(), 80_004);
        }
        assert_eq!(queue.first_seq(), 80_004);
    }

    proptest! {
        #[test]
        fn it_counts_like_a_map(
            start in 1u64..5, steps in proptest::collection::vec(any_step(), 0..60), window in 0u16..9,
        ) {
            let mut queue = Queue::starting_at(start);
            let mut model = BTreeMap::new();
            let mut next = start;
            for step in steps {
                match step {
                    Step::Push(level, weight) => {
                        let qos = Qos::from_level(level).unwrap();
                        prop_assert_eq!(queue.push(held(qos, weight.into())), next);
                        model.insert(next, held(qos, weight.into()));
                        next += 1;
                    }
                    Step::Remove(seq) => prop_assert_eq!(queue.remove(seq), model.remove(&seq)),
                    Step::DropOldest => {
                        let oldest = model.iter().find(|(_, held)| held.qos == Qos::AtMostOnce);
                        let oldest = oldest.map(|(seq, _)| *seq);
                        prop_assert_eq!(queue.oldest_qos0(), oldest);
                        oldest.map(|seq| (queue.remove(seq), model.remove(&seq)));
                    }
                }
                prop_assert_eq!(queue.next_seq(), next);
                prop_assert_eq!(queue.len() as usize, model.len());
                prop_assert_eq!(queue.bytes(), model.values().map(|held| held.weight).sum::<u64>());
                prop_assert_eq!(queue.first_seq(), model.keys().next().copied().unwrap_or(next));
            }
            let mut restored = Queue::starting_at(start);
            for (seq, held) in &model {
                restored.restore(*seq, *held);
            }
            restored.skip_to(next);
            prop_assert_eq!(restored.next_seq(), next);
            prop_assert_eq!(restored.oldest_qos0(), queue.oldest_qos0());
            let none = BTreeSet::new();
            let sent = queue.sent_before(window, &none);
            let counted = model.range(..sent).filter(|(_, held)| held.qos > Qos::AtMostOnce).count();
            prop_assert!(counted <= window.into());
            let all = model.values().filter(|held| held.qos > Qos::AtMostOnce).count();
            prop_assert_eq!(counted, all.min(window.into()));
        }
    }

    #[test]
    fn received_entries_fill_the_window_too() {
        let mut queue = Queue::starting_at(1);
        for _ in 0..5 {
            queue.push(held(Qos::ExactlyOnce, 1));
        }
        queue.remove(1);
        queue.remove(3);
        let received = BTreeSet::from([1, 3]);
        assert_eq!(queue.sent_before(2, &received), 3);
        assert_eq!(queue.sent_before(3, &received), 4);
        assert_eq!(queue.sent_before(9, &received), 6);
    }
}
