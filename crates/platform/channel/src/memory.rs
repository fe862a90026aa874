//! The memory that the channels of a node share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Limits the bytes that wait to be sent to other nodes. Live publishes have one limit, and control messages
/// have another one. Clones share the limits.
///
/// One rule limits each queue: a tenant's queue to one node may hold as many bytes as are
/// free. So one queue alone can fill half of the memory, two can fill a third each, and some is always left
/// for others, whether a tenant publishes too much or a node does not answer.
#[derive(Clone, Debug)]
pub struct Memory(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    limit: usize,
    used: AtomicUsize,
}

/// Memory in use, which is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    memory: Memory,
    bytes: usize,
}

impl Memory {
    /// Memory of `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(Inner {
            limit,
            used: AtomicUsize::new(0),
        }))
    }

    /// Bytes in use.
    pub fn used(&self) -> usize {
        self.0.used.load(Ordering::Relaxed)
    }

    /// Bytes that are not in use.
    pub fn free(&self) -> usize {
        self.0.limit.saturating_sub(self.used())
    }

    /// Takes `bytes` for a queue that already holds `queued` bytes. `None` if that is too much.
    pub(crate) fn take(&self, bytes: usize, queued: usize) -> Option<Charge> {
        let limit = self.0.limit;
        let taken = |used: usize| {
            let free = limit.saturating_sub(used);
            (queued.saturating_add(bytes) <= free).then(|| used + bytes)
        };
        let order = Ordering::Relaxed;
        let memory = self.clone();
        let is_taken = self.0.used.try_update(order, order, taken).is_ok();
        is_taken.then(|| Charge { memory, bytes })
    }
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        let used = &self.memory.0.used;
        used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queues_leave_room_for_others() {
        let memory = Memory::new(1200);
        let fill = |queue: &mut Vec<Charge>| {
            while let Some(charge) = memory.take(1, queue.len()) {
                queue.push(charge);
            }
            queue.len()
        };
        let mut queues = [Vec::new(), Vec::new(), Vec::new()];
        assert_eq!(queues.each_mut().map(fill), [600, 300, 150]);
        assert_eq!(memory.free(), 150);
        queues[0].clear();
        assert_eq!(fill(&mut queues[2]), 450);
        assert_eq!(memory.used(), 750);
    }
}
