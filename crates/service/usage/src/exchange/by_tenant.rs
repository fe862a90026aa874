//! The request with which a node asks another for its changes, and for the levels of single tenants.
//!
//! An answer has absolute levels, not differences, so a lost one does no harm.

use std::time::{Duration, Instant};

use bifrust_model::TenantNumber;
use serde::{Deserialize, Serialize};

use crate::spans::Spans;
use crate::{Ledger, Level, Levels};

/// Maximum number of tenants in a request.
pub const ASKED_MAX: usize = 5_000;

/// Maximum number of changed tenants in an answer.
pub(crate) const CHANGED_MAX: usize = 10_000;

/// Asks a node for the levels of some tenants, and for all that have changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LevelsWanted {
    /// The position of the node's last answer.
    pub(super) known: Option<Position>,
    pub(super) tenants: Vec<u64>,
}

/// How far the history of a node has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) ledger: u64,
    pub(super) round: u64,
    pub(super) epoch: u64,
}

/// Levels of tenants on one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeLevels {
    pub(super) position: Position,
    /// Set if the ledger or its epoch is new to the asking node. Any level may then have changed.
    pub(super) spans: Option<Spans>,
    /// Whether `tenants` has all changes. If not, the asking node asks for each tenant that it follows.
    pub(super) has_changes: bool,
    /// The changed tenants, and those of the request that use something.
    pub(super) tenants: Vec<Row>,
    /// Up to two tenants that have traffic on the node.
    pub(super) active: Vec<u64>,
}

/// Tenant, levels, and the wait for its fan-out in milliseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Row(u64, Vec<i64>, u64);

impl Row {
    pub(super) fn new(tenant: TenantNumber, (levels, wait): (Levels, Duration)) -> Self {
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        // No quota limits the memory of groups, so other nodes do not need the last level.
        let shared = &levels.0[..Level::GroupMemoryBytes as usize];
        Self(tenant.0, shared.to_vec(), wait_ms)
    }

    pub(super) fn tenant(&self) -> TenantNumber {
        TenantNumber(self.0)
    }

    pub(super) fn levels(&self) -> Levels {
        let mut levels = Levels::default();
        (levels.0.iter_mut().zip(&self.1)).for_each(|(level, value)| *level = *value);
        levels
    }

    pub(super) fn wait(&self) -> Duration {
        Duration::from_millis(self.2)
    }
}

impl LevelsWanted {
    /// Asks only for these tenants, of which [`ASKED_MAX`] count.
    pub fn of(tenants: impl IntoIterator<Item = TenantNumber>) -> Self {
        let tenants = tenants.into_iter().take(ASKED_MAX);
        Self {
            known: None,
            tenants: tenants.map(|tenant| tenant.0).collect(),
        }
    }
}

impl NodeLevels {
    /// The levels of each tenant in the answer.
    pub fn tenants(&self) -> impl Iterator<Item = (TenantNumber, Levels)> {
        self.tenants.iter().map(|row| (row.tenant(), row.levels()))
    }
}

impl Ledger {
    /// Answers another node.
    pub fn levels(&self, wanted: &LevelsWanted, now: Instant) -> NodeLevels {
        let book = self.lock();
        let counted = book.usage.counted();
        let position = Position {
            ledger: book.id,
            round: book.round,
            epoch: counted.epoch,
        };
        let known = (wanted.known).filter(|it| (it.ledger, it.epoch) == (book.id, counted.epoch));
        let changed = known.and_then(|known| book.changed_since(known.round));
        let changed = changed.filter(|changed| changed.len() <= CHANGED_MAX);
        let own = |tenant: TenantNumber| (tenant, book.usage.own(tenant, now));
        let asked = wanted.tenants.iter().take(ASKED_MAX);
        let asked = asked.map(|tenant| own(TenantNumber(*tenant)));
        let used = asked.filter(|(_, (levels, wait))| !levels.is_zero() || !wait.is_zero());
        let rows = changed.iter().flatten().copied().map(own).chain(used);
        NodeLevels {
            position,
            spans: known.is_none().then(|| counted.spans()),
            tenants: rows.map(|(tenant, own)| Row::new(tenant, own)).collect(),
            has_changes: changed.is_some(),
            active: book.active.iter().map(|tenant| tenant.0).collect(),
        }
    }
}
