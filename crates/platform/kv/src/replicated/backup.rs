//! Starts a backup of all ranges of a cluster: from the replicas on this node if it has all, otherwise from the leaders.

use std::sync::Arc;

use super::caught_up::wait_until_caught_up;
use super::{Node, Owner};
use crate::backup::part::Part;
use crate::backup::{LocalPart, Service, Source};
use crate::{Coprocessor, OpenError, Router, Wire};

type Parts = Vec<Box<dyn Part>>;

/// The ranges of one service, whatever the type of its coprocessor. The methods block.
pub(super) trait Ranges: Send + Sync {
    /// Waits until the replicas on this node have everything that was acknowledged.
    fn catch_up(&self, owner: &Owner) -> Result<Service, OpenError>;

    /// Has the leaders keep snapshots.
    fn of_leaders(&self, owner: &Owner) -> Result<Parts, OpenError>;
}

impl<C> Ranges for Router<C>
where
    C: Coprocessor<Reply: Wire, Query: Wire, Answer: Wire>,
{
    fn catch_up(&self, owner: &Owner) -> Result<Service, OpenError> {
        let waits = wait_until_caught_up(self.clone(), owner.driver.clone());
        owner.others.runtime.block_on(waits)?;
        Ok(Service::of::<C>())
    }

    fn of_leaders(&self, owner: &Owner) -> Result<Parts, OpenError> {
        let exported = self.export(&owner.others.runtime, owner.clock.stamp().0);
        exported.map_err(OpenError::Behind)
    }
}

impl Node {
    /// Starts a backup with everything that was acknowledged before the call. Blocks.
    pub(crate) fn back_up(
        &self,
        program: &str,
        users: Option<String>,
    ) -> Result<Source, OpenError> {
        let owner = &*self.owner;
        let services: Vec<_> = (owner.services().iter())
            .map(|hosted| hosted.ranges.clone())
            .collect();
        let parts = match of_this_node(owner, &services) {
            Err(OpenError::NotHere) => of_leaders(owner, &services),
            parts => parts,
        };
        Source::begin(&owner.store, &owner.clock, parts?, program, users)
    }
}

/// Such a backup needs no other node once it has begun.
fn of_this_node(owner: &Owner, services: &[Arc<dyn Ranges>]) -> Result<Parts, OpenError> {
    let nodes = owner.others.cluster.landscape().topology().hosts.len();
    if nodes > usize::from(owner.others.rules.voters.get()) {
        return Err(OpenError::NotHere); // A replica may leave this node at any moment.
    }
    let services = services.iter().map(|ranges| ranges.catch_up(owner));
    let services: Vec<_> = services.collect::<Result<_, _>>()?;
    LocalPart::all(owner.store.snapshot(), &services)
}

fn of_leaders(owner: &Owner, services: &[Arc<dyn Ranges>]) -> Result<Parts, OpenError> {
    // The service that was opened last comes first: its rows refer to those of the others, such as a subscription to
    // its route and its tenant, which must not be older.
    let exported = services.iter().rev().map(|ranges| ranges.of_leaders(owner));
    let exported: Vec<_> = exported.collect::<Result<_, _>>()?;
    Ok(exported.into_iter().rev().flatten().collect())
}
