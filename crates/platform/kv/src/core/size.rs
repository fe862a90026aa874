//! Measures ranges and splits those that are too large or too busy.
//!
//! Counting what commands write costs nothing but overestimates the size, since rows are replaced.
//! Only when the count exceeds the limit are the rows themselves read, some with each tick, even
//! while the range sleeps.

use std::collections::BTreeMap;
use std::ops::Bound;

use bifrust_storage::{Direction, Read, StorageError};
use bytes::Bytes;

use super::samples::Samples;
use super::{Core, Event};
use crate::replica::traffic::{Excess, WINDOW_SECONDS};
use crate::{RangeId, SplitError, Status};

/// Rows and bytes that are read per tick, so that commands do not wait long.
const ROWS_MAX: usize = 2_048;
const BYTES_MAX: u64 = 1 << 20;

/// A range is measured again when it may have grown by 1/8.
const GROWTH: u64 = 8;

/// Ticks in a window of traffic.
const WINDOW_TICKS: u32 = WINDOW_SECONDS * 10;

#[derive(Default)]
pub(super) struct Sizes {
    /// Ticks since the last window of traffic ended.
    ticks: u32,
    known: BTreeMap<RangeId, Measured>,
    /// Ranges that are to be split if they have more bytes than this.
    wanted: BTreeMap<RangeId, u64>,
    walk: Option<Walk>,
    pub(super) is_due: bool,
}

/// The size of a range at some time.
struct Measured {
    bytes: u64,
    /// State of the replica at that time.
    status: Status,
}

/// A measurement under way.
struct Walk {
    range: RangeId,
    bytes_max: u64,
    status: Status,
    /// Index of the keyspace in the service's list, and the last key that was read there.
    keyspace: usize,
    after: Option<Bytes>,
    samples: Samples,
}

impl Measured {
    /// Bytes written since the measurement; `None` if a split or a snapshot has replaced the
    /// measured rows.
    fn written_since(&self, status: &Status) -> Option<u64> {
        let is_same =
            (self.status.boundary, self.status.installed) == (status.boundary, status.installed);
        let written = status.written.checked_sub(self.status.written);
        written.filter(|_| is_same)
    }
}

impl Core {
    /// Splits a range that is led here if its rows have more than `bytes_max` bytes. Measuring them
    /// takes a while. If no key is suitable for the split, an event reports it.
    pub fn split_large(&mut self, range: RangeId, bytes_max: u64) {
        let Some(status) = self.status(range).filter(|one| one.is_leading) else {
            return;
        };
        let measured = self.sizes.known.get(&range);
        let is_early = measured.is_some_and(|one| {
            let written = one.written_since(&status);
            written.is_some_and(|written| written < one.bytes / GROWTH)
        });
        let is_running = self
            .sizes
            .walk
            .as_ref()
            .is_some_and(|walk| walk.range == range);
        if !is_early && !is_running {
            self.sizes.wanted.insert(range, bytes_max);
        }
    }

    /// Splits a range that is led here, so that each part gets about half of its work. It stays whole if the
    /// excess has not lasted for 20 s, or if no key divides the work.
    pub fn split_busy(&mut self, range: RangeId, excess: Excess) {
        let Some(status) = self.status(range).filter(|one| one.is_leading) else {
            return;
        };
        let key = self.with(range, |replica| {
            let bounds = &replica.descriptor().bounds;
            (replica.traffic()).split_key(excess, bounds, |key| replica.align_split(key))
        });
        match key
            .flatten()
            .map(|key| self.split(range, status.boundary, &key))
        {
            Some(Ok(_)) => tracing::info!(range = range.0, ?excess, "splitting a busy range"),
            Some(Err(why)) => tracing::debug!(range = range.0, %why, "a busy range is not split"),
            None => {}
        }
    }

    /// The most bytes that the rows of a range can have, if it was measured on this node.
    pub(super) fn bytes_of(&self, range: RangeId, status: &Status) -> Option<u64> {
        let measured = self.sizes.known.get(&range)?;
        Some(measured.bytes + measured.written_since(status)?)
    }

    pub(super) fn tick_sizes(&mut self) {
        let sizes = &mut self.sizes;
        sizes.is_due = sizes.walk.is_some() || !sizes.wanted.is_empty();
        sizes.ticks = (sizes.ticks + 1) % WINDOW_TICKS;
        if sizes.ticks == 0 {
            (self.replicas.values()).for_each(|replica| replica.traffic().end_window());
        }
    }

    /// Reads some more rows.
    pub(super) fn measure(&mut self, read: &dyn Read) {
        if !std::mem::take(&mut self.sizes.is_due) {
            return;
        }
        let (mut rows, mut bytes) = (ROWS_MAX, BYTES_MAX);
        while rows > 0 && bytes > 0 {
            let Some(mut walk) = self.sizes.walk.take().or_else(|| self.next_walk()) else {
                return;
            };
            match self.continue_walk(read, &mut walk, &mut rows, &mut bytes) {
                Ok(true) => self.end_walk(walk),
                Ok(false) => self.sizes.walk = Some(walk),
                Err(error) => {
                    let why = error.to_string();
                    self.stop(walk.range, why);
                }
            }
        }
    }

    fn next_walk(&mut self) -> Option<Walk> {
        loop {
            let (range, bytes_max) = self.sizes.wanted.pop_first()?;
            if let Some(status) = self.status(range) {
                return Some(Walk {
                    range,
                    bytes_max,
                    status,
                    keyspace: 0,
                    after: None,
                    samples: Samples::default(),
                });
            }
        }
    }

    /// Continues a measurement. Returns true at its end: all rows were read, or the replica no
    /// longer leads.
    fn continue_walk(
        &self,
        read: &dyn Read,
        walk: &mut Walk,
        rows: &mut usize,
        bytes: &mut u64,
    ) -> Result<bool, StorageError> {
        *rows -= 1; // An empty range takes time as well.
        let replica = self.replicas.get(&walk.range);
        let Some(replica) = replica.filter(|one| one.status().is_leading) else {
            return Ok(true);
        };
        let bounds = &replica.descriptor().bounds;
        while let Some(ks) = replica.keyspaces().get(walk.keyspace) {
            let (start, end) = bounds.walk();
            let start = match &walk.after {
                Some(after) => Bound::Excluded(&after[..]),
                None => start,
            };
            let waypoint = bounds.waypoint(read, *ks, walk.after.as_deref());
            let end = waypoint.as_deref().map_or(end, Bound::Included);
            let mut last = None;
            for row in read.range(*ks, start, end, Direction::Forward) {
                let (key, value) = row?;
                let size = (key.len() + value.len()) as u64;
                walk.samples.add(&key, size);
                *rows = rows.saturating_sub(1);
                *bytes = bytes.saturating_sub(size);
                last = Some(key);
                if *rows == 0 || *bytes == 0 {
                    break;
                }
            }
            if *rows == 0 || *bytes == 0 {
                walk.after = last.or_else(|| walk.after.take());
                return Ok(false);
            }
            if waypoint.is_some() {
                // The scan may have skipped a whole table of deleted rows, which is enough for one tick.
                (walk.after, *rows) = (waypoint, 0);
                return Ok(false);
            }
            walk.keyspace += 1;
            walk.after = None;
        }
        Ok(true)
    }

    /// All rows of a range were read.
    fn end_walk(&mut self, walk: Walk) {
        let Walk {
            range,
            bytes_max,
            status,
            samples,
            ..
        } = walk;
        let Some(replica) = self.replicas.get_mut(&range) else {
            return;
        };
        let now = replica.status();
        let measured = Measured {
            bytes: samples.bytes,
            status,
        };
        if !now.is_leading || measured.written_since(&now).is_none() {
            return;
        }
        replica.handle_measured(measured.bytes);
        let is_copied = replica.is_copied();
        if measured.bytes > bytes_max {
            let key = self.with(range, |replica| {
                let bounds = &replica.descriptor().bounds;
                samples.key(bounds, |key| replica.align_split(key))
            });
            let Some(key) = key else {
                return; // The replica has stopped.
            };
            if let Some(key) = key {
                // If the split fails, the range is measured again.
                self.sizes.known.remove(&range);
                // The parts of a range that is split during a copy would need further copies.
                if !is_copied && let Err(why) = self.split(range, now.boundary, &key) {
                    self.events.push(Event::SplitRefused { range, why });
                }
                return;
            }
            let why = SplitError::Nowhere;
            self.events.push(Event::SplitRefused { range, why });
        }
        let known = &mut self.sizes.known;
        known.retain(|range, _| self.replicas.contains_key(range));
        known.insert(range, measured);
    }
}
