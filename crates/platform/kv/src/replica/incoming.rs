//! Receives a snapshot. Its rows are staged until all pieces have arrived; then they replace the
//! old ones (`install.rs`).

use bifrust_model::NodeId;
use bifrust_planted::{planted, ranges::Fault};
use bifrust_storage::{KEY_BYTES_MAX, Read};
use bytes::Bytes;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::install::{self, Cleared, Step};
use super::outgoing::{RowRecord, RowsRecord, SnapshotNumbers};
use super::{CopyProgress, Output, Replica, Stopped};
use crate::descriptor::{Descriptor, RangeId};
use crate::group::{
    AppendAccepted, Body, Copying, Fetch, Heartbeat, Message, Piece, Position, mix,
};
use crate::rows::streams;
use crate::{Bounds, Coprocessor};

/// Ticks after which a piece is requested again, and after which the snapshot is given up.
const ASK_AGAIN_TICKS: u32 = 5;
const PATIENCE_TICKS: u32 = 60;

/// The further ticks for which both sides wait before they give up a snapshot at this piece. The more work would be
/// lost, the longer they wait: 30 s from 600 MiB on.
pub(super) fn extra_patience(fetch: Fetch) -> u32 {
    (fetch.number / 8).min(300) as u32
}

pub(super) struct Incoming {
    /// Id of the replica that sends the snapshot.
    from: u64,
    next: Fetch,
    /// Position of the snapshot, known from its first piece.
    applied: Option<Position>,
    /// Whether all rows staged for an earlier snapshot have been removed.
    is_staging_empty: bool,
    piece: Option<Checked>,
    /// The copy limit of this tick is used up; a later tick requests the next piece.
    is_paused: bool,
    silent_ticks: u32,
}

/// A piece that has passed all checks.
struct Checked {
    applied: Position,
    descriptor: Bytes,
    bounds: Bounds,
    rows: Vec<RowRecord>,
    is_last: bool,
}

impl Checked {
    /// Adds the piece to the progress. Only the first estimate of the range's size counts, because the range grows.
    fn count(&self, copy: &mut CopyProgress, range_bytes: Option<u64>) {
        let sizes = self.rows.iter().map(|row| row.key.len() + row.value.len());
        copy.fetched_bytes += sizes.sum::<usize>() as u64;
        copy.total_bytes = if self.is_last {
            Some(copy.fetched_bytes)
        } else {
            (copy.total_bytes.or(range_bytes)).map(|total| total.max(copy.fetched_bytes))
        };
    }

    /// Checks a piece; `None` if it is damaged or does not belong to this replica.
    fn check(piece: Piece, range: RangeId, replica: u64, numbers: SnapshotNumbers) -> Option<Self> {
        let descriptor = Descriptor::decode(piece.descriptor.clone()).ok()?;
        let is_whole = xxh3_64(&piece.rows) == piece.checksum;
        if !is_whole || descriptor.id != range || descriptor.replica(replica).is_none() {
            return None;
        }
        let RowsRecord { rows } = RowsRecord::decode(piece.rows).ok()?;
        let is_possible = |row: &RowRecord| {
            let is_of_stream = row.keyspace == numbers.of_streams;
            is_of_stream && streams::is_key(range, &row.key)
                || numbers.keyspace(row.keyspace).is_some()
                    && (1..=KEY_BYTES_MAX).contains(&row.key.len())
                    && descriptor.bounds.contains(&row.key)
        };
        rows.iter().all(is_possible).then_some(Self {
            applied: piece.applied,
            descriptor: piece.descriptor,
            bounds: descriptor.bounds,
            rows,
            is_last: piece.is_last,
        })
    }
}

impl<C: Coprocessor> Replica<C> {
    /// The leader no longer has the log entries that this replica lacks.
    pub(super) fn handle_snapshot_notice(&mut self, message: &Message, position: Position) {
        // The notice also counts as a heartbeat, since its term may be new here.
        let heartbeat = Message {
            body: Some(Body::Heartbeat(Heartbeat::default())),
            ..*message
        };
        let is_stale = self.group.step(heartbeat).is_err()
            || message.term != self.group.state().term
            || self.group.leads();
        if is_stale {
            return;
        }
        if self.group.has(position) && !planted(Fault::SnapshotOverNewerLog) {
            return self.tell_position(message.from, position);
        }
        // The leader may have missed the end of an earlier copy, and still have the entries after it.
        if self.applied.index > 0 && self.unsynced.is_empty() {
            self.tell_position(message.from, self.applied);
        }
        // A former leader goes on sending its snapshot.
        let is_abandoned = |one: &Incoming| {
            one.from != message.from && one.silent_ticks >= extra_patience(one.next)
        };
        if self.incoming.as_ref().is_none_or(is_abandoned) {
            // A new id: the sender may still hold a snapshot that this replica requested before a
            // restart.
            self.snapshots_requested += 1;
            let snapshot = mix(self.seed ^ self.snapshots_requested);
            self.incoming = Some(Incoming {
                from: message.from,
                next: Fetch {
                    snapshot,
                    number: 0,
                },
                applied: None,
                is_staging_empty: false,
                piece: None,
                is_paused: false,
                silent_ticks: 0,
            });
        }
    }

    pub(super) fn handle_piece(&mut self, from: u64, piece: Piece) {
        if let Some(incoming) = &mut self.incoming
            && incoming.from == from
            && incoming.next == piece.fetch
            && incoming.is_staging_empty
            && incoming
                .applied
                .is_none_or(|applied| applied == piece.applied)
        {
            let (range, numbers) = (self.descriptor.id, SnapshotNumbers::of::<C>());
            let checked = Checked::check(piece, range, self.id, numbers);
            let is_ours = |piece: &Checked| self.descriptor.bounds.covers(&piece.bounds);
            if checked.as_ref().is_none_or(is_ours) || planted(Fault::OverlapsAccepted) {
                incoming.piece = checked;
                return;
            }
            // The snapshot is older than a split that this replica has applied, so some of its rows
            // may belong to another range by now. A new id requests a later snapshot.
            self.snapshots_requested += 1;
            incoming.next = Fetch {
                snapshot: mix(self.seed ^ self.snapshots_requested),
                number: 0,
            };
            (incoming.applied, incoming.is_staging_empty) = (None, false);
        }
    }

    pub(super) fn tick_incoming(&mut self) {
        let Some(incoming) = &mut self.incoming else {
            return;
        };
        incoming.silent_ticks += 1;
        // A new leader may have had the missing entries.
        let is_overtaken = incoming.applied.is_some_and(|at| self.group.has(at))
            && !planted(Fault::SnapshotOverNewerLog);
        if is_overtaken || incoming.silent_ticks >= PATIENCE_TICKS + extra_patience(incoming.next) {
            self.incoming = None; // The leader notices, or there is a new one.
        } else if incoming.is_staging_empty && incoming.silent_ticks.is_multiple_of(ASK_AGAIN_TICKS)
        {
            let (to, next) = (incoming.from, incoming.next);
            self.messages.push(self.message_to(to, Body::Fetch(next)));
        }
    }

    /// Whether this replica has begun to receive a snapshot, or installs one.
    pub(super) fn is_copying(&self) -> bool {
        let has_piece = self
            .incoming
            .as_ref()
            .is_some_and(|one| one.applied.is_some());
        (has_piece || self.is_installing) && !self.is_obsolete
    }

    /// Tells the sender of a heartbeat that this replica is copying, if it is.
    pub(super) fn announce_copy(&mut self, leader: NodeId, heartbeat: &Message) {
        if self.is_copying() {
            let notice = Message {
                term: heartbeat.term, // The replica's own may still be 0.
                ..self.message_to(heartbeat.from, Body::Copying(Copying {}))
            };
            self.copy_notice = Some((leader, notice));
        }
    }

    /// Whether it waits for the next tick to request rows, or to remove staged ones.
    pub(super) fn waits_for_tick(&self) -> bool {
        self.incoming
            .as_ref()
            .map_or(self.has_staged_rows, |one| one.is_paused)
    }

    /// Stages the rows that have arrived. Returns true if this has to go on before any other work.
    pub(super) fn stage(&mut self, read: &dyn Read, out: &mut Output) -> Result<bool, Stopped> {
        let range = self.descriptor.id;
        let Some(incoming) = &mut self.incoming else {
            self.discard_staged(read, out)?;
            return Ok(false);
        };
        if !incoming.is_staging_empty {
            (incoming.silent_ticks, self.copy) = (0, CopyProgress::default());
            let mut step = Step::new(&self.config.replication, self.resume.take());
            let cleared = install::clear_staged(read, range, &mut step, &mut out.batch)?;
            self.resume = step.resume;
            if cleared == Cleared::All {
                incoming.is_staging_empty = true;
                let (to, next) = (incoming.from, incoming.next);
                self.messages.push(self.message_to(to, Body::Fetch(next)));
            }
            return Ok(true);
        }
        if incoming.is_paused && out.copy_bytes_left > 0 {
            incoming.is_paused = false;
            let (to, next) = (incoming.from, incoming.next);
            self.messages.push(self.message_to(to, Body::Fetch(next)));
            return Ok(false);
        }
        let Some(piece) = incoming.piece.take() else {
            return Ok(false);
        };
        piece.count(&mut self.copy, self.holding.range_bytes);
        let bytes = install::stage_piece(&mut out.batch, range, incoming.next.number, piece.rows);
        self.has_staged_rows = true;
        out.copied(bytes);
        incoming.applied = Some(piece.applied);
        incoming.silent_ticks = 0;
        incoming.next.number += 1;
        let (from, next) = (incoming.from, incoming.next);
        if !piece.is_last {
            incoming.is_paused = out.copy_bytes_left == 0;
            if !incoming.is_paused {
                self.messages.push(self.message_to(from, Body::Fetch(next)));
            }
            return Ok(false);
        }
        self.incoming = None;
        // The missing entries may have arrived through the log meanwhile, and the leader may count
        // on them.
        if self.group.has(piece.applied) && !planted(Fault::SnapshotOverNewerLog) {
            self.tell_position(from, piece.applied);
            return Ok(false);
        }
        install::begin(&mut out.batch, range, piece.applied, piece.descriptor);
        self.is_installing = true;
        self.outgoing.clear();
        self.deferred = Default::default();
        Ok(true)
    }

    /// Tells the leader that the log has this entry, unless a crash could still remove it.
    pub(super) fn tell_position(&mut self, leader: u64, position: Position) {
        if !self.group.is_durable(position.index) {
            return; // The leader asks again.
        }
        let appended = AppendAccepted {
            index: position.index,
            commit: self.group.state().commit,
        };
        self.messages
            .push(self.message_to(leader, Body::AppendAccepted(appended)));
    }
}
