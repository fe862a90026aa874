//! Effects leave a range in the order of its batches: those of a durable batch after its sync,
//! others at once unless earlier effects still wait.

use std::collections::VecDeque;

use parking_lot::{Mutex, MutexGuard};

type Handler<E> = Box<dyn Fn(Vec<E>) + Send>;

pub(crate) struct Outbox<E> {
    state: Mutex<State<E>>,
}

struct State<E> {
    handler: Handler<E>,
    /// Effects of the batches that wait for their sync, oldest first.
    unsynced: VecDeque<Vec<E>>,
    /// Whether the range wants to be woken when all syncs are complete.
    is_gathering: bool,
}

/// What the range does after a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Synced {
    /// Nothing.
    Quiet,
    /// Continue: it gathered commands until the last sync was complete.
    Wake,
}

impl<E> Outbox<E> {
    pub(crate) fn new(handler: impl Fn(Vec<E>) + Send + 'static) -> Self {
        Self {
            state: Mutex::new(State {
                handler: Box::new(handler),
                unsynced: VecDeque::new(),
                is_gathering: false,
            }),
        }
    }

    /// Registers the effects of a durable batch before it is written.
    pub(crate) fn begin(&self, effects: Vec<E>) {
        self.lock().unsynced.push_back(effects);
    }

    /// The oldest durable batch is synced: delivers its effects.
    pub(crate) fn synced(&self) -> Synced {
        let mut state = self.lock();
        if let Some(effects) = state.unsynced.pop_front() {
            state.hand_over(effects);
        }
        if state.unsynced.is_empty() && std::mem::take(&mut state.is_gathering) {
            Synced::Wake
        } else {
            Synced::Quiet
        }
    }

    /// A durable batch will never be synced, and neither will later ones: drops their effects.
    pub(crate) fn lost(&self) {
        let lost = std::mem::take(&mut self.lock().unsynced);
        drop(lost);
    }

    /// Delivers the effects of a batch that is visible and waits for no sync, behind all earlier
    /// effects.
    pub(crate) fn at_once(&self, mut effects: Vec<E>) {
        if effects.is_empty() {
            return;
        }
        let mut state = self.lock();
        let is_next = state.unsynced.iter().all(Vec::is_empty);
        match state.unsynced.back_mut() {
            Some(last) if !is_next => last.append(&mut effects),
            _ => state.hand_over(effects),
        }
    }

    /// Whether no batch waits for its sync.
    pub(crate) fn is_synced(&self) -> bool {
        self.lock().unsynced.is_empty()
    }

    /// Whether a sync is still running. If so, [`Synced::Wake`] reports the end of the last one.
    pub(crate) fn gather(&self) -> bool {
        let mut state = self.lock();
        state.is_gathering = !state.unsynced.is_empty();
        state.is_gathering
    }

    fn lock(&self) -> MutexGuard<'_, State<E>> {
        self.state.lock()
    }
}

impl<E> State<E> {
    /// Called under the lock, which keeps the order between threads.
    fn hand_over(&self, effects: Vec<E>) {
        if !effects.is_empty() {
            (self.handler)(effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    fn outbox() -> (Outbox<u32>, Arc<Mutex<Vec<u32>>>) {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let sink = seen.clone();
        let outbox = Outbox::new(move |mut effects| sink.lock().append(&mut effects));
        (outbox, seen)
    }

    #[test]
    fn effects_of_a_durable_batch_wait_and_later_ones_wait_behind_them() {
        let (outbox, seen) = outbox();
        outbox.begin(vec![1]);
        outbox.at_once(vec![2]);
        outbox.begin(vec![3]);
        outbox.at_once(vec![4]);
        assert!(seen.lock().is_empty());
        outbox.synced();
        assert_eq!(*seen.lock(), [1, 2]);
        outbox.synced();
        outbox.at_once(vec![5]);
        assert_eq!(*seen.lock(), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn effects_do_not_wait_behind_batches_without_any() {
        let (outbox, seen) = outbox();
        outbox.begin(vec![]);
        outbox.at_once(vec![1]);
        assert_eq!(*seen.lock(), [1]);
    }

    #[test]
    fn the_end_of_the_last_sync_wakes_a_gathering_range_once() {
        let (outbox, _) = outbox();
        assert!(!outbox.gather());
        outbox.begin(vec![]);
        outbox.begin(vec![]);
        assert!(outbox.gather());
        assert_eq!(outbox.synced(), Synced::Quiet);
        assert_eq!(outbox.synced(), Synced::Wake);
        outbox.begin(vec![]);
        assert_eq!(outbox.synced(), Synced::Quiet);
    }
}
