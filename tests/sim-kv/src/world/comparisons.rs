//! The replicas compare their rows all the time. Whatever the faults, they must find no difference.

use std::time::Duration;

use bifrust_kv::{Hashing, Round};

use super::{Event, World};
use crate::check::Broken;

/// Time between two rounds of a node.
pub(super) const ROUND: Duration = Duration::from_millis(700);

/// Time between two checks of a range.
const PERIOD_MS: u64 = 4_000;

impl World {
    /// Gives all running nodes a round, as long as there are clients.
    pub(super) fn round(&mut self) -> Result<(), Broken> {
        if self.now >= self.plan.quiet {
            return Ok(());
        }
        self.after(ROUND, Event::Round);
        self.end_rollback();
        let now_ms = self.now.as_millis() as u64;
        let round = Round {
            now_ms,
            boot_ms: now_ms,
            up: self.node_ids().into_iter().collect(),
            // A check would keep the ranges awake.
            period_ms: self.plan.naps.end(self.now).is_none().then_some(PERIOD_MS),
            ..Round::default()
        };
        for node in 0..self.nodes.len() {
            let is_paused = self.is_paused(node);
            if let Some(life) = self.nodes[node].life.as_mut().filter(|_| !is_paused) {
                life.core.handle_round(&round);
                for mut hashing in std::mem::take(&mut life.hashings) {
                    let digest =
                        std::iter::repeat_with(|| hashing.step()).find_map(Result::transpose);
                    life.core
                        .handle_hashed(&hashing, digest.and_then(Result::ok));
                    self.report.digests += 1;
                }
                self.turns(node)?;
            }
        }
        Ok(())
    }

    /// Keeps snapshots until the next round, while commands change the rows.
    pub(super) fn hash_later(&mut self, node: usize, hashings: &mut Vec<Hashing>) {
        if let Some(life) = &mut self.nodes[node].life {
            life.hashings.append(hashings);
        }
    }
}
