//! A session's whole queue: the [paged entries](super::pages) if it is long, followed by the [tail](super::queue).

use std::collections::BTreeSet;

use bifrust_kv::Rows;
use bifrust_model::Qos;
use bytes::Bytes;

use super::head::Head;
use super::queue::{IDS, Slot, Summary};
use crate::packet_id;
use crate::schema::{BODY, Block, Branch};

/// A shorter queue gives each new entry a packet identifier that no other entry has. Commands depend on this number.
const UNIQUE_IDS_BELOW: usize = 32_768;

/// Maximum number of held entries that [`window_end`] passes. Commands depend on this number.
const PASSED_MAX: usize = 16_384;

impl Head {
    /// Number of queued messages.
    pub(super) fn messages(&self) -> u32 {
        self.tail
            .len()
            .saturating_add(self.totals().map_or(0, |it| it.messages))
    }

    /// Size of the queued messages.
    pub(super) fn bytes(&self) -> u64 {
        self.tail.bytes() + self.totals().map_or(0, |it| it.bytes)
    }

    /// Number of the first queued entry, or the next number if the queue is empty.
    pub(super) fn first_seq(&self) -> u64 {
        self.totals()
            .map_or_else(|| self.tail.first_seq(), |it| it.first)
    }

    /// Like [`Self::first_seq`], including the entries that wait for PUBCOMP.
    pub(super) fn oldest_unfinished(&self) -> u64 {
        let first = self.first_seq();
        self.received.first().map_or(first, |seq| first.min(*seq))
    }

    pub(super) fn entry(&self, rows: &Rows<'_>, seq: u64) -> Option<Summary> {
        if self.is_paged(seq) {
            return Slot(self.page(rows, Block::of(seq)).slot(seq)).entry();
        }
        self.tail.get(seq)
    }

    /// Deletes the entry with this number and key. The caller releases its shared payload.
    pub(super) fn delete_entry(&mut self, rows: &mut Rows<'_>, seq: u64, key: Bytes) {
        if self.is_paged(seq) {
            self.remove_paged(rows, &[seq]);
        } else {
            self.tail.remove(seq);
            self.unindex_entry(rows, seq);
        }
        rows.delete(BODY, key);
    }

    /// Number of the oldest QoS 0 entry.
    pub(super) fn oldest_qos0(&mut self, rows: &Rows<'_>) -> Option<u64> {
        let paged = self
            .paged_entries(rows, Branch::QOS0, 0)
            .find(|(_, qos, _)| *qos == Qos::AtMostOnce);
        let paged = paged.map(|(seq, ..)| seq).filter(|seq| self.is_paged(*seq));
        paged.or_else(|| self.tail.oldest_qos0())
    }

    /// Number of the oldest entry that is not one of QoS 2 which may have been sent. The client would keep the packet
    /// identifier of such an entry, and take a later message for a repetition. A connection may have read any entry.
    pub(super) fn oldest_droppable(&self, rows: &Rows<'_>) -> Option<u64> {
        let first_from = |from: u64| {
            let paged = self.paged_entries(rows, Branch::ANY_QOS, from);
            let paged = paged.map(|(seq, qos, _)| (seq, qos));
            let tail = self.tail.entries_from(from).map(|(seq, it)| (seq, it.qos));
            paged.chain(tail).next()
        };
        let (seq, qos) = first_from(self.first_seq())?;
        if qos < Qos::ExactlyOnce {
            return Some(seq);
        }
        let unsent = first_from(seq.max(self.meta.sent_before));
        (unsent.filter(|_| self.meta.owner.is_none())).map(|(seq, _)| seq)
    }

    /// Leaves out the next numbers while unfinished entries have their packet identifiers. A new entry with such an
    /// identifier could not be sent before the old entry is finished, and would block all later ones.
    pub(super) fn skip_used_ids(&mut self, rows: &Rows<'_>) {
        let unfinished = self.messages() as usize + self.received.len();
        if self.tail.next_seq() - self.oldest_unfinished() < IDS || unfinished >= UNIQUE_IDS_BELOW {
            return;
        }
        if self.index.as_ref().is_some_and(|it| it.cache.ids.is_none()) {
            let paged = self
                .paged_entries(rows, Branch::ANY_QOS, 0)
                .take(UNIQUE_IDS_BELOW);
            let mut ids = Vec::from_iter(paged.map(|(seq, ..)| packet_id(seq)));
            ids.sort_unstable();
            self.index.get_or_insert_default().cache.ids = Some(ids);
        }
        let paged = self.index.as_ref().and_then(|it| it.cache.ids.as_deref());
        self.tail
            .skip_used_ids(&self.received, paged.unwrap_or_default());
    }

    /// The number after the last entry that the session's connections may have sent, unless the entry is held.
    pub(super) fn sent_before(&self, rows: &Rows<'_>) -> u64 {
        let (window, known) = (self.meta.window, self.meta.sent_before);
        if self.meta.owner.is_none() {
            return known;
        }
        // The connection also passes over entries that were sent before their subscription became dormant.
        let from = if self.dormant_count() > 0 { known } else { 0 };
        let from = from.max(self.first_seq());
        let paged = self.paged_entries(rows, Branch::QOS1_OR_2 | Branch::HELD, from);
        let tail = self
            .tail
            .entries_from(from)
            .map(|(seq, entry)| (seq, entry.qos, self.is_held(rows, seq)));
        let end = window_end(window, &self.received, from, paged.chain(tail));
        known.max(end.unwrap_or_else(|| self.tail.next_seq()))
    }
}

/// The number after the last entry that a connection with this Receive Maximum may have sent; `None` if it may have sent
/// all. Connections send in order, and send more only after earlier entries are durably settled.
///
/// `received` are the entries for which PUBREC was received. `entries` begin at `from`, each with whether it is held.
/// The connection may have passed over held entries and entries below `from`, so they take no place in its window.
pub(super) fn window_end(
    window: u16,
    received: &BTreeSet<u64>,
    from: u64,
    entries: impl Iterator<Item = (u64, Qos, bool)>,
) -> Option<u64> {
    let Some(last) = usize::from(window).checked_sub(received.range(..from).count() + 1) else {
        return Some(from);
    };
    let (mut in_flight, mut passed) = (Vec::new(), 0);
    for (seq, qos, is_held) in entries {
        if in_flight.len() > last || passed > PASSED_MAX {
            break;
        }
        if is_held {
            passed += 1;
        } else if qos > Qos::AtMostOnce {
            in_flight.push(seq);
        }
    }
    in_flight.extend(received.range(from..));
    in_flight.sort_unstable();
    in_flight.get(last).map(|seq| seq + 1)
}
