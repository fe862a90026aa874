//! Clients of new tenants: several nodes ask the registry for the number of the same tenant at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bifrust_model::{Tenant, TenantName, TenantNumber};
use bifrust_sim_kv::{Broken, World};

use crate::brokers::{Brokers, By};

/// Time between two new tenants.
const NEW_EVERY: Duration = Duration::from_secs(3);

/// The tenant of all clients. It is the first one, whose keys are those at which the simulated ranges are split.
pub(crate) fn of_clients() -> TenantName {
    TenantName::new("acme").expect("a tenant's name")
}

/// The numbers that nodes were given.
#[derive(Default)]
pub(crate) struct Numbers {
    by_tenant: BTreeMap<u64, TenantNumber>,
    /// Also has the numbers that a rollback has lost.
    owners: BTreeMap<TenantNumber, u64>,
}

impl Numbers {
    fn note(&mut self, tenant: u64, number: TenantNumber) -> Result<(), Broken> {
        let known = *self.by_tenant.entry(tenant).or_insert(number);
        let is_taken = *self.owners.entry(number).or_insert(tenant) != tenant;
        if known != number || is_taken {
            let what = format!("tenant {tenant} has {number:?}: {:?}", self.owners);
            return Err(("a tenant has one number", what));
        }
        Ok(())
    }

    /// After a rollback, a tenant may get another number, but never the number of another tenant.
    pub(crate) fn forget_names(&mut self) {
        self.by_tenant.clear();
    }

    pub(crate) fn count(&self) -> u64 {
        self.owners.len() as u64
    }
}

impl Brokers {
    /// Two nodes meet a new tenant, and one an earlier tenant. Then the next round is scheduled.
    pub(crate) fn meet_tenants(&mut self, world: &mut World, new: u64) {
        let earlier = world.random().u64(0..=new);
        for tenant in [new, new, earlier] {
            let nodes = world.node_ids().len();
            let node = world.random().usize(0..nodes);
            self.after(world, Duration::ZERO, By::Node(node), move |brokers, _| {
                brokers.meet_tenant(node, tenant);
                Ok(())
            });
        }
        if world.now() < world.plan().quiet {
            self.after(world, NEW_EVERY, By::Client, move |brokers, world| {
                brokers.meet_tenants(world, new + 1);
                Ok(())
            });
        }
    }

    fn meet_tenant(&mut self, node: usize, tenant: u64) {
        let program = self.program_on(node);
        let Some(program) = program.filter(|it| it.registry.known(&of_clients()).is_some()) else {
            return;
        };
        let name = TenantName::new(&format!("tenant-{tenant}")).expect("a tenant's name");
        let outbox = program.outbox.clone();
        let found = move |found: Result<Arc<Tenant>, _>| {
            if let Ok(found) = found {
                outbox.push(move |brokers, _| brokers.numbers.note(tenant, found.number));
            }
        };
        program.registry.tenant(&name, Box::new(found));
    }
}
