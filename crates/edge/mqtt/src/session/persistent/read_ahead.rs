//! Reads larger pages for a client that is faster than the reads of its queue, which take two round trips in a cluster.
//!
//! A page doubles each time the client has had to wait for it, and the next page is read while the last one is sent. The
//! memory of a larger page is charged to the tenant before the read, and only while the shard has memory to spare.

use bifrust_inbox::Delivery;

use super::{Fetch, PAGE, PAGE_BYTES, Persistent, READY_BYTES_MAX, READY_LOW, READY_MAX};
use crate::session::charge::{LENT_OVERHEAD_BYTES, Loan};

/// The largest page, in messages and in bytes of memory.
const LARGE_PAGE: usize = 16 * PAGE;
const LARGE_PAGE_BYTES: usize = 2 << 20;

/// The state of a session that is behind its queue.
pub(super) struct ReadAhead {
    /// Messages to read at once.
    page: usize,
    /// The average memory of a message in the last page, in bytes.
    message_bytes: usize,
    /// The memory for the page that is being read.
    pub(super) reserved: Loan,
    /// Entries that were pushed during that read, in order. They count in the session's loan.
    pushed: Vec<Delivery>,
}

impl Persistent {
    fn page(&self) -> usize {
        self.read_ahead.as_ref().map_or(PAGE, |it| it.page)
    }

    fn read_ahead(&mut self) -> &mut ReadAhead {
        self.read_ahead.get_or_insert_with(|| {
            Box::new(ReadAhead {
                page: PAGE,
                message_bytes: LENT_OVERHEAD_BYTES,
                reserved: self.loan.room().lend(),
                pushed: Vec::new(),
            })
        })
    }

    /// Whether so few entries are loaded that the next page has to be read.
    pub(super) fn is_low(&self) -> bool {
        let (messages, bytes) = if self.page() == PAGE || self.loan.is_over() {
            (READY_LOW, PAGE_BYTES)
        } else {
            (self.page(), LARGE_PAGE_BYTES)
        };
        self.ready.len() < messages && self.loan.bytes() < bytes
    }

    /// Enlarges a fetch as far as the client's pace and the spare memory allow.
    pub(super) fn enlarge(&mut self, fetch: &mut Fetch) {
        let Some(ahead) = self.read_ahead.as_mut().filter(|it| it.page > PAGE) else {
            return;
        };
        // Half of the spare memory is left to other sessions.
        let memory = (self.loan.spare_bytes() / 2).min(LARGE_PAGE_BYTES);
        let messages = ahead.page.min(memory / ahead.message_bytes);
        let reserved = messages * ahead.message_bytes;
        ahead.reserved.resize(reserved);
        fetch.messages = fetch.messages.max(messages);
        fetch.bytes = fetch.bytes.max(reserved - messages * LENT_OVERHEAD_BYTES);
    }

    /// Whether a new entry may follow the page which is being read, and has room.
    pub(super) fn may_keep(&self, delivery: &Delivery) -> bool {
        let is_near = delivery.seq - self.next < (self.page() + self.page().max(READY_MAX)) as u64;
        is_near && self.loan.bytes() < READY_BYTES_MAX && !self.loan.is_over()
    }

    /// Keeps such an entry. Otherwise a session with steady traffic would never return to pushes, because it would miss some
    /// during each read.
    pub(super) fn keep_pushed(&mut self, delivery: Delivery) {
        self.loan.take(&delivery.message);
        self.read_ahead().pushed.push(delivery);
    }

    /// Frees the memory of the fetch that has ended. Returns the entries that were pushed meanwhile.
    pub(super) fn end_fetch(&mut self) -> Vec<Delivery> {
        self.is_fetching = false;
        let Some(ahead) = &mut self.read_ahead else {
            return Vec::new();
        };
        ahead.reserved.resize(0);
        for delivery in &ahead.pushed {
            self.loan.give_back(&delivery.message);
        }
        std::mem::take(&mut ahead.pushed)
    }

    /// Chooses the size of the next page. When the last one arrived, `left` entries were still loaded.
    pub(super) fn adapt_page(&mut self, left: usize, keeps_up: bool) {
        let (page, loaded, bytes) = (self.page(), self.ready.len(), self.loan.bytes());
        let was_large = 2 * loaded >= page || bytes >= PAGE_BYTES;
        let next_page = match left {
            _ if !self.is_behind || self.loan.is_over() => PAGE,
            0 if keeps_up && was_large => (2 * page).min(LARGE_PAGE),
            _ if 2 * left > page => page / 2,
            _ => page,
        };
        if next_page <= PAGE {
            self.read_ahead = None;
        } else if let Some(message_bytes) = bytes.checked_div(loaded) {
            let ahead = self.read_ahead();
            (ahead.page, ahead.message_bytes) = (next_page, message_bytes);
        }
    }

    /// Returns to small pages.
    pub(super) fn reset_page(&mut self) {
        if let Some(ahead) = &mut self.read_ahead {
            ahead.page = PAGE;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Pace::{self, KeepsUp, Lags};
    use super::super::tests::{delivery, lent, seqs};
    use super::*;
    use crate::session::charge::Room;

    /// Reads a page of an endless queue, and sends it. Returns its size.
    fn read(session: &mut Persistent, pace: Pace) -> usize {
        let Fetch { from, messages, .. } = session.start_fetch(pace).unwrap();
        let next = from + messages as u64;
        session.take_fetched((from..next).map(delivery).collect(), next, true, pace);
        assert!(seqs(session).into_iter().eq(from..next));
        messages
    }

    #[test]
    fn pages_grow_only_for_a_client_that_waits_for_them() {
        let room = Room::of(64 << 20);
        let mut session = lent(1, &room);
        assert_eq!([Lags; 3].map(|it| read(&mut session, it)), [192; 3]);
        let pages = [KeepsUp; 6].map(|it| read(&mut session, it));
        assert_eq!(pages, [192, 384, 768, 1536, 3072, 3072]);
        session.start_fetch(KeepsUp);
        assert!(session.held_bytes() > 3072 * LENT_OVERHEAD_BYTES);
        session.fetch_failed();
        assert_eq!((room.used(), read(&mut session, KeepsUp)), (0, 192));
    }

    #[test]
    fn the_larger_pages_of_a_crowd_share_a_quarter_of_the_pool() {
        let room = Room::of(4 << 20);
        let mut crowd: Vec<_> = (0..100).map(|_| lent(1, &room)).collect();
        for session in &mut crowd {
            read(session, KeepsUp);
        }
        let pages = crowd
            .iter_mut()
            .map(|it| it.start_fetch(KeepsUp).unwrap().messages);
        let enlarged: usize = pages.filter(|page| *page > PAGE).sum();
        assert!(enlarged > 0 && enlarged * LENT_OVERHEAD_BYTES <= room.used());
        assert!(room.used() <= 1 << 20);
        drop(crowd);
        assert_eq!(room.used(), 0);
    }

    #[test]
    fn pushes_during_a_read_never_overtake_a_gap_or_a_rewind() {
        let room = Room::of(1 << 20);
        let mut session = lent(1, &room);
        session.start_fetch(KeepsUp);
        session.take_push([2, 3, 5].map(delivery).into_iter(), KeepsUp, |_| true);
        session.take_fetched(vec![delivery(1), delivery(2)], 3, true, KeepsUp);
        session.pass();
        assert_eq!(seqs(&mut session), [2, 3]);
        assert_eq!(session.start_fetch(KeepsUp).unwrap().from, 4);
        session.take_push([delivery(6)].into_iter(), KeepsUp, |_| true);
        assert!(session.rewind());
        session.take_fetched(vec![delivery(4), delivery(5)], 6, true, KeepsUp);
        assert_eq!(room.used(), 0);
        assert_eq!(session.start_fetch(KeepsUp).unwrap().from, 1);
    }
}
