//! What happens later, in order of time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// True time in microseconds since the world began.
pub(super) type Micros = u64;

pub(super) const MS: Micros = 1_000;
pub(super) const SECOND: Micros = 1_000 * MS;

#[derive(Debug)]
pub(super) struct Schedule<E> {
    order: BinaryHeap<Reverse<(Micros, u64)>>,
    events: BTreeMap<u64, E>,
    count: u64,
}

impl<E> Schedule<E> {
    pub(super) fn new() -> Self {
        Self {
            order: BinaryHeap::new(),
            events: BTreeMap::new(),
            count: 0,
        }
    }

    pub(super) fn at(&mut self, at: Micros, event: E) {
        self.order.push(Reverse((at, self.count)));
        self.events.insert(self.count, event);
        self.count += 1;
    }

    pub(super) fn next(&mut self) -> Option<(Micros, E)> {
        let Reverse((at, number)) = self.order.pop()?;
        Some((at, self.events.remove(&number)?))
    }
}
