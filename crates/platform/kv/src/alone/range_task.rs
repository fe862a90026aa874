//! A range on its worker thread. Each turn takes new commands from the queue, forms a batch with a fair share
//! for each tenant, writes it, and delivers replies and effects.

use std::sync::Arc;

use bifrust_fair_queue::{Admission, Admitted, Usage};
use bifrust_storage::{Store, WriteBatch};

use crate::alone::range::Range;
use crate::alone::worker::{AfterTurn, Bell, Hosted, Pace};
use crate::alone::writer::LockedWriter;
use crate::counts::Counters;
use crate::queue::Queue;
use crate::queue::outbox::{Outbox, Synced};
use crate::queue::proposal::Replies;
use crate::queue::submissions::{Pending, Submissions};
use crate::{Config, Coprocessor, ExecuteError, gather_wakes};

pub(crate) struct RangeTask<C: Coprocessor> {
    pub(crate) range: Range<C>,
    pub(crate) writer: Arc<LockedWriter>,
    pub(crate) submissions: Arc<Submissions<C>>,
    pub(crate) outbox: Arc<Outbox<C::Effect>>,
    pub(crate) store: Store,
    pub(crate) bell: Bell,
    pub(crate) config: Arc<Config>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) queue: Queue<C>,
    pub(crate) admission: Admission,
    pub(crate) has_failed: bool,
}

impl<C: Coprocessor> Hosted for RangeTask<C> {
    fn turn(&mut self, pace: Pace) -> AfterTurn {
        if pace == Pace::Gather && self.queue.lanes.is_empty() && self.outbox.gather() {
            match self.submissions.pending() {
                Pending::Nothing | Pending::TooFew => return AfterTurn::Idle,
                Pending::Enough => {}
            }
        }
        self.submissions.take(&mut self.queue.arrivals);
        let (commands_max, bytes_max) =
            (self.config.batch_commands_max, self.config.batch_bytes_max);
        let mut admitted = Vec::new();
        if pace == Pace::Gather {
            self.submissions.set_awaits_window(true);
            admitted = (self.queue).build_admitted(commands_max, bytes_max, &mut self.admission);
            (self.submissions).set_awaits_window(!self.queue.lanes.is_empty());
        } else {
            self.queue.build(commands_max, bytes_max);
        }
        if self.queue.batch.is_empty() {
            return AfterTurn::Idle;
        }
        self.submissions.release(self.queue.freed.drain(..));
        while !self.has_failed && !self.queue.batch.is_empty() {
            self.apply(&mut admitted);
        }
        for proposal in self.queue.batch.drain(..) {
            proposal.done.call(Err(ExecuteError::Stopping));
        }
        if self.queue.lanes.is_empty() {
            AfterTurn::Idle
        } else {
            AfterTurn::More
        }
    }

    fn close(&mut self) {
        self.submissions.close();
    }

    fn store_deferred(&mut self) {
        // After an error, the next start applies the log.
        let _ = self.writer.catch_up();
    }

    fn fail(&mut self, what: &str) {
        self.has_failed = true;
        self.submissions.close();
        (self.config.on_fatal)(&format!("service {:?}: {what}", C::NAME));
        while self.turn(Pace::Drain) == AfterTurn::More {}
    }
}

impl<C: Coprocessor> RangeTask<C> {
    /// If the batch waits for a sync, it keeps `admitted` until then.
    fn apply(&mut self, admitted: &mut Vec<Admitted>) {
        let enough = Usage {
            items: self.config.batch_rows_max,
            bytes: self.config.batch_bytes_max.saturating_mul(4),
        };
        // On a full disk, deleted rows must free their space.
        let may_defer = self.store.admits_writes();
        let writer = self.writer.clone();
        let written = writer.write(|writer| {
            let (read, proposals) = (self.store.read(), &mut self.queue.batch);
            let waiting = proposals.len();
            let applied = self.range.apply(read, writer, proposals, enough, may_defer);
            self.counters.batch(waiting - proposals.len());
            let applied = applied.map_err(|error| format!("cannot apply commands: {error}"))?;
            let written = if applied.durable.is_empty() {
                // While a sync is outstanding, such a batch must not hide that the disk has stalled.
                if self.outbox.is_synced() {
                    self.submissions.progress.note_stored();
                }
                let written = self.store.write_unsynced(applied.batch);
                written.map(|()| applied.effects)
            } else {
                self.outbox.begin(applied.effects);
                let written =
                    self.write_durable(applied.batch, applied.durable, std::mem::take(admitted));
                written.map(|()| Vec::new())
            };
            // After an error, the dropped replies report that the outcome is unknown.
            let effects =
                written.map_err(|error| format!("cannot write a batch of commands: {error}"))?;
            Ok::<_, String>((effects, applied.at_once))
        });
        match written {
            Ok((effects, replies)) => {
                self.outbox.at_once(effects);
                gather_wakes(|| replies.give());
            }
            Err(what) => self.fail(&what),
        }
    }

    fn write_durable(
        &self,
        batch: WriteBatch,
        replies: Replies<C>,
        admitted: Vec<Admitted>,
    ) -> Result<(), bifrust_storage::StorageError> {
        let unsynced = Unsynced {
            outbox: self.outbox.clone(),
            submissions: self.submissions.clone(),
            bell: self.bell.clone(),
            admitted,
            has_synced: false,
        };
        let done = move || {
            gather_wakes(|| {
                unsynced.synced(); // Before the replies, so that the next batch is built meanwhile.
                replies.give();
            });
        };
        self.store.write(batch, Box::new(done))
    }
}

/// A batch that waits for its sync.
struct Unsynced<C: Coprocessor> {
    outbox: Arc<Outbox<C::Effect>>,
    submissions: Arc<Submissions<C>>,
    bell: Bell,
    admitted: Vec<Admitted>,
    has_synced: bool,
}

impl<C: Coprocessor> Unsynced<C> {
    fn synced(mut self) {
        self.has_synced = true;
        let synced = self.outbox.synced();
        self.submissions.progress.note_stored();
        self.admitted.clear();
        if synced == Synced::Wake || self.submissions.awaits_window() {
            self.bell.ring();
        }
    }
}

impl<C: Coprocessor> Drop for Unsynced<C> {
    /// If the store failed before the sync, wakes the range, whose next write then reports the error.
    fn drop(&mut self) {
        if !self.has_synced {
            self.outbox.lost();
            self.admitted.clear();
            self.bell.ring();
        }
    }
}
