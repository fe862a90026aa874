//! A hash table of numbers that stand for entries elsewhere. It keeps a part of each hash, so that it grows without
//! reading the entries, which would be a cache miss or two for each.

use hashbrown::HashTable;

#[derive(Default)]
pub(super) struct Numbers(HashTable<(u32, u32)>);

/// The table uses the lowest and the highest bits of a hash.
fn widen(short: u32) -> u64 {
    u64::from(short).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

impl Numbers {
    pub(super) fn find(&self, hash: u64, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        let short = hash as u32;
        let found = (self.0).find(widen(short), |it| it.0 == short && is_it(it.1));
        found.map(|(_, number)| *number)
    }

    /// Adds a number that is not in the table.
    pub(super) fn insert(&mut self, hash: u64, number: u32) {
        let short = hash as u32;
        (self.0).insert_unique(widen(short), (short, number), |it| widen(it.0));
    }

    pub(super) fn remove(&mut self, hash: u64, number: u32) {
        if let Ok(found) = self.0.find_entry(widen(hash as u32), |it| it.1 == number) {
            found.remove();
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.0.capacity()
    }
}
