//! Carries the node's time over restarts.
//!
//! A row says where the node's time and the wall clock stood when the node last ran. The next start goes on from
//! there and adds what the wall clock has advanced since. If that is more than a day and the system does not say
//! that its clock is synchronised, the clock may be wrong, and nothing is added.
//!
//! The oldest data folders have no such row. Their times are those of the wall clock, so the first start takes
//! the wall clock's time, unless that is earlier than everything in the folder.

use std::time::Duration;

use bifrust_model::{Hlc, record};
use bifrust_storage::{Read, StorageError, Store, WriteBatch};
use bifrust_threads::Thread;

use crate::backup::Header;
use crate::clock::Uncounted;
use crate::{Clock, KV_META, OpenError};

const VERSION: u8 = 1;

const KEY: &[u8] = b"last-run";

/// Between two looks at the wall clock.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Between two writes of the row while the wall clock does not jump, on a node without a cluster.
const WRITE_EVERY_MS: u64 = 60_000;

/// Smaller jumps of the wall clock are not written at once.
const JUMP_MS: u64 = 1_000;

/// A node that was off for longer needs a synchronised clock to know it.
const DOUBTFUL_MS: u64 = 24 * HOUR_MS;

/// After this time a clock that is not synchronised is taken as right.
const DOUBTED_MS: u64 = HOUR_MS;

const HOUR_MS: u64 = 3_600_000;

/// 1 January 2025. BifRust is younger, so a clock that shows an earlier time has not been set.
const SET_FROM_MS: u64 = 1_735_689_600_000;

/// Both times at one moment in which the node ran.
#[derive(Clone, Copy, PartialEq, prost::Message)]
struct LastRun {
    #[prost(uint64, tag = "1")]
    node_ms: u64,
    #[prost(uint64, tag = "2")]
    wall_ms: u64,
    #[prost(uint64, tag = "3")]
    uncounted_before_ms: u64,
    #[prost(uint64, tag = "4")]
    uncounted_ms: u64,
    /// Whether the node stopped at this moment. If not, it may have run until the next write was due.
    #[prost(bool, tag = "5")]
    is_last_moment: bool,
}

/// Keeps the row up to date. To be stopped before the store is.
pub struct Timekeeper {
    thread: Thread,
}

impl Timekeeper {
    /// Sets the clock to the node's time and starts the thread that stores it regularly. `last_used` returns the latest
    /// time up to the given one at which clients used the store, or zero. It is only called if the store has no row yet.
    /// A node that shares its data has to [unsettle](Clock::unsettle) the clock first.
    pub fn start(
        store: &Store,
        clock: &Clock,
        last_used: impl Fn(&dyn Read, Hlc) -> Result<Hlc, StorageError>,
    ) -> Result<Self, OpenError> {
        let last = match load(store.read())? {
            Some(last) => last,
            None => LastRun::before_first(clock.wall_ms(), |now| last_used(store.read(), now))?,
        };
        let mut keeper = Keeper::resume(clock.clone(), last);
        write(store, keeper.now())?;
        let store = store.clone();
        let thread = Thread::service("timekeeper", move |stop| {
            while stop.sleep(LOOK_EVERY) {
                if let Some(run) = keeper.look()
                    && write(&store, run).is_err()
                {
                    return; // The store has failed and has said so.
                }
            }
            let last = LastRun {
                is_last_moment: true,
                ..keeper.now()
            };
            let _ = write(&store, last); // As above.
        })?;
        Ok(Self { thread })
    }

    /// Writes the row a last time and ends the thread.
    pub fn stop(self) {
        self.thread.stop();
    }
}

fn load(read: &dyn Read) -> Result<Option<LastRun>, OpenError> {
    let row = read.get(KV_META, KEY)?;
    let last = row.map(|row| record::decode(row, VERSION)).transpose();
    last.map_err(|source| OpenError::Record {
        what: "the time of the last run".to_owned(),
        source,
    })
}

fn write(store: &Store, run: LastRun) -> Result<(), StorageError> {
    let mut batch = WriteBatch::new();
    batch.put(KV_META, KEY, record::encode(VERSION, &run));
    store.write_unsynced(batch)
}

/// Makes the time of a backup that of the node that starts from it.
pub(crate) fn go_on_from(store: &Store, backup: &Header) -> Result<(), StorageError> {
    let (wall_ms, node_ms) = (backup.made_ms, backup.node_ms);
    let run = LastRun {
        node_ms: if node_ms == 0 { wall_ms } else { node_ms },
        wall_ms,
        is_last_moment: true,
        ..LastRun::default()
    };
    write(store, run)
}

impl LastRun {
    /// Where a store without a row starts: at the wall clock's time, or at the latest stored one if all are later.
    fn before_first(
        wall_ms: u64,
        last_used: impl Fn(Hlc) -> Result<Hlc, StorageError>,
    ) -> Result<Self, StorageError> {
        let mut node_ms = wall_ms;
        // Times before 2025 are from starts whose clock was not set either, so they do not show that it is right now.
        if last_used(Hlc::from_millis(wall_ms))?.millis() < SET_FROM_MS {
            node_ms = node_ms.max(last_used(Hlc(u64::MAX))?.millis());
        }
        Ok(Self {
            node_ms,
            wall_ms,
            ..Self::default()
        })
    }

    /// The latest moment at which the node can have run. No stamp that it stored is later.
    fn latest(self) -> Self {
        if self.is_last_moment {
            return self;
        }
        let unwritten_ms = WRITE_EVERY_MS + LOOK_EVERY.as_secs() * 1_000;
        Self {
            node_ms: self.node_ms + unwritten_ms,
            wall_ms: self.wall_ms + unwritten_ms,
            ..self
        }
    }

    /// How long the node was off, by the wall clock. If that has been set for the first time since the node last ran,
    /// the difference says nothing: it would be decades, and everything would expire.
    fn off_ms(&self, wall_ms: u64) -> u64 {
        if self.wall_ms < SET_FROM_MS && wall_ms >= SET_FROM_MS {
            0
        } else {
            wall_ms.saturating_sub(self.wall_ms)
        }
    }
}

/// What the thread decides, without rows and sleep.
struct Keeper {
    clock: Clock,
    written: LastRun,
    /// The last run before this start, while the time since then is in doubt.
    doubt: Option<LastRun>,
    /// Whether the node takes a cluster's time. It then writes the row with each look: if it is killed and starts with a
    /// wall clock that is behind, the cluster may go on from this row, and would refuse sessions with later stamps.
    is_replicated: bool,
}

impl Keeper {
    fn resume(clock: Clock, last: LastRun) -> Self {
        let off_ms = last.off_ms(clock.wall_ms());
        let is_doubtful = off_ms > DOUBTFUL_MS && !clock.is_synchronised();
        clock.set_uncounted(Uncounted {
            before_ms: last.uncounted_before_ms,
            ms: last.uncounted_ms,
        });
        if is_doubtful {
            clock.set(last.latest().node_ms);
            tracing::warn!(
                "the system clock is {} days later than when this broker last ran, and the system does not report \
                 it as synchronised, so it may be wrong. These days do not count towards the expiry of sessions and \
                 messages until the clock is synchronised, or for one hour at most",
                off_ms / DOUBTFUL_MS
            );
        } else {
            clock.set(last.node_ms + off_ms);
        }
        let mut keeper = Self {
            is_replicated: !clock.is_settled(),
            clock,
            written: last,
            doubt: is_doubtful.then_some(last.latest()),
        };
        keeper.written = keeper.now();
        keeper
    }

    fn now(&self) -> LastRun {
        let uncounted = self.clock.uncounted();
        LastRun {
            node_ms: self.clock.now_ms(),
            wall_ms: self.clock.wall_ms(),
            uncounted_before_ms: uncounted.before_ms,
            uncounted_ms: uncounted.ms,
            is_last_moment: false,
        }
    }

    /// What is to be written, if anything is.
    fn look(&mut self) -> Option<LastRun> {
        let is_settled = self.settle_doubt();
        let now = self.now();
        let passed_ms = now.node_ms.saturating_sub(self.written.node_ms);
        let has_jumped = now.wall_ms.abs_diff(self.written.wall_ms + passed_ms) > JUMP_MS;
        if !self.is_replicated && !is_settled && !has_jumped && passed_ms < WRITE_EVERY_MS {
            return None;
        }
        self.written = now;
        Some(now)
    }

    /// Counts the time since the last run once it is known.
    fn settle_doubt(&mut self) -> bool {
        let Some(last) = self.doubt else {
            return false;
        };
        let ran_ms = self.clock.now_ms().saturating_sub(last.node_ms);
        let is_synchronised = self.clock.is_synchronised();
        if !self.clock.is_settled() || (!is_synchronised && ran_ms < DOUBTED_MS) {
            return false;
        }
        self.doubt = None;
        let since_ms = self.clock.agreed_wall_ms().saturating_sub(last.wall_ms);
        let ms = since_ms.saturating_sub(ran_ms);
        self.clock.set_uncounted(Uncounted {
            before_ms: last.node_ms,
            ms,
        });
        tracing::info!(
            is_synchronised,
            "the system clock now counts as correct: {} hours are added to the age of messages from before this start",
            ms / HOUR_MS
        );
        true
    }
}

#[cfg(test)]
mod tests;
