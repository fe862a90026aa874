//! Divides a node's memory, disk space and speed of copying among its replicas.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bifrust_cluster::Snapshot;

use super::Core;
use crate::fitness::Fitness;
use crate::{CopyProgress, RangeId, Replication};

/// Ticks between two changes of the speed of copies.
const STEP_TICKS: u32 = 10;

/// The highest speed of copies, as a multiple of [`Replication::copy_bytes_per_tick`].
const SPEEDUP_MAX: usize = 8;

/// What the budgets of a node depend on.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// Free bytes of the disk above the floor at which writes stop.
    pub spare_disk_bytes: u64,
    /// Whether any node is unfit, or has just had a slow sync.
    pub is_strained: bool,
}

impl Conditions {
    /// The conditions of a node that sees this landscape.
    pub fn new(spare_disk_bytes: u64, seen: &Snapshot) -> Self {
        let mut fitness = seen
            .hosts
            .keys()
            .filter_map(|node| Fitness::of(seen, *node));
        Self {
            spare_disk_bytes,
            is_strained: fitness.any(|one| !one.is_sound()),
        }
    }
}

impl Default for Conditions {
    /// A node with an empty and fast disk.
    fn default() -> Self {
        Self {
            spare_disk_bytes: u64::MAX,
            is_strained: false,
        }
    }
}

/// What one replica may use.
#[derive(Clone, Copy, Default)]
pub(crate) struct Share {
    /// Memory for applied entries.
    pub(crate) log_bytes: usize,
    /// Memory for deferred rows and their entries.
    pub(crate) deferred_bytes: usize,
    pub(crate) held_disk_bytes: u64,
}

pub(super) struct Budgets {
    conditions: Conditions,
    /// Number of replicas that were awake at the last tick.
    awake: usize,
    held_disk_bytes: u64,
    /// Bytes of snapshot rows that replicas may still write or remove before the next tick.
    pub(super) copy_bytes_left: Arc<AtomicUsize>,
    speedup: usize,
    /// Ticks since the speed has changed, and whether any rows were copied in them.
    ticks: u32,
    has_copied: bool,
}

impl Budgets {
    pub(super) fn new(config: &Replication) -> Self {
        Self {
            conditions: Conditions::default(),
            awake: 1,
            held_disk_bytes: u64::MAX,
            copy_bytes_left: Arc::new(config.copy_bytes_per_tick.into()),
            speedup: 1,
            ticks: 0,
            has_copied: false,
        }
    }

    /// `held` has the size of the held log of each replica that is awake.
    pub(super) fn tick(&mut self, config: &Replication, held: Vec<u64>) {
        self.awake = held.len().max(1);
        // The rest is for rows, and for the compactions that free the space of cut entries.
        self.held_disk_bytes = fair_limit(self.conditions.spare_disk_bytes / 2, held);

        let per_tick = |speedup| config.copy_bytes_per_tick.saturating_mul(speedup);
        self.has_copied |= self.copy_bytes_left.load(Ordering::Relaxed) < per_tick(self.speedup);
        self.ticks = (self.ticks + 1) % STEP_TICKS;
        if self.ticks == 0 {
            let rises = std::mem::take(&mut self.has_copied) && !self.conditions.is_strained;
            let next = if rises {
                self.speedup * 2
            } else {
                self.speedup / 2
            };
            self.speedup = next.clamp(1, SPEEDUP_MAX);
        }
        (self.copy_bytes_left).store(per_tick(self.speedup), Ordering::Relaxed);
    }

    pub(super) fn share(&self, config: &Replication) -> Share {
        // Deferred rows get more, because they save work for each command. Applied entries serve only a follower that lags.
        let quarter = config.memory_bytes / self.awake / 4;
        Share {
            log_bytes: quarter,
            deferred_bytes: 3 * quarter,
            held_disk_bytes: self.held_disk_bytes,
        }
    }
}

/// The highest limit for each of the sizes at which their sum fits into `room`.
fn fair_limit(mut room: u64, mut sizes: Vec<u64>) -> u64 {
    sizes.sort_unstable();
    for (size, left) in sizes.iter().zip((2..=sizes.len() as u64).rev()) {
        if *size > room / left {
            return room / left;
        }
        room -= size;
    }
    room
}

impl Core {
    /// To be called at the start, and then about once per second.
    pub fn handle_conditions(&mut self, conditions: Conditions) {
        self.budgets.conditions = conditions;
    }

    /// Bytes of log entries that this node holds on disk for replicas that lag.
    pub fn held_log_bytes(&self) -> u64 {
        self.replicas.values().map(|one| one.held_bytes()).sum()
    }

    /// The copies that replicas on this node fetch or install.
    pub fn copies(&self) -> Vec<(RangeId, CopyProgress)> {
        let replicas = self.replicas.iter();
        let copies = replicas.filter_map(|(range, one)| Some((*range, one.copy_progress()?)));
        copies.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_speed_up_until_a_node_is_strained() {
        let config = Replication::default();
        let mut budgets = Budgets::new(&config);
        let speeds = [0, 0, 0, 0, 1, 1, 1, 1, 0].map(|strain| {
            budgets.conditions.is_strained = strain == 1;
            for _ in 0..STEP_TICKS {
                budgets.copy_bytes_left.store(0, Ordering::Relaxed);
                budgets.tick(&config, Vec::new());
            }
            budgets.copy_bytes_left.load(Ordering::Relaxed) >> 20
        });
        assert_eq!(speeds, [2, 4, 8, 8, 4, 2, 1, 1, 2]);
    }

    #[test]
    fn only_the_longest_held_logs_are_cut_for_space() {
        assert_eq!(fair_limit(100, vec![]), 100);
        assert_eq!(fair_limit(100, vec![500, 0, 10]), 90);
        assert_eq!(fair_limit(100, vec![500, 60, 10]), 45);
    }
}
