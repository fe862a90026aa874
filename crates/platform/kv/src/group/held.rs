//! What a group knows of its [held log](crate::rows::held), and how a leader sends entries from it.
//!
//! The `raft` crate asks for entries while it handles a message, when the disk is out of reach. For held entries it gets
//! none, and sends an empty append, whose answer shows whether earlier ones were lost. The replica's turn then reads a
//! page and has the crate send it at once, so no page stays in memory.

use std::collections::VecDeque;
use std::ops::Range;

use raft::ProgressState;

use super::{Entry, Group, Position, entry};
use crate::config::Replication;
use crate::rows::held::Segment;

/// Most entries in a segment.
const SEGMENT_ENTRIES_MAX: u64 = 1_024;

/// Bytes that the row of an entry takes beside its body.
const ROW_OVERHEAD: u64 = 24;

/// Most bytes and entries that a turn reads for one follower.
const PAGE_BYTES_MAX: usize = 512 << 10;
const PAGE_ENTRIES_MAX: u64 = 4_096;

/// Bytes of pages that a follower may leave unacknowledged. That is half of a link's room, which heartbeats need too.
const WINDOW_BYTES: usize = 3 * PAGE_BYTES_MAX;

#[derive(Default)]
pub(super) struct HeldLog {
    segments: VecDeque<Segment>,
    bytes: u64,
}

impl HeldLog {
    pub(super) fn new(segments: Vec<Segment>) -> Self {
        Self {
            bytes: segments.iter().map(|one| one.bytes).sum(),
            segments: segments.into(),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn first(&self) -> Option<&Segment> {
        self.segments.front()
    }

    /// Term of a held entry, or of the entry before the first one.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        let at = self.segments.partition_point(|one| one.last.index < index);
        let Segment { before, last, .. } = self.segments.get(at)?;
        let is_before = index == before.index;
        (index >= before.index).then_some(if is_before { before.term } else { last.term })
    }

    /// Adds the entry that follows `before`, and returns its segment.
    pub(super) fn push(
        &mut self,
        before: Position,
        last: Position,
        bytes: usize,
        segment_bytes: u64,
    ) -> Segment {
        let bytes = bytes as u64 + ROW_OVERHEAD;
        let open = self.segments.pop_back_if(|one| {
            one.last.term == last.term
                && one.bytes < segment_bytes
                && one.entries() < SEGMENT_ENTRIES_MAX
        });
        let segment = Segment {
            before: open.map_or(before, |one| one.before),
            last,
            bytes: open.map_or(0, |one| one.bytes) + bytes,
        };
        self.bytes += bytes;
        self.segments.push_back(segment);
        segment
    }

    pub(super) fn pop(&mut self) -> Option<Segment> {
        let segment = self.segments.pop_front()?;
        self.bytes -= segment.bytes;
        Some(segment)
    }
}

/// Held entries that a follower can take now.
pub(crate) struct PageRequest {
    pub(crate) replica: u64,
    pub(crate) indexes: Range<u64>,
    pub(crate) bytes_max: usize,
    /// Whether the follower has yet to confirm where its log ends.
    pub(crate) is_probe: bool,
}

impl Group {
    /// Size of the held log.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.raw.store().held.bytes()
    }

    /// The next page to read for a follower, if this replica leads.
    pub(crate) fn wanted_page(&self, config: &Replication) -> Option<PageRequest> {
        let (raft, log) = (&self.raw.raft, self.raw.store());
        let oldest = log.held.first().filter(|_| self.leads())?;
        let held = oldest.before.index + 1..log.before().index + 1;
        let bytes_max = config.message_bytes_max.clamp(1, PAGE_BYTES_MAX);
        let waiting = raft.prs().iter().filter(|(id, one)| {
            let has_room = !one.is_paused() && one.ins.count() < WINDOW_BYTES / bytes_max;
            **id != raft.id && held.contains(&one.next_idx) && has_room
        });
        let (id, progress) = waiting.min_by_key(|(id, one)| (one.ins.count(), **id))?;
        let is_probe = progress.state == ProgressState::Probe;
        let end = progress.next_idx + if is_probe { 1 } else { PAGE_ENTRIES_MAX };
        Some(PageRequest {
            replica: *id,
            indexes: progress.next_idx..end.min(held.end),
            bytes_max,
            is_probe,
        })
    }

    /// Sends the entries that were read for [`Self::wanted_page`].
    pub(crate) fn send_page(&mut self, replica: u64, entries: Vec<Entry>) {
        let convert = |one: Entry| entry::entry(one.index, one.term, one.is_change, one.body);
        self.raw.mut_store().page = entries.into_iter().map(convert).collect();
        self.raw.raft.send_append(replica);
        self.raw.mut_store().page = Vec::new();
    }

    /// Returns to the log for a follower that was told to fetch a snapshot, but turns out to need none. The crate
    /// would wait until the follower has the position of that snapshot.
    pub(super) fn prefer_log(&mut self, replica: u64) {
        let is_within_log = self.raw.raft.prs().get(replica).is_some_and(|one| {
            one.state == ProgressState::Snapshot && one.matched >= self.raw.store().oldest_before()
        });
        if is_within_log {
            self.fetch_failed(replica);
        }
    }
}
