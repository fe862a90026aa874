//! What happens later, in order of time.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

/// True time since the simulation began.
pub(super) type True = Duration;

pub(super) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[derive(Debug)]
pub(super) struct Schedule<E> {
    heap: BinaryHeap<Reverse<(True, u64)>>,
    events: BTreeMap<u64, E>,
    count: u64,
}

impl<E> Schedule<E> {
    pub(super) fn new() -> Self {
        Self {
            heap: BinaryHeap::new(),
            events: BTreeMap::new(),
            count: 0,
        }
    }

    pub(super) fn at(&mut self, at: True, event: E) {
        self.heap.push(Reverse((at, self.count)));
        self.events.insert(self.count, event);
        self.count += 1;
    }

    pub(super) fn next(&mut self) -> Option<(True, E)> {
        let Reverse((at, number)) = self.heap.pop()?;
        Some((at, self.events.remove(&number)?))
    }
}
