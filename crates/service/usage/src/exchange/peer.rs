//! What this node knows of one other node, and what it still has to ask there.

use std::collections::BTreeSet;
use std::time::Instant;

use bifrust_model::TenantNumber;

use super::by_tenant::{ASKED_MAX, LevelsWanted, Position};
use crate::spans::Spans;
use crate::{Counts, Levels};

#[derive(Default)]
pub(super) struct Peer {
    /// The position and the time of the last answer.
    pub(super) known: Option<(Position, Instant)>,
    pub(super) spans: Spans,
    /// What the node has added to the accounts.
    pub(super) levels: Counts,
    /// The tenants whose levels on this node are not known, or were read before `spans` changed.
    pub(super) unknown: BTreeSet<TenantNumber>,
    /// The tenants of which a change may have been missed.
    pub(super) outdated: BTreeSet<TenantNumber>,
    /// The tenants of the request that is under way. There is only one at a time, so answers arrive in order.
    pub(super) asked: Option<Vec<u64>>,
    /// Whether it is time to ask for changes.
    pub(super) is_due: bool,
    /// Whether the last request has failed. No client waits for such a node.
    pub(super) is_failing: bool,
}

impl Peer {
    pub(super) fn has_questions(&self) -> bool {
        !self.is_failing && (!self.unknown.is_empty() || !self.outdated.is_empty())
    }

    /// Whether the node has told the tenant's levels that belong to its spans.
    pub(super) fn has_told(&self, tenant: TenantNumber) -> bool {
        self.known.is_some() && !self.unknown.contains(&tenant)
    }

    pub(super) fn ask(&mut self) -> LevelsWanted {
        let count = if self.is_failing { 0 } else { ASKED_MAX };
        let tenants = self.unknown.iter().chain(&self.outdated).take(count);
        let tenants = Vec::from_iter(tenants.map(|tenant| tenant.0));
        self.asked = Some(tenants.clone());
        LevelsWanted {
            known: self.known.map(|(position, _)| position),
            tenants,
        }
    }

    /// Returns the change.
    pub(super) fn set_levels(&mut self, tenant: TenantNumber, levels: Levels) -> Levels {
        let before = match levels.is_zero() {
            true => self.levels.remove(&tenant),
            false => self.levels.insert(tenant, levels),
        };
        let mut change = -before.unwrap_or_default();
        change += levels;
        change
    }

    pub(super) fn forget(&mut self, tenant: TenantNumber) {
        self.levels.remove(&tenant);
        self.unknown.remove(&tenant);
        self.outdated.remove(&tenant);
    }
}
