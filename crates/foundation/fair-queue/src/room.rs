//! Bounds a queue so that no tenant can fill it.

use bifrust_model::TenantNumber;
use hashbrown::HashMap;

use crate::Key;

/// A number of items, and their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Number of items.
    pub items: usize,
    /// Their size in bytes.
    pub bytes: usize,
}

impl Usage {
    /// Adds both numbers.
    pub fn add(&mut self, other: Self) {
        self.items += other.items;
        self.bytes += other.bytes;
    }

    fn subtract(&mut self, other: Self) {
        self.items = self.items.saturating_sub(other.items);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }
}

/// A limit that lanes share. A lane may hold as much as is still free: a single lane gets half of
/// the space, two get a third each, and a new lane always finds some.
#[derive(Debug)]
pub struct Room<K = TenantNumber> {
    limit: Usage,
    used: Usage,
    lanes: HashMap<K, Usage>,
}

impl<K: Key> Room<K> {
    /// A room in which nothing is used.
    pub fn new(limit: Usage) -> Self {
        Self {
            limit,
            used: Usage::default(),
            lanes: HashMap::new(),
        }
    }

    /// The space that all lanes hold.
    pub fn used(&self) -> Usage {
        self.used
    }

    /// Takes space whether there is any or not.
    pub fn add(&mut self, lane: K, usage: Usage) {
        self.used.add(usage);
        self.lanes.entry(lane).or_default().add(usage);
    }

    /// Takes space for one item; false if there is none.
    pub fn take(&mut self, lane: K, bytes: usize) -> bool {
        let held = self.lanes.get(&lane).copied().unwrap_or_default();
        let free = Usage {
            items: self.limit.items.saturating_sub(self.used.items),
            bytes: self.limit.bytes.saturating_sub(self.used.bytes),
        };
        // An item larger than any share is accepted if its lane is empty and half of the space is
        // free.
        let is_first = held.items == 0 && self.used.bytes <= self.limit.bytes / 2;
        if held.items >= free.items || (held.bytes + bytes > free.bytes && !is_first) {
            return false;
        }
        let one = Usage { items: 1, bytes };
        self.lanes.entry(lane).or_default().add(one);
        self.used.add(one);
        true
    }

    /// Gives space back.
    pub fn give(&mut self, lane: K, usage: Usage) {
        self.used.subtract(usage);
        if let Some(held) = self.lanes.get_mut(&lane) {
            held.subtract(usage);
            if held.items == 0 {
                self.lanes.remove(&lane);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: TenantNumber = TenantNumber(1);
    const B: TenantNumber = TenantNumber(2);

    fn room(items: usize, bytes: usize) -> Room {
        Room::new(Usage { items, bytes })
    }

    #[test]
    fn one_lane_fills_half_and_leaves_room_for_newcomers() {
        let mut room = room(100, 1 << 20);
        let taken = |room: &mut Room, lane| (0..200).filter(|_| room.take(lane, 1)).count();
        assert_eq!(taken(&mut room, A), 50);
        assert_eq!(taken(&mut room, B), 25);
        assert!(room.take(TenantNumber(3), 1));
    }

    #[test]
    fn a_huge_item_is_accepted_only_while_half_of_the_space_is_free() {
        let mut room = room(100, 1_000);
        assert!(room.take(A, 5_000));
        assert!(!room.take(A, 1));
        assert!(!room.take(B, 1));
        let huge = Usage {
            items: 1,
            bytes: 5_000,
        };
        room.give(A, huge);
        assert_eq!(room.used(), Usage::default());
        assert!(room.take(B, 1));
    }
}
