//! What an operator does to a cluster that serves clients: adds a node, and restarts the nodes one after the other.

use std::ops::Range;
use std::time::Duration;

use bifrust_inbox::Cause;
use bifrust_sim_kv::{Fault, Operator, Plan, Planned, Running, World};

use crate::brokers::{Brokers, By};

/// How long a node moves its clients to others before it is stopped.
const DRAINS_FOR: Duration = Duration::from_secs(3);

/// Pause between two connections that a draining node ends.
const NEXT_CLIENT: Duration = Duration::from_millis(200);

/// A node that is drained and then started again.
#[derive(Clone, Debug)]
pub(crate) struct Restart {
    node: usize,
    drains: Range<Duration>,
}

/// Whether a node joins the cluster of a seed, and nodes are restarted: in half of the seeds with shared groups.
pub(crate) fn is_operated(seed: u64) -> bool {
    seed % 4 == 1
}

/// The restarts of a seed, in order. All nodes have their turn, unless the faults end before.
pub(crate) fn restarts(seed: u64, nodes: usize) -> Vec<Restart> {
    if !is_operated(seed) {
        return Vec::new();
    }
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x6f70_6572);
    let mut from = Duration::from_millis(rng.u64(8_000..20_000));
    let restarts = (0..nodes).map(|node| {
        let drains = from..from + DRAINS_FOR;
        from = drains.end + Duration::from_millis(rng.u64(500..4_000));
        Restart { node, drains }
    });
    restarts.collect()
}

/// Adds the new node and the restarts to a plan.
pub(crate) fn add_to(plan: &mut Plan, seed: u64) {
    if !is_operated(seed) {
        return;
    }
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x6a6f_696e);
    // The last node gets its first replicas after it has joined.
    let joins = Duration::from_millis(rng.u64(5_000..15_000));
    plan.founders = plan.nodes;
    plan.nodes += 1;
    plan.operator = Operator::Busy;
    plan.faults.push(Planned {
        from: Duration::ZERO,
        until: joins,
        fault: Fault::Off(plan.nodes - 1),
    });
    for restart in restarts(seed, plan.nodes) {
        let stops = restart.drains.end;
        if stops < plan.calm {
            let fault = Fault::Crash(restart.node);
            plan.faults.push(Planned {
                from: stops,
                until: stops,
                fault,
            });
        }
    }
}

impl Brokers {
    /// Begins the restarts.
    pub(crate) fn schedule_restarts(&mut self, world: &mut World) {
        for restart in restarts(self.seed, world.plan().nodes) {
            self.after(
                world,
                restart.drains.start,
                By::Node(restart.node),
                move |brokers, world| {
                    brokers.drain(world, restart.node);
                    Ok(())
                },
            );
        }
    }

    /// Whether a node accepts no clients, because it is about to be stopped.
    pub(crate) fn is_draining(&self, node: usize, now: Duration) -> bool {
        let mut restarts = self.restarts.iter();
        restarts.any(|restart| restart.node == node && restart.drains.contains(&now))
    }

    /// Ends one connection after the other. A node without any returns its leases shortly before it stops.
    fn drain(&mut self, world: &mut World, node: usize) {
        if !self.is_draining(node, world.now()) {
            return;
        }
        let soon = world.now() + 2 * NEXT_CLIENT;
        let stops_soon = !self.is_draining(node, soon) && soon < world.plan().calm;
        let program = self.program_on(node);
        if let Some(program) = program
            .as_ref()
            .filter(|one| stops_soon && one.connections.is_empty())
        {
            program.dist.return_leases(Box::new(|()| ()));
        }
        let next: Option<(Running, u32)> =
            program.and_then(|program| Some((program.running, program.next_to_move()?)));
        if let Some((running, number)) = next {
            self.close(world, running, number, Cause::Lost);
        }
        self.after(world, NEXT_CLIENT, By::Node(node), move |brokers, world| {
            brokers.drain(world, node);
            Ok(())
        });
    }
}
