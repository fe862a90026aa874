//! Seeds that begin at the previous cluster version, and raise it while clients are served.

use std::time::Duration;

use bifrust_sim_kv::{Running, World};
use bifrust_versions::{CURRENT, PREVIOUS};

use crate::brokers::Brokers;
use crate::life::has_all_faults;

/// Nodes store a new version within this number of milliseconds of each other.
const SPREAD_MS: u64 = 1_000;

/// The cluster version with which a process starts. Other choices depend on remainders of 2, 3 and 7, so upgrades meet
/// all of them.
pub(crate) fn first_version(seed: u64) -> u16 {
    if seed % 5 == 2 && has_all_faults(seed) {
        PREVIOUS
    } else {
        CURRENT
    }
}

/// When a node raises its version. Clients publish until `quiet`. Separate generators keep the seed's other draws unchanged.
fn raised_at(seed: u64, node: usize, quiet: Duration) -> Duration {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x7570_6772);
    let first = quiet * rng.u32(30..70) / 100;
    let mut of_node = fastrand::Rng::with_seed(rng.u64(..) ^ node as u64);
    first + Duration::from_millis(of_node.u64(0..SPREAD_MS))
}

impl Brokers {
    /// Raises the version of a process if that is due. A process that starts later gets the version with its first tick.
    pub(crate) fn raise_version(&mut self, world: &World, running: Running) {
        let is_due = world.now() >= raised_at(self.seed, running.node, world.plan().quiet);
        if let Some(program) = self.program(running)
            && is_due
            && program.registry.cluster_version() < CURRENT
        {
            program.registry.set_cluster_version(CURRENT);
            self.count(|summary| {
                summary
                    .deliveries_before_upgrade
                    .get_or_insert(summary.deliveries);
            });
        }
    }
}
