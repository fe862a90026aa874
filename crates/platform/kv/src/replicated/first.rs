//! The first replicas of ranges that nodes share: new ones, those for a restored backup, or the ranges of a node that had no cluster.

use std::ops::Bound::Unbounded;
use std::sync::mpsc;

use bifrust_model::NodeId;
use bifrust_storage::{Direction, Keyspace, StorageError, Store, WriteBatch};

use crate::rows::log;
use crate::rows::meta::{self, Progress};
use crate::{Core, OpenError, RangeId, Replica};

/// Whether the store has ranges of one of these services.
pub fn has_ranges(store: &Store, services: &[&str]) -> Result<bool, OpenError> {
    for service in services {
        if !meta::ranges(store.read(), service)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The replicas of each range of these services, as the store has them. Opens no range, and writes nothing.
pub fn stored_replicas(store: &Store, services: &[&str]) -> Result<Vec<Vec<Replica>>, OpenError> {
    let mut all = Vec::new();
    for service in services {
        for range in meta::ranges(store.read(), service)? {
            all.push(meta::descriptor(store.read(), range)?.replicas);
        }
    }
    Ok(all)
}

/// Whether a store without ranges has rows in these keyspaces that no replica has left behind. Only a restore writes
/// such rows: a backup has no ranges.
pub fn has_restored_rows(store: &Store, keyspaces: &[Keyspace]) -> Result<bool, OpenError> {
    if meta::has_excluded_replicas(store.read())? {
        return Ok(false);
    }
    for ks in keyspaces {
        let mut rows = (store.read()).range(*ks, Unbounded, Unbounded, Direction::Forward);
        if rows.next().transpose()?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Writes the first rows of the ranges of these services, so that this node is their first voter. Does nothing for
/// services that have ranges already. Returns when the rows are durable.
pub fn found(store: &Store, node: NodeId, services: &[&str]) -> Result<(), OpenError> {
    // First, because ranges in a folder without this mark count as those of a single node.
    store.share()?;
    let mut batch = WriteBatch::new();
    for (number, service) in (1..).zip(services) {
        if meta::ranges(store.read(), service)?.is_empty() {
            batch.append(&mut Core::first_rows(RangeId(number), service, &[node]));
        }
    }
    write(store, batch)
}

/// Makes the ranges of a node that had no cluster the first replicas of shared ones. The rows of the services stay as
/// they are. Does nothing for ranges that are shared already, so it can be repeated after a crash. Returns when the
/// changes are durable.
pub fn adopt(store: &Store, services: &[&str]) -> Result<(), OpenError> {
    // First, because a single node must not open what is written next.
    store.share()?;
    let mut batch = WriteBatch::new();
    for service in services {
        for range in meta::ranges(store.read(), service)? {
            let own = meta::progress(store.read(), range)?;
            if own.commit > 0 || own.is_blank {
                continue;
            }
            let entries = log::load(store.read(), range, own.log_first.saturating_sub(1))?;
            let last = entries.last().map_or(own.applied, |entry| entry.index);
            // A replica that joins cannot start from the beginning of this log, which does not name the first
            // replicas. Without the applied entries, it gets a snapshot.
            log::delete(&mut batch, range, own.log_first..own.applied + 1);
            let replicated = if last == 0 {
                Progress::FIRST
            } else {
                Progress {
                    log_first: own.applied + 1,
                    before_term: own.term,
                    commit: last,
                    ..own
                }
            };
            batch.put(
                crate::KV_META,
                meta::progress_key(range),
                replicated.encode(),
            );
        }
    }
    write(store, batch)
}

fn write(store: &Store, batch: WriteBatch) -> Result<(), OpenError> {
    let (tell, told) = mpsc::channel();
    store.write(
        batch,
        Box::new(move || {
            let _ = tell.send(()); // Received below.
        }),
    )?;
    told.recv()
        .map_err(|_| OpenError::Storage(StorageError::Closed))
}
