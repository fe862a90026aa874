//! Tiny disks, which the rows of sessions share with other files.

use std::ops::Bound::Unbounded;
use std::time::Duration;

use bifrust_inbox::QueueStandard;
use bifrust_sim_kv::{Kind, World};
use bifrust_storage::{Direction, Headroom};

use crate::program::Program;

/// What a queue may hold although the disk is short of space. A message counts with about 40 bytes.
pub(crate) const TINY_QUEUE: QueueStandard = QueueStandard {
    messages: 6,
    bytes: 400,
    small_bytes: 160,
};

/// Time between two measurements.
const MEASURE_EVERY_MS: u128 = 400;

/// Other files change their size after one in this many measurements.
const CHANGE_ONE_IN: u8 = 6;

/// How long after the last message the other files are deleted.
const TIDY_AFTER: Duration = Duration::from_secs(2);

pub(super) struct Disks {
    total: u64,
    other_files: u64,
}

impl Disks {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            total: fastrand::Rng::with_seed(seed ^ 0x6469_736b).u64(14..30) << 10,
            other_files: 0,
        }
    }

    /// Tells most nodes the space on the fullest disk. The others keep their old figures.
    pub(super) fn step(&mut self, programs: &[Option<Program>], world: &mut World) {
        if !world.now().as_millis().is_multiple_of(MEASURE_EVERY_MS) {
            return;
        }
        let stored = programs.iter().flatten().map(stored).max().unwrap_or(0);
        let unused = self.total.saturating_sub(stored);
        if world.now() > world.plan().quiet + TIDY_AFTER {
            self.other_files = 0;
        } else if world.random().u8(0..CHANGE_ONE_IN) == 0 {
            // The broker acts when less than a third, a sixth and a tenth is free.
            let free_percent = [100, 100, 30, 14, 8, 3, 1, 0][world.random().usize(0..8)];
            self.other_files = unused.saturating_sub(self.total * free_percent / 100);
        }
        let headroom = Headroom {
            free: unused.saturating_sub(self.other_files),
            total: self.total,
            stored,
            reserve: 0,
        };
        world.report(format!("the fullest disk has {headroom:?}"));
        for program in programs.iter().flatten() {
            if world.random().u8(0..4) > 0 {
                program.host.node().fullest_disk().set(Some(headroom));
            }
        }
    }
}

/// The bytes of the sessions and queues on a node.
fn stored(program: &Program) -> u64 {
    let read = program.host.node().store().snapshot();
    let keyspaces = Kind::Inbox.keyspaces().iter();
    let rows = keyspaces.flat_map(|it| read.range(*it, Unbounded, Unbounded, Direction::Forward));
    let sizes = rows.flatten().map(|(key, value)| key.len() + value.len());
    sizes.sum::<usize>() as u64
}
