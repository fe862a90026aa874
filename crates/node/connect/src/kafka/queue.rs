//! Records between the consumer and their flow, and the offsets that may be committed.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};

use tokio::sync::Notify;

use crate::flow::Source;
use crate::message::Message;

/// Where a group goes on after a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Next {
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) leader_epoch: Option<i32>,
}

#[derive(Default)]
pub(crate) struct Queue {
    waiting: RefCell<VecDeque<(Message, Next)>>,
    /// An entry for each message that the flow has, oldest first; `None` if its offset no longer counts.
    taken: RefCell<VecDeque<Option<Next>>>,
    /// By partition: acknowledged, and not committed yet.
    acknowledged: RefCell<BTreeMap<i32, Next>>,
    /// Whether the flow has asked for messages and found none.
    is_wanted: Cell<bool>,
    has_messages: Notify,
    pub(super) has_work: Notify,
    pub(super) is_closed: Notify,
}

impl Queue {
    /// Makes the consumer end.
    pub(crate) fn close(&self) {
        self.is_closed.notify_one();
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.is_wanted.get()
    }

    pub(super) fn extend(&self, messages: impl Iterator<Item = (Message, Next)>) {
        let mut waiting = self.waiting.borrow_mut();
        waiting.extend(messages);
        if !waiting.is_empty() {
            self.is_wanted.set(false);
            self.has_messages.notify_one();
        }
    }

    pub(super) fn uncommitted(&self) -> Vec<Next> {
        self.acknowledged.borrow().values().copied().collect()
    }

    /// Lets the group go on at this offset, unless a record of the partition is uncommitted. Returns whether it does.
    pub(super) fn skip_to(&self, partition: i32, offset: i64) -> bool {
        let mut acknowledged = self.acknowledged.borrow_mut();
        let is_meant = |next: &Next| next.partition == partition;
        let is_busy = acknowledged.contains_key(&partition)
            || self.taken.borrow().iter().flatten().any(is_meant)
            || self.waiting.borrow().iter().any(|(_, next)| is_meant(next));
        if !is_busy {
            acknowledged.insert(
                partition,
                Next {
                    partition,
                    offset,
                    leader_epoch: None,
                },
            );
        }
        !is_busy
    }

    /// These offsets need no commit any more. Later ones of their partitions still do.
    pub(super) fn settle(&self, settled: &[Next]) {
        let mut acknowledged = self.acknowledged.borrow_mut();
        for next in settled {
            if acknowledged.get(&next.partition) == Some(next) {
                acknowledged.remove(&next.partition);
            }
        }
    }

    /// Makes sure that no offset so far is committed, because it may belong to a log that Kafka no longer has.
    pub(super) fn forget(&self, is_meant: impl Fn(i32) -> bool) {
        let is_kept = |next: &Next| !is_meant(next.partition);
        self.waiting.borrow_mut().retain(|(_, next)| is_kept(next));
        self.acknowledged
            .borrow_mut()
            .retain(|_, next| is_kept(next));
        for taken in self.taken.borrow_mut().iter_mut() {
            *taken = taken.filter(is_kept);
        }
        self.has_messages.notify_one();
    }

    fn take(&self, messages_max: usize, bytes_max: usize) -> Vec<Message> {
        let (mut waiting, mut taken) = (self.waiting.borrow_mut(), self.taken.borrow_mut());
        let (mut count, mut bytes) = (0, 0);
        for (message, _) in waiting.iter().take(messages_max) {
            bytes += message.weight();
            if count > 0 && bytes > bytes_max {
                break;
            }
            count += 1;
        }
        let hand_out = |(message, next)| {
            taken.push_back(Some(next));
            message
        };
        waiting.drain(..count).map(hand_out).collect()
    }
}

impl Source for Queue {
    async fn receive(&self, messages_max: usize, bytes_max: usize) -> Vec<Message> {
        loop {
            let batch = self.take(messages_max, bytes_max);
            if !batch.is_empty() {
                return batch;
            }
            self.is_wanted.set(true);
            self.has_work.notify_one();
            self.has_messages.notified().await;
        }
    }

    fn acknowledge<'a>(&self, batch: impl IntoIterator<Item = &'a Message>) {
        let mut acknowledged = self.acknowledged.borrow_mut();
        let count = batch.into_iter().count();
        for next in self.taken.borrow_mut().drain(..count).flatten() {
            acknowledged.insert(next.partition, next);
        }
        self.has_work.notify_one();
    }

    fn has_waiting(&self) -> bool {
        !self.waiting.borrow().is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::tests::message;

    fn next((partition, offset): (i32, i64)) -> Next {
        Next {
            partition,
            offset,
            leader_epoch: None,
        }
    }

    fn queue_with(all: &[(i32, i64)]) -> Queue {
        let queue = Queue::default();
        queue.extend(all.iter().map(|it| (message("t", &[]), next(*it))));
        queue
    }

    #[test]
    fn only_offsets_of_acknowledged_messages_are_committed() {
        let queue = queue_with(&[(0, 1), (1, 8), (0, 2), (0, 3)]);
        let (first, second) = (queue.take(2, usize::MAX), queue.take(9, 1));
        assert_eq!(queue.uncommitted(), []);
        queue.acknowledge(&first);
        let committing = queue.uncommitted();
        assert_eq!(committing, [(0, 1), (1, 8)].map(next));
        queue.acknowledge(&second);
        queue.settle(&committing);
        assert_eq!(queue.uncommitted(), [next((0, 2))]);
    }

    #[test]
    fn a_transaction_marker_is_skipped_only_after_the_records_before_it() {
        let queue = queue_with(&[(0, 1)]);
        assert!(!queue.skip_to(0, 2));
        let taken = queue.take(1, usize::MAX);
        assert!(!queue.skip_to(0, 2));
        queue.acknowledge(&taken);
        queue.settle(&queue.uncommitted());
        assert!(queue.skip_to(0, 2));
        assert_eq!(queue.uncommitted(), [next((0, 2))]);
    }

    #[test]
    fn offsets_of_a_log_that_is_gone_are_not_committed() {
        let queue = queue_with(&[(0, 90), (0, 91), (1, 8), (0, 92)]);
        queue.acknowledge(&queue.take(1, usize::MAX));
        let taken = queue.take(2, usize::MAX);
        queue.forget(|partition| partition == 0);
        queue.acknowledge(&taken);
        assert_eq!(queue.uncommitted(), [next((1, 8))]);
        assert!(!queue.has_waiting());
    }
}
