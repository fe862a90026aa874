//! A backup from the store of a node that is not running.
//!
//! The rows of a range may lack the last entries of its log: a node on its own defers rows, and a follower applies an
//! entry only after it has learned that the entry is committed. Both may have been acknowledged, so they are applied
//! here. That happens in memory, because the node may yet return to a cluster that has replaced these entries.

use std::cell::Cell;
use std::sync::Arc;

use bifrust_model::NodeId;
use bifrust_storage::{Direction, Read, StorageError, Store};
use bytes::Bytes;

use super::part::{Page, Part, Place};
use super::{LocalPart, RangeHeader, Service, Source};
use crate::descriptor::Descriptor;
use crate::rows::changes::Changes;
use crate::rows::streams::Streams;
use crate::rows::{log, meta};
use crate::{Clock, Coprocessor, OpenError, Rows, Wire, replica, stream};

/// Collects the ranges of a store that no node runs on.
pub struct Stopped {
    store: Store,
    rows: Arc<dyn Read>,
    parts: Vec<Box<dyn Part>>,
    incomplete: Vec<&'static str>,
}

impl Stopped {
    /// Begins without any range.
    pub fn new(store: &Store) -> Self {
        Self {
            store: store.clone(),
            rows: store.snapshot().into(),
            parts: Vec::new(),
            incomplete: Vec::new(),
        }
    }

    /// Adds the ranges of a service. `make` creates a coprocessor that has seen no row.
    pub fn add<C: Coprocessor>(&mut self, make: impl Fn() -> C) -> Result<(), OpenError> {
        let node = NodeId(self.store.manifest().node_id.0);
        let ranges = whole_replicas(&*self.rows, C::NAME, node)?;
        // The first key that no range so far has; `None` after the last key.
        let mut next = Some(Bytes::new());
        let mut has_gap = false;
        for range in ranges {
            has_gap |= next.as_ref() != Some(&range.bounds.start);
            next.clone_from(&range.bounds.end);
            let changes = replay(&*self.rows, range.clone(), &make)?;
            self.parts.push(Box::new(Replayed {
                stored: LocalPart::new(self.rows.clone(), Service::of::<C>(), range)?,
                changes: Cell::new(Some(changes)),
            }));
        }
        if has_gap || next.is_some() {
            self.incomplete.push(C::NAME);
        }
        Ok(())
    }

    /// The added services of which the store lacks some ranges, or all.
    pub fn incomplete(&self) -> &[&'static str] {
        &self.incomplete
    }

    /// Starts a backup of the added ranges. `program` is the version of this program, `users` the contents of the
    /// node's users file.
    pub fn back_up(
        self,
        clock: &Clock,
        program: &str,
        users: Option<String>,
    ) -> Result<Source, OpenError> {
        Source::begin(&self.store, clock, self.parts, program, users)
    }
}

/// The ranges of a service in the order of their keys, without those whose rows are being copied or removed.
fn whole_replicas(
    read: &dyn Read,
    service: &str,
    node: NodeId,
) -> Result<Vec<Descriptor>, OpenError> {
    let mut whole = Vec::new();
    for id in meta::ranges(read, service)? {
        let range = meta::descriptor(read, id)?;
        let (excluded, is_obsolete) = meta::excluded_replica(read, id)?;
        let is_kept = (range.on(node)).is_some_and(|own| !is_obsolete || own.id > excluded);
        if is_kept && !meta::progress(read, id)?.is_blank && !replica::is_installing(read, id)? {
            whole.push(range);
        }
    }
    whole.sort_by(|a, b| a.bounds.start.cmp(&b.bounds.start));
    Ok(whole)
}

/// Applies the entries of a range's log that are not in its rows, by the rules of a replica. Returns the changed rows.
fn replay<C: Coprocessor>(
    read: &dyn Read,
    mut range: Descriptor,
    make: impl Fn() -> C,
) -> Result<Changes, OpenError> {
    let id = range.id;
    let (mut coprocessor, mut streams) = (make(), Streams::load(read, id)?);
    let mut rows = Rows::new(read, C::KEYSPACES);
    rows.narrow(range.bounds.clone());
    for stored in log::load(read, id, meta::progress(read, id)?.applied)? {
        let index = stored.index;
        let unreadable = |source| OpenError::Record {
            what: format!("log entry {index} of range {}", id.0),
            source,
        };
        let entry = log::read(stored.body).map_err(unreadable)?;
        if let Some(change) = entry.change {
            // A range refuses to split during a change of its replicas.
            range.is_joint = Descriptor::decode(change).map_err(unreadable)?.is_joint;
            continue;
        }
        // The rows that split off stay in this part of the backup. Their later commands are in another log.
        if let Some(split) = entry.split
            && let Ok((before, _)) = range.split(&split)
            && coprocessor.prepare_split(&mut rows, &split.key)
        {
            coprocessor.split(&mut rows, &split.key);
            (coprocessor, range) = (make(), before);
            rows.narrow(range.bounds.clone());
        }
        if entry.boundary.max(1) != range.boundary {
            continue;
        }
        coprocessor.handle_position(index - 1, &range.bounds);
        for (bytes, mark) in entry.commands.into_iter().zip(stream::marks(&entry.runs)) {
            if mark.is_none_or(|mark| streams.admit(mark, index).is_ok()) {
                let command = C::Command::decode(bytes).map_err(unreadable)?;
                coprocessor.apply(&mut rows, command, &mut Vec::new());
            }
        }
        coprocessor.write_changes(&mut rows);
    }
    Ok(rows.into_changes()?)
}

/// The stored rows of a range, hidden by what the rest of its log has changed.
struct Replayed {
    stored: LocalPart,
    /// `None` after a page could not be read.
    changes: Cell<Option<Changes>>,
}

impl Part for Replayed {
    fn header(&self) -> RangeHeader {
        self.stored.header()
    }

    fn page(&self, from: Place, bytes: usize) -> Result<Page, StorageError> {
        let changes = self.changes.take().ok_or(StorageError::Closed)?;
        let rows = Rows::with(self.stored.rows(), changes);
        let page = self.stored.page_of(from, bytes, |ks, start, end| {
            Box::new(rows.range(ks, start, end, Direction::Forward).map(Ok))
        });
        self.changes.set(Some(rows.into_changes()?));
        page
    }
}

#[cfg(test)]
mod tests;
