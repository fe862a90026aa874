//! A simulated node: its disk survives a crash, its core does not.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bifrust_kv::{Config, Core, Disk, Hashing, OpenError, RangeId};
use bifrust_model::NodeId;
use bifrust_storage::{Engine, Journaled, Read, StorageError};
use parking_lot::MutexGuard;

use crate::service::{Door, Doors, Kind};
use crate::world::guest::{Guest, Program, Running};

pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) disk: NodeDisk,
    pub(crate) life: Option<Life>,
    /// Number of starts.
    pub(crate) starts: u64,
    /// Duration of one tick of the node's clock.
    pub(crate) tick: Duration,
    pub(crate) paused_until: Duration,
    /// When the node is cut off from all others.
    pub(crate) alone: Range<Duration>,
    /// Extra duration of each sync at the moment.
    pub(crate) slow_sync: Duration,
    pub(crate) next_sync_fails: bool,
}

/// The state that a process holds in memory.
pub(crate) struct Life {
    pub(crate) core: Core,
    doors: Doors,
    /// Whether a turn is taking its time. The next one begins at its end.
    pub(crate) is_busy: bool,
    /// Snapshots of checks that wait to be hashed.
    pub(crate) hashings: Vec<Hashing>,
    /// The last turn that waits for a sync.
    pub(crate) wanted: u64,
    /// The turn and the number of batches that the running sync covers.
    pub(crate) syncing: Option<(u64, u64)>,
    /// When the last sync began.
    pub(crate) syncs_since: std::time::Duration,
    pub(crate) synced: u64,
    /// Sum of the terms of the node's replicas at the last sync.
    pub(crate) terms: u64,
    /// The program of a guest.
    pub(crate) program: Option<Program>,
}

impl Life {
    /// Access for clients to the ranges on this node.
    pub(crate) fn doors(&self) -> MutexGuard<'_, BTreeMap<RangeId, Box<dyn Door>>> {
        self.doors.lock()
    }

    /// Whether a replica has reached a new term since the last call.
    pub(crate) fn has_new_term(&mut self) -> bool {
        let status = self
            .core
            .ranges()
            .filter_map(|range| self.core.status(range));
        let terms = status.map(|status| status.term).sum();
        std::mem::replace(&mut self.terms, terms) != terms
    }
}

pub(crate) struct NodeDisk(pub(crate) Arc<Journaled>);

impl Disk for NodeDisk {
    fn read(&self) -> &dyn Read {
        &*self.0
    }

    fn snapshot(&self) -> Box<dyn Read> {
        self.0.snapshot()
    }
}

impl NodeDisk {
    /// Replaces the disk by what a power failure leaves of it.
    pub(crate) fn crash(&mut self, kept: usize) -> Result<(), StorageError> {
        self.0 = Arc::new(self.0.crash(kept)?);
        Ok(())
    }
}

/// The first range of a service.
pub(crate) fn range(service: Kind) -> RangeId {
    RangeId(service as u64 + 1)
}

impl Life {
    /// Opens all replicas of a node from its disk.
    pub(crate) fn begin(
        node: NodeId,
        disk: &NodeDisk,
        services: &[Kind],
        config: Config,
        seed: u64,
    ) -> Result<Self, OpenError> {
        let mut core = Core::new(node, config, seed);
        let doors = Doors::default();
        for service in services {
            service.serve(&mut core, disk.read(), &doors)?;
        }
        Ok(Self::with(core, doors, None))
    }

    /// The same for the services of a guest.
    pub(crate) fn of_guest(
        guest: &mut dyn Guest,
        running: Running,
        node: NodeId,
        disk: &NodeDisk,
        config: Config,
        seed: u64,
    ) -> Result<Self, OpenError> {
        let mut core = Core::new(node, config, seed);
        let program = guest.start(running, &mut core, &disk.0)?;
        Ok(Self::with(core, Doors::default(), Some(program)))
    }

    fn with(core: Core, doors: Doors, program: Option<Program>) -> Self {
        Self {
            core,
            doors,
            is_busy: false,
            hashings: Vec::new(),
            wanted: 0,
            syncing: None,
            syncs_since: std::time::Duration::ZERO,
            synced: 0,
            terms: 0,
            program,
        }
    }
}
