//! Seeds whose network flaps: one node after the other loses its TCP connections for long enough to close its clients.

use std::ops::Range;
use std::time::Duration;

use bifrust_sim_kv::{Broken, Fault, Plan, Planned, World};

use crate::brokers::Brokers;
use crate::fitness::has_sick_nodes;
use crate::rollback::goes_back;

/// A range of their own, so that the plans of all other seeds stay as they are.
const SEEDS: Range<u64> = 3_000_000_000..3_001_000_000;

fn flaps(seed: u64) -> bool {
    SEEDS.contains(&seed) && has_sick_nodes(seed) && !goes_back(seed)
}

/// Replaces the faults of a plan, apart from those that come with the last messages.
pub(crate) fn add_to(plan: &mut Plan, seed: u64) {
    if !flaps(seed) {
        return;
    }
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x666c_6170);
    plan.faults.retain(|it| it.from > plan.calm);
    let (mut from, mut node) = (Duration::from_secs(3), rng.usize(0..plan.nodes));
    loop {
        let until = from + Duration::from_millis(rng.u64(7_000..8_000));
        if until > plan.calm {
            return;
        }
        let fault = Fault::BlockedTcp(node);
        plan.faults.push(Planned { from, until, fault });
        from = until + Duration::from_millis(rng.u64(2_000..=4_000));
        node = (node + rng.usize(1..plan.nodes)) % plan.nodes;
    }
}

impl Brokers {
    /// Checks that each node of a series serves again before the next one closes its clients.
    pub(crate) fn check_flapping(&self, world: &World) -> Result<(), Broken> {
        if !flaps(self.seed) || world.now() > world.plan().calm {
            return Ok(());
        }
        let programs = self.programs.iter().flatten();
        let closed = programs.filter(|it| it.watch.observed.closes_clients);
        let closed: Vec<_> = closed.map(|it| it.running.node).collect();
        self.count(|summary| summary.has_flapped |= !closed.is_empty());
        if closed.len() > 1 {
            let what = format!("the nodes {closed:?} refuse clients");
            return Err(("nodes whose links work serve clients", what));
        }
        Ok(())
    }
}
