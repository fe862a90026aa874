//! Replaces the rows of a replica by a snapshot. The old rows are removed and the staged ones take
//! their place, a limited number in each turn. The progress of this is stored, so that a crash only
//! interrupts it. The old log and progress row stay complete until the last step replaces both.

use std::ops::Bound;

use bifrust_model::record;
use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::{Direction, Keyspace, Read, StorageError, WriteBatch};
use bytes::Bytes;

use super::open::open_group;
use super::outgoing::{RowRecord, RowsRecord, SnapshotNumbers};
use super::perform::Unsynced;
use super::{AfterTurn, Driven, Output, Replica, Stopped};
use crate::config::Replication;
use crate::descriptor::{Descriptor, RangeId};
use crate::group::{AppendAccepted, Body, Position};
use crate::rows::log;
use crate::rows::meta::{self, Progress};
use crate::rows::streams::{self, Streams};
use crate::{Bounds, Coprocessor, ExecuteError, KV_META, KV_STAGING, OpenError};

const VERSION: u8 = 1;

/// Length of the key of a staged piece: its range and number. The key of a single staged row is longer.
const PIECE_KEY_BYTES: usize = 16;

/// How far an installation has come.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Installing {
    /// Position of the last entry whose changes are in the new rows.
    #[prost(message, required, tag = "1")]
    applied: Position,
    /// Whether all old rows are removed.
    #[prost(bool, tag = "2")]
    is_cleared: bool,
    /// Record of the range's descriptor as of that entry.
    #[prost(bytes = "bytes", tag = "3")]
    descriptor: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cleared {
    All,
    Some,
}

/// Where a step ended: the keyspace, and the key up to which rows are removed. Without this, the
/// engine would have to skip all removed rows again in the next step.
pub(super) type Resume = Option<(Keyspace, Option<Bytes>)>;

/// How much one step may still read; other ranges wait for its end.
pub(super) struct Step {
    rows: usize,
    bytes: usize,
    /// Bytes that the step has read.
    taken: usize,
    pub(super) resume: Resume,
}

impl Step {
    pub(super) fn new(config: &Replication, resume: Resume) -> Self {
        Self {
            rows: config.install_rows_max.max(1),
            bytes: config.piece_bytes_max,
            taken: 0,
            resume,
        }
    }

    /// Reads the next rows that are to be removed, up to the limits of the step or a [waypoint](Read::waypoint).
    fn take(
        &mut self,
        read: &dyn Read,
        ks: Keyspace,
        bounds: &Bounds,
    ) -> Result<(Vec<(Bytes, Bytes)>, Cleared), StorageError> {
        let resume = self.resume.take().filter(|(before, _)| *before == ks);
        let after = resume.and_then(|(_, key)| key);
        let waypoint = bounds.waypoint(read, ks, after.as_deref());
        let (start, end) = bounds.walk();
        let start = after.as_deref().map_or(start, Bound::Excluded);
        let end = waypoint.as_deref().map_or(end, Bound::Included);
        let mut taken: Vec<(Bytes, Bytes)> = Vec::new();
        for row in read.range(ks, start, end, Direction::Forward) {
            if self.rows == 0 || self.bytes == 0 {
                // A copy: a slice would keep the engine's whole block in memory.
                let last = taken.last().map(|(key, _)| Bytes::copy_from_slice(key));
                self.resume = Some((ks, last.or(after)));
                return Ok((taken, Cleared::Some));
            }
            let (key, value) = row?;
            self.rows -= 1;
            self.bytes = self.bytes.saturating_sub(key.len() + value.len());
            self.taken += key.len() + value.len();
            taken.push((key, value));
        }
        if waypoint.is_some() {
            self.resume = Some((ks, waypoint));
            return Ok((taken, Cleared::Some));
        }
        Ok((taken, Cleared::All))
    }
}

pub(crate) fn is_under_way(read: &dyn Read, range: RangeId) -> Result<bool, OpenError> {
    Ok(state(read, range)?.is_some())
}

fn state(read: &dyn Read, range: RangeId) -> Result<Option<Installing>, OpenError> {
    let Some(bytes) = read.get(KV_META, &key(range))? else {
        return Ok(None);
    };
    let state = record::decode(bytes, VERSION).map_err(|source| OpenError::Record {
        what: format!("the installation of range {}", range.0),
        source,
    })?;
    Ok(Some(state))
}

/// Starts the installation; all rows are staged.
pub(super) fn begin(batch: &mut WriteBatch, range: RangeId, applied: Position, descriptor: Bytes) {
    let state = Installing {
        applied,
        descriptor,
        is_cleared: planted(Fault::SnapshotKeepsOldRows),
    };
    batch.put(KV_META, key(range), record::encode(VERSION, &state));
}

/// Stages a piece as one row, which costs the engine far less than its rows would. Returns the number of bytes.
pub(super) fn stage_piece(
    batch: &mut WriteBatch,
    range: RangeId,
    piece: u64,
    rows: Vec<RowRecord>,
) -> usize {
    let before = batch.bytes();
    let key = [range.0, piece].map(u64::to_be_bytes).concat();
    batch.put(
        KV_STAGING,
        key,
        record::encode(VERSION, &RowsRecord { rows }),
    );
    batch.bytes() - before
}

/// The rows of a staged piece, or a single row, as a folder of an earlier release may have it.
fn unstage(key: &[u8], value: Bytes) -> Result<Vec<RowRecord>, record::RecordError> {
    if key.len() == PIECE_KEY_BYTES {
        Ok(record::decode::<RowsRecord>(value, VERSION)?.rows)
    } else {
        Ok(vec![record::decode(value, VERSION)?])
    }
}

/// The keys of a range's staged rows.
fn staged_bounds(range: RangeId) -> Bounds {
    let key = |id: u64| Bytes::copy_from_slice(&id.to_be_bytes());
    Bounds {
        start: key(range.0),
        end: range.0.checked_add(1).map(key),
    }
}

/// Whether staged rows may exist. Among many deleted ones, only the steps of [`clear_staged`] find out.
pub(super) fn has_staged_rows(read: &dyn Read, range: RangeId) -> Result<bool, StorageError> {
    let bounds = staged_bounds(range);
    let (_, end) = bounds.walk();
    Ok(bounds.waypoint(read, KV_STAGING, None).is_some()
        || read.seek(KV_STAGING, &bounds.start, end)?.is_some())
}

/// Removes staged rows, up to the limits of the step.
pub(super) fn clear_staged(
    read: &dyn Read,
    range: RangeId,
    step: &mut Step,
    batch: &mut WriteBatch,
) -> Result<Cleared, StorageError> {
    let (rows, cleared) = take_staged(read, range, step)?;
    for (key, _) in rows {
        batch.delete(KV_STAGING, key.to_vec());
    }
    Ok(cleared)
}

fn take_staged(
    read: &dyn Read,
    range: RangeId,
    step: &mut Step,
) -> Result<(Vec<(Bytes, Bytes)>, Cleared), StorageError> {
    step.take(read, KV_STAGING, &staged_bounds(range))
}

impl<C: Coprocessor> Replica<C> {
    /// Runs one step. After the last one the replica continues as if it had just been opened.
    pub(super) fn install(
        &mut self,
        batch_number: u64,
        read: &dyn Read,
        out: &mut Output,
    ) -> Result<AfterTurn, Stopped> {
        let range = self.descriptor.id;
        self.refuse_arrivals(ExecuteError::NotLeader);
        if self.discard_held_log(out) {
            return Ok(AfterTurn::More);
        }
        let Some(mut state) = state(read, range)? else {
            self.reopen(read)?;
            return Ok(AfterTurn::More);
        };
        let Some(mut step) = self.next_step(out) else {
            return Ok(AfterTurn::Idle);
        };
        if !state.is_cleared {
            let bounds = &self.descriptor.bounds;
            let cleared = clear(read, bounds, C::KEYSPACES, &mut step, &mut out.batch)?;
            self.end_step(step, out);
            state.is_cleared = cleared == Cleared::All;
            if state.is_cleared {
                streams::delete(read, range, &mut out.batch)?;
            }
            let row = record::encode(VERSION, &state);
            out.batch.put(KV_META, key(range), row);
            return Ok(AfterTurn::More);
        }
        let (rows, cleared) = take_staged(read, range, &mut step)?;
        self.end_step(step, out);
        for (place, staged) in rows {
            for row in unstage(&place, staged)? {
                self.copy.installed_bytes += (row.key.len() + row.value.len()) as u64;
                // What is in no keyspace of the service is of streams.
                let ks = SnapshotNumbers::of::<C>().keyspace(row.keyspace);
                // Copies: each slice would keep both key and value in memory.
                let (key, value) = (row.key.to_vec(), row.value.to_vec());
                out.batch.put(ks.unwrap_or(KV_META), key, value);
            }
            // A copy: a slice would keep the whole piece in memory.
            out.batch.delete(KV_STAGING, place.to_vec());
        }
        if cleared == Cleared::All {
            self.finish(state, batch_number, read, out)?;
        }
        Ok(AfterTurn::More)
    }

    /// Runs one step of removing the staged rows of a snapshot that was given up.
    pub(super) fn discard_staged(
        &mut self,
        read: &dyn Read,
        out: &mut Output,
    ) -> Result<(), StorageError> {
        if self.has_staged_rows
            && let Some(mut step) = self.next_step(out)
        {
            let cleared = clear_staged(read, self.descriptor.id, &mut step, &mut out.batch)?;
            self.has_staged_rows = cleared == Cleared::Some;
            self.end_step(step, out);
        }
        Ok(())
    }

    /// The limits for a step; `None` if the copy limit of this tick is used up.
    fn next_step(&mut self, out: &Output) -> Option<Step> {
        let may_copy = out.copy_bytes_left > 0;
        may_copy.then(|| Step::new(&self.config.replication, self.resume.take()))
    }

    fn end_step(&mut self, step: Step, out: &mut Output) {
        out.copied(step.taken);
        self.resume = step.resume;
    }

    /// All new rows are in place: replaces the log and the progress row.
    fn finish(
        &mut self,
        state: Installing,
        batch_number: u64,
        read: &dyn Read,
        out: &mut Output,
    ) -> Result<(), Stopped> {
        let range = self.descriptor.id;
        let applied = state.applied;
        let descriptor = Descriptor::decode(state.descriptor)?;
        if !planted(Fault::SnapshotWithoutReplicas) {
            meta::put_descriptor(&mut out.batch, &descriptor);
        }
        let old = meta::progress(read, range)?;
        let entries = log::load(read, range, old.log_first.saturating_sub(1))?;
        log::delete(
            &mut out.batch,
            range,
            old.log_first..old.log_first + entries.len() as u64,
        );
        let mut progress = Progress {
            applied: applied.index,
            term: old.term.max(applied.term),
            log_first: applied.index + 1,
            before_term: applied.term,
            vote: if old.term < applied.term { 0 } else { old.vote },
            commit: applied.index,
            is_blank: false,
        };
        if planted(Fault::SnapshotWithoutIndex) {
            progress = old;
            progress.applied = old.log_first - 1;
            progress.commit = old.log_first - 1;
            progress.term = progress.term.max(applied.term);
        }
        out.batch
            .put(KV_META, meta::progress_key(range), progress.encode());
        out.batch.delete(KV_META, key(range));
        out.needs_sync = true;
        // Promises about the old log are void.
        self.unsynced.clear();
        self.messages.clear();
        let appended = AppendAccepted {
            index: applied.index,
            commit: applied.index,
        };
        let leader = self.group.leader();
        let told = leader.map(|leader| self.message_to(leader, Body::AppendAccepted(appended)));
        self.unsynced.push_back(Unsynced {
            ticks_left: None,
            batch_number,
            ready: 0,
            configuration: descriptor.configuration,
            messages: told.into_iter().collect(),
        });
        Ok(())
    }

    /// Runs one step of deleting a replica that the range no longer includes. Only the note about
    /// its removal stays.
    pub(super) fn delete(
        &mut self,
        read: &dyn Read,
        out: &mut Output,
    ) -> Result<AfterTurn, Stopped> {
        let range = self.descriptor.id;
        self.refuse_arrivals(ExecuteError::NotLeader);
        let Some(mut step) = self.next_step(out) else {
            return Ok(AfterTurn::Idle);
        };
        if let Some(rest) = self.range_without_self() {
            // Otherwise it was noted before a restart.
            meta::note_excluded(&mut out.batch, rest, self.id, true);
        }
        if self.discard_held_log(out) {
            return Ok(AfterTurn::More);
        }
        let bounds = &self.descriptor.bounds;
        // Each of the two scans must run only once, because a step remembers only one position.
        self.has_staged_rows = self.has_staged_rows
            && clear_staged(read, range, &mut step, &mut out.batch)? == Cleared::Some;
        if self.has_staged_rows
            || clear(read, bounds, C::KEYSPACES, &mut step, &mut out.batch)? == Cleared::Some
        {
            self.end_step(step, out);
            return Ok(AfterTurn::More);
        }
        let first = meta::progress(read, range)?.log_first;
        let entries = log::load(read, range, first.saturating_sub(1))?.len() as u64;
        log::delete(&mut out.batch, range, first..first + entries);
        out.batch.delete(KV_META, key(range));
        streams::delete(read, range, &mut out.batch)?;
        meta::delete_replica(&mut out.batch, range);
        self.close();
        Ok(AfterTurn::Deleted)
    }

    /// Continues with the new rows.
    fn reopen(&mut self, read: &dyn Read) -> Result<(), Stopped> {
        let config = &self.config.replication;
        self.descriptor = meta::descriptor(read, self.descriptor.id)?;
        self.handle.move_bounds(&self.descriptor);
        (self.group, self.progress) =
            open_group(read, &self.descriptor, self.id, config, self.seed)?;
        self.applied = self.group.applied_position();
        self.streams = Streams::load(read, self.descriptor.id)?;
        self.coprocessor = (self.make)();
        (self.is_installing, self.has_staged_rows) = (false, false);
        self.installed += 1;
        Ok(())
    }
}

/// Removes the rows of a span of keys, up to the limits of the step.
fn clear(
    read: &dyn Read,
    bounds: &Bounds,
    keyspaces: &[Keyspace],
    step: &mut Step,
    batch: &mut WriteBatch,
) -> Result<Cleared, StorageError> {
    let reached = |ks: &&Keyspace| step.resume.as_ref().is_none_or(|(at, _)| at == *ks);
    let first = keyspaces.iter().position(|ks| reached(&ks)).unwrap_or(0);
    for ks in &keyspaces[first..] {
        let (rows, cleared) = step.take(read, *ks, bounds)?;
        for (key, _) in rows {
            batch.delete(*ks, key);
        }
        if cleared == Cleared::Some {
            return Ok(Cleared::Some);
        }
    }
    Ok(Cleared::All)
}

fn key(range: RangeId) -> Bytes {
    [&b"install/"[..], &range.0.to_be_bytes()].concat().into()
}
