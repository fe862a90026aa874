//! Divides the packet identifiers of a connection between its seats and the session's own messages.
//!
//! A partition gives a loan its identifier, and stores it before the message is sent. So at any moment an identifier must
//! belong to one seat at most, and then to none of the session's own messages. Each seat has a block. The own queue of a
//! persistent session cannot choose its identifiers, so a block moves away when that queue reaches it.

use std::ops::Range;

use bifrust_inbox::IdBlock;

use super::Seats;
use crate::session::window::{Window, packet_id};

/// Blocks consist of units with this many identifiers. The first unit has the invalid identifier 0, and is not used.
const UNIT: usize = 16;
const UNITS: usize = (1 << 16) / UNIT;

/// The identifiers that the session's own messages have.
pub(crate) struct OwnIds<'a> {
    pub(crate) window: &'a Window,
    /// The numbers of the next own message, and of those that an earlier connection may have sent.
    pub(crate) unsent: Range<u64>,
}

impl Seats {
    /// Whether an own message must not have this identifier now.
    #[inline]
    pub(crate) fn reserves(&self, id: u16) -> bool {
        self.is_resuming()
            || self.flights.contains_key(&id)
            || self
                .seats
                .values()
                .any(|seat| seat.ids.contains(id) || seat.former_ids.contains(id))
    }

    /// Has the block with this identifier moved, because an own message needs it.
    pub(crate) fn vacate(&mut self, id: u16) {
        self.seats
            .values_mut()
            .for_each(|seat| seat.must_move |= seat.ids.contains(id));
    }

    /// Finds a free block of this length, or the longest shorter one, far from the next own messages. `variety` differs
    /// between connections, because a client may still know the identifiers of loans that ended while it was away.
    pub(super) fn find_block(&self, len: u16, own: &OwnIds<'_>, variety: u64) -> IdBlock {
        let mut is_used = [false; UNITS];
        let blocks = self
            .seats
            .values()
            .flat_map(|seat| [seat.ids, seat.former_ids]);
        let in_blocks =
            blocks.flat_map(|block| (0..block.len).step_by(UNIT).map(move |at| block.first + at));
        let unsent = own.unsent.clone().take(u16::MAX.into()).map(packet_id);
        for id in in_blocks
            .chain(self.flights.keys().copied())
            .chain(own.window.ids())
            .chain(unsent)
            .chain([0])
        {
            is_used[usize::from(id) / UNIT] = true;
        }
        let skipped = (variety.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as usize % (UNITS / 2);
        let (wanted, next) = (
            usize::from(len).div_ceil(UNIT),
            (usize::from(packet_id(own.unsent.start)) / UNIT + UNITS - skipped) % UNITS,
        );
        let (mut run, mut best) = (0, (0, 0));
        for unit in (0..next).rev().chain((next..UNITS).rev()) {
            run = if is_used[unit] { 0 } else { run + 1 };
            if run > best.1 {
                best = (unit, run);
            }
            if run == wanted {
                break;
            }
        }
        IdBlock {
            first: (best.0 * UNIT) as u16,
            len: (best.1 * UNIT) as u16,
        }
    }
}
