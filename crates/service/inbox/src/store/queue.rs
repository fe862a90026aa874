//! The numbers, QoS and sizes of a session's queue entries, without the messages. This is enough to
//! number, limit and settle entries without reading rows. Of a long queue, only the tail is kept like this.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bifrust_model::Qos;

use crate::packet_id;

/// At least this many unused numbers in a row get no slots. A reconciliation leaves out thousands in each session.
const GAP_MIN: u64 = 1_024;

/// Number of packet identifiers.
pub(super) const IDS: u64 = 65_535;

/// A straggler takes the memory of about this many slots.
const STRAGGLER_SLOTS: usize = 16;

/// Maximum number of entries that one push turns into stragglers.
const THINNED_MAX: usize = 64;

/// With more gaps, the entries before them become stragglers, because each lookup visits the gaps.
const GAPS_MAX: usize = 8;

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
    /// The part of `bytes` in entries without a shared payload.
    unshared_bytes: u64,
    qos0: u32,
    /// There are no QoS 0 entries below this number.
    qos0_from: u64,
    stragglers: Option<Box<Stragglers>>,
}

/// Entries below the first slot. They have stayed while many later entries were settled, because they are held or
/// unacknowledged. Whether an entry is here or in a slot changes no result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Stragglers {
    by_seq: BTreeMap<u64, Slot>,
    by_id: BTreeSet<(u16, u64)>,
}

/// 0 for a settled entry. Otherwise the two lowest bits are QoS + 1, or 0 for a movable entry, which has QoS 1. The
/// next bit tells whether the payload is shared, and the high bits are the size in bytes. Pages store this number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slot(pub(super) u32);

const SHARED: u32 = 1 << 2;
const FLAG_BITS: u32 = 3;
const GONE: Slot = Slot(0);

impl Slot {
    pub(super) fn new(entry: Summary) -> Self {
        // Sizes always fit: the limit is 512 MiB, and MQTT packets have at most 256 MiB.
        let weight = u32::try_from(entry.weight).unwrap_or(u32::MAX) & (u32::MAX >> FLAG_BITS);
        let shared = if entry.is_shared { SHARED } else { 0 };
        let kind = if entry.is_movable {
            0
        } else {
            entry.qos.level() + 1
        };
        Self(weight << FLAG_BITS | shared | u32::from(kind))
    }

    pub(super) fn entry(self) -> Option<Summary> {
        let level = (self.0 & 3).checked_sub(1);
        (self != GONE).then_some(Summary {
            qos: Qos::from_level(level.unwrap_or(1) as u8)?,
            weight: u64::from(self.0 >> FLAG_BITS),
            is_shared: self.0 & SHARED != 0,
            is_movable: level.is_none(),
        })
    }
}

/// The QoS and the size of a queued entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) qos: Qos,
    pub(crate) weight: u64,
    /// Whether the entry has a [shared payload](super::payloads).
    pub(crate) is_shared: bool,
    /// Whether the entry may move to another member of its group.
    pub(crate) is_movable: bool,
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
            unshared_bytes: 0,
            qos0: 0,
            qos0_from: next_seq,
            stragglers: None,
        }
    }

    /// Adds an entry found in the rows. Call this in ascending order.
    pub(crate) fn restore(&mut self, seq: u64, entry: Summary) {
        if self.live == 0 {
            self.base = seq;
            self.qos0_from = seq;
        }
        self.skip_to(seq);
        self.push(entry);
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
    pub(crate) fn push(&mut self, entry: Summary) -> u64 {
        let seq = self.next_seq();
        let slot = Slot::new(entry);
        self.slots.push_back(slot);
        self.live += 1;
        let weight = slot.entry().map_or(0, |entry| entry.weight);
        self.bytes += weight;
        self.unshared_bytes += if entry.is_shared { 0 } else { weight };
        self.qos0 += u32::from(entry.qos == Qos::AtMostOnce);
        if self.slots.len() > GAP_MIN as usize || !self.gaps.is_empty() {
            self.thin_out();
        }
        seq
    }

    /// Turns the first entries into stragglers while most numbers behind them are unused.
    fn thin_out(&mut self) {
        for _ in 0..THINNED_MAX {
            let justified =
                ((self.live as usize - self.straggler_count()) * STRAGGLER_SLOTS) as u64;
            let is_sparse = self.slots.len() as u64 > justified + GAP_MIN
                || self.gaps.len() > GAPS_MAX
                || self.next_seq() - self.base > justified + 2 * IDS;
            let Some(first) = self.slots.front_mut().filter(|_| is_sparse) else {
                return;
            };
            let stragglers = self.stragglers.get_or_insert_default();
            stragglers
                .by_seq
                .insert(self.base, std::mem::replace(first, GONE));
            stragglers.by_id.insert((packet_id(self.base), self.base));
            self.drop_settled();
        }
    }

    fn straggler_count(&self) -> usize {
        self.stragglers.as_ref().map_or(0, |it| it.by_seq.len())
    }

    /// Leaves out the next numbers while their packet identifiers belong to queued or `received` entries, or are among
    /// the sorted `paged` ones.
    pub(crate) fn skip_used_ids(&mut self, received: &BTreeSet<u64>, paged: &[u16]) {
        let mut next = self.next_seq();
        while self.has_id_of(next)
            || has_id_of(received, next)
            || paged.binary_search(&packet_id(next)).is_ok()
        {
            next += 1;
        }
        self.skip_to(next);
    }

    /// Whether an entry has the packet identifier of this unused number.
    fn has_id_of(&self, seq: u64) -> bool {
        let id = packet_id(seq);
        let mut rounds = 1..=(seq - self.base) / IDS;
        rounds.any(|round| self.get(seq - round * IDS).is_some())
            || (self.stragglers.as_ref())
                .is_some_and(|it| it.by_id.range((id, 0)..(id, seq)).next().is_some())
    }

    /// Removes an entry, if it exists.
    pub(crate) fn remove(&mut self, seq: u64) -> Option<Summary> {
        let entry = self.get(seq)?;
        self.live -= 1;
        self.bytes -= entry.weight;
        self.unshared_bytes -= if entry.is_shared { 0 } else { entry.weight };
        self.qos0 -= u32::from(entry.qos == Qos::AtMostOnce);
        if let Some(at) = self.position(seq) {
            self.slots[at] = GONE;
            self.drop_settled();
        } else if let Some(stragglers) = &mut self.stragglers {
            stragglers.by_seq.remove(&seq);
            stragglers.by_id.remove(&(packet_id(seq), seq));
            self.stragglers.take_if(|it| it.by_seq.is_empty());
        }
        Some(entry)
    }

    /// Removes the unused slots at the front.
    fn drop_settled(&mut self) {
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
    }

    pub(crate) fn get(&self, seq: u64) -> Option<Summary> {
        match self.position(seq) {
            Some(at) => self.slots.get(at)?.entry(),
            None => self.stragglers.as_ref()?.by_seq.get(&seq)?.entry(),
        }
    }

    /// The entries from `from` on, with their numbers.
    pub(crate) fn entries_from(&self, from: u64) -> impl Iterator<Item = (u64, Summary)> {
        let stragglers = self
            .stragglers
            .iter()
            .flat_map(move |it| it.by_seq.range(from..));
        let seqs = stragglers
            .map(|(seq, _)| *seq)
            .chain(from.max(self.base)..self.next_seq());
        seqs.filter_map(|seq| Some((seq, self.get(seq)?)))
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
        let straggler = self
            .stragglers
            .as_ref()
            .and_then(|it| it.by_seq.keys().next());
        straggler.copied().unwrap_or(self.base)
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

    pub(crate) fn unshared_bytes(&self) -> u64 {
        self.unshared_bytes
    }

    /// Allocated slots, including those of settled entries between queued ones.
    pub(crate) fn slots(&self) -> usize {
        self.slots.capacity() + self.straggler_count() * STRAGGLER_SLOTS
    }

    /// Number of the oldest QoS 0 entry.
    pub(crate) fn oldest_qos0(&mut self) -> Option<u64> {
        if self.qos0 == 0 {
            self.qos0_from = self.next_seq();
            return None;
        }
        let (seq, _) = self
            .entries_from(self.qos0_from)
            .find(|(_, entry)| entry.qos == Qos::AtMostOnce)?;
        self.qos0_from = seq;
        Some(seq)
    }
}

/// Whether one of the `numbers` has the packet identifier of the higher number `seq`. Takes one lookup for each round of
/// identifiers in which there are numbers.
fn has_id_of(numbers: &BTreeSet<u64>, seq: u64) -> bool {
    let mut from = 0;
    while let Some(number) = numbers.range(from..seq).next() {
        from = number + (seq - number) % IDS;
        if from == *number {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::store::entries::window_end;

    #[derive(Clone, Debug)]
    enum Step {
        Push(u8, u16),
        Remove(u64),
        DropOldest,
    }

    fn entry(qos: Qos, weight: u64) -> Summary {
        let is_shared = weight.is_multiple_of(2);
        Summary {
            qos,
            weight,
            is_shared,
            is_movable: qos == Qos::AtLeastOnce && weight % 3 == 1,
        }
    }

    fn sent_before(
        queue: &Queue,
        window: u16,
        received: &BTreeSet<u64>,
        is_held: fn(u64) -> bool,
    ) -> u64 {
        let entries = queue
            .entries_from(0)
            .map(|(seq, it)| (seq, it.qos, is_held(seq)));
        window_end(window, received, queue.first_seq(), entries).unwrap_or_else(|| queue.next_seq())
    }

    fn any_step() -> impl Strategy<Value = Step> {
        prop_oneof![
            3 => (0u8..3, any::<u16>()).prop_map(|(level, weight)| Step::Push(level, weight)),
            2 => (0u64..40).prop_map(Step::Remove),
            1 => Just(Step::DropOldest),
        ]
    }

    #[test]
    fn entries_that_stay_keep_their_identifiers_and_cost_no_slots_for_later_ones() {
        let entry = Summary {
            qos: Qos::AtLeastOnce,
            weight: 1,
            is_shared: false,
            is_movable: false,
        };
        let (mut queue, mut staying) = (Queue::starting_at(1), BTreeMap::new());
        for n in 0..140_000 {
            queue.skip_used_ids(&BTreeSet::new(), &[]);
            let seq = queue.push(entry);
            assert!(!staying.contains_key(&packet_id(seq)));
            if n % 5_000 == 0 {
                staying.insert(packet_id(seq), seq);
            } else {
                queue.remove(seq);
            }
        }
        assert!(queue.slots() < 3_000);
        assert_eq!(
            sent_before(&queue, 2, &BTreeSet::new(), |seq| seq == 1),
            10_002
        );
        for seq in BTreeSet::from_iter(staying.into_values()) {
            assert_eq!((queue.first_seq(), queue.remove(seq)), (seq, Some(entry)));
        }
        assert_eq!((queue.len(), queue.first_seq()), (0, queue.next_seq()));
    }

    #[test]
    fn skipped_numbers_take_no_memory() {
        let mut queue = Queue::starting_at(1);
        let mut numbers = vec![queue.push(entry(Qos::AtMostOnce, 1))];
        for skips in [1, 2] {
            (0..skips).for_each(|_| queue.skip_to(queue.next_seq() + 20_000));
            numbers.push(queue.push(entry(Qos::AtMostOnce, numbers.len() as u64 + 1)));
        }
        queue.skip_to(queue.next_seq() + 20_000);
        assert_eq!(numbers, [1, 20_002, 60_003]);
        assert!(queue.slots() < 16);
        assert!([2, 20_001, 20_003, 60_002, 60_004].map(|seq| queue.get(seq)) == [None; 5]);
        for (weight, seq) in (1..).zip(numbers) {
            assert_eq!((queue.first_seq(), queue.oldest_qos0()), (seq, Some(seq)));
            assert_eq!(queue.remove(seq).map(|entry| entry.weight), Some(weight));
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
                        prop_assert_eq!(queue.push(entry(qos, weight.into())), next);
                        model.insert(next, entry(qos, weight.into()));
                        next += 1;
                    }
                    Step::Remove(seq) => prop_assert_eq!(queue.remove(seq), model.remove(&seq)),
                    Step::DropOldest => {
                        let oldest = model.iter().find(|(_, entry)| entry.qos == Qos::AtMostOnce);
                        let oldest = oldest.map(|(seq, _)| *seq);
                        prop_assert_eq!(queue.oldest_qos0(), oldest);
                        oldest.map(|seq| (queue.remove(seq), model.remove(&seq)));
                    }
                }
                prop_assert_eq!(queue.next_seq(), next);
                prop_assert_eq!(queue.len() as usize, model.len());
                prop_assert_eq!(queue.bytes(), model.values().map(|entry| entry.weight).sum::<u64>());
                prop_assert_eq!(queue.first_seq(), model.keys().next().copied().unwrap_or(next));
            }
            let mut restored = Queue::starting_at(start);
            for (seq, entry) in &model {
                restored.restore(*seq, *entry);
            }
            restored.skip_to(next);
            prop_assert_eq!(restored.next_seq(), next);
            prop_assert_eq!(restored.oldest_qos0(), queue.oldest_qos0());
            let none = BTreeSet::new();
            let sent = sent_before(&queue, window, &none, |_| false);
            let counted = model.range(..sent).filter(|(_, entry)| entry.qos > Qos::AtMostOnce).count();
            prop_assert!(counted <= window.into());
            let all = model.values().filter(|entry| entry.qos > Qos::AtMostOnce).count();
            prop_assert_eq!(counted, all.min(window.into()));
        }
    }

    #[test]
    fn received_entries_fill_the_window_too() {
        let mut queue = Queue::starting_at(1);
        for _ in 0..5 {
            queue.push(entry(Qos::ExactlyOnce, 1));
        }
        queue.remove(1);
        queue.remove(3);
        let received = BTreeSet::from([1, 3]);
        assert_eq!(sent_before(&queue, 2, &received, |_| false), 3);
        assert_eq!(sent_before(&queue, 3, &received, |_| false), 4);
        assert_eq!(sent_before(&queue, 9, &received, |_| false), 6);
    }
}
