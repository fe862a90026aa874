//! Opens a replica from its stored rows.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bifrust_model::NodeId;
use bifrust_storage::Read;

use super::handle::Handle;
use super::holding::Holding;
use super::leadership::Leadership;
use super::reads::Reads;
use super::sleep::Sleep;
use super::{CopyProgress, Replica, install};
use crate::config::Replication;
use crate::descriptor::{Descriptor, RangeId};
use crate::group::{Group, Position, State, StoredState};
use crate::queue::Queue;
use crate::queue::outbox::Outbox;
use crate::rows::meta::{self, Progress};
use crate::rows::streams::Streams;
use crate::rows::{held, log};
use crate::{Config, Coprocessor, OpenError};

impl<C: Coprocessor> Replica<C> {
    /// Opens the replica of a range on `node`.
    pub(crate) fn open(
        read: &dyn Read,
        range: RangeId,
        node: NodeId,
        config: Arc<Config>,
        seed: u64,
        make: Arc<dyn Fn() -> C + Send + Sync>,
        outbox: Arc<Outbox<C::Effect>>,
    ) -> Result<Self, OpenError> {
        let descriptor = meta::descriptor(read, range)?;
        let own = descriptor.on(node);
        let (excluded, is_obsolete) = meta::excluded_replica(read, range)?;
        let id = own.map_or(excluded, |own| own.id);
        if id == 0 {
            return Err(OpenError::Damaged(format!(
                "range {} does not include a replica on this node",
                range.0
            )));
        }
        let (group, progress) = open_group(read, &descriptor, id, &config.replication, seed)?;
        Ok(Self {
            is_obsolete: is_obsolete && id <= excluded,
            durable_configuration: descriptor.configuration,
            exclusion: None,
            is_installing: install::is_under_way(read, range)?,
            resume: None,
            handle: Handle::new(&config, &descriptor),
            applied: group.applied_position(),
            deferred: Default::default(),
            holding: Holding::new(group.held_bytes() > 0),
            is_commit_urgent: false,
            applied_check: None,
            streams: Streams::load(read, range)?,
            queue: Queue::new(config.weights.clone()),
            descriptor,
            id,
            config,
            seed,
            group,
            coprocessor: make(),
            make,
            outbox,
            proposed: VecDeque::new(),
            reads: Reads::default(),
            sleep: Sleep::default(),
            led_term: 0,
            leadership: Leadership::None,
            progress,
            unsynced: VecDeque::new(),
            messages: Vec::new(),
            node_messages: Vec::new(),
            unknown_senders: BTreeMap::new(),
            ticks: 0,
            leader_known: None,
            campaigns_at_once: false,
            outgoing: BTreeMap::new(),
            incoming: None,
            copy: CopyProgress::default(),
            copy_notice: None,
            has_staged_rows: install::has_staged_rows(read, range)?,
            snapshots_requested: 0,
            installed: 0,
            written: 0,
        })
    }
}

/// Opens the Raft group from its stored rows. Returns the stored progress as well.
pub(super) fn open_group(
    read: &dyn Read,
    descriptor: &Descriptor,
    replica: u64,
    config: &Replication,
    seed: u64,
) -> Result<(Group, Progress), OpenError> {
    let progress = meta::progress(read, descriptor.id)?;
    let mut members = descriptor.clone();
    if progress.is_blank {
        // A replica without rows votes but never starts an election: together with others like it,
        // it could lead a range that has lost its rows.
        members.replicas.retain(|one| one.id != replica);
    }
    let before = Position {
        index: progress.log_first.saturating_sub(1),
        term: progress.before_term,
    };
    let entries = log::load(read, descriptor.id, before.index)?;
    let last = before.index + entries.len() as u64;
    let damaged = |what: String| OpenError::Damaged(format!("range {}: {what}", descriptor.id.0));
    if !(before.index..=progress.commit).contains(&progress.applied) || progress.commit > last {
        return Err(damaged(format!(
            "the log covers entries {} to {last}, but the applied index is {} and the commit index {}",
            before.index, progress.applied, progress.commit
        )));
    }
    let held = held::load(read, descriptor.id)?;
    if !held::ends_at(&held, before) {
        return Err(damaged(format!(
            "the held log has a gap before entry {}",
            progress.log_first
        )));
    }
    let stored = StoredState {
        held,
        before,
        entries,
        state: State {
            term: progress.term,
            vote: progress.vote,
            commit: progress.commit,
        },
        applied: progress.applied,
    };
    let group = Group::open(&members, replica, stored, config, seed)
        .map_err(|error| damaged(error.to_string()))?;
    Ok((group, progress))
}
