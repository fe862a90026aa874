//! Knows which topics certainly have no row, so that storing a message on a new topic needs no read.

use std::ops::Bound;

use bifrust_kv::Rows;
use bifrust_storage::Direction;
use bytes::Bytes;

use super::META;
use crate::bits::Bits;

/// A replica reads this many keys after each [`WRITES_PER_PAGE`] writes, until it has all. So one that gets few writes
/// spends neither time nor memory on them.
const PAGE_KEYS: usize = 1_024;
const WRITES_PER_PAGE: u32 = 256;

/// Pages after which a replica gives up, because so many keys would set most bits.
const PAGES_MAX: u32 = 1_024;

/// The keys of the meta rows of a range.
#[derive(Default)]
pub(crate) struct Keys {
    /// Has every key that was written since it was made.
    bits: Option<Bits>,
    /// Whether it has all earlier ones too.
    is_complete: bool,
    /// The last of these that was read.
    read_to: Option<Bytes>,
    writes: u32,
}

impl Keys {
    /// For a range whose keys are all [added](Self::add) before its next command.
    pub(super) fn counted() -> Self {
        Self {
            bits: Some(Bits::new()),
            is_complete: true,
            ..Self::default()
        }
    }

    pub(super) fn add(&self, key: &[u8]) {
        if let Some(bits) = &self.bits {
            bits.add(key);
        }
    }

    /// Notes that a key is about to get a row. Returns false if it has none yet.
    pub(super) fn note_write(&mut self, rows: &Rows<'_>, key: &[u8]) -> bool {
        if !self.is_complete && self.writes < PAGES_MAX * WRITES_PER_PAGE {
            self.writes += 1;
            if self.writes.is_multiple_of(WRITES_PER_PAGE) {
                self.read_page(rows);
            }
        }
        let may_be_known = self.bits.as_ref().is_some_and(|bits| bits.add(key));
        may_be_known || !self.is_complete
    }

    fn read_page(&mut self, rows: &Rows<'_>) {
        let bits = self.bits.get_or_insert_with(Bits::new);
        let from = (self.read_to.as_deref()).map_or(Bound::Unbounded, Bound::Excluded);
        let page = rows.range(META, from, Bound::Unbounded, Direction::Forward);
        let mut keys = page.map(|(key, _)| key).inspect(|key| {
            bits.add(key);
        });
        // A copy, because a slice would keep the engine's block in memory.
        let last = (keys.nth(PAGE_KEYS - 1)).map(|key| Bytes::copy_from_slice(&key));
        drop(keys);
        self.is_complete = last.is_none();
        self.read_to = last;
    }
}
