//! Decides from the load of the workers which of them run shards. Reads no clock.

use std::time::Duration;

/// Minimum time over which a worker's load is measured. Each window can double the number of active workers.
pub(super) const WINDOW: Duration = Duration::from_millis(50);

/// A worker that is busy for this part of a window gives half of its shards away.
const SPLIT_FROM: f32 = 0.7;

/// Two workers whose average loads add up to less than this become one. The gap to [`SPLIT_FROM`] keeps shards from
/// moving back and forth.
const MERGE_BELOW: f32 = 0.5;

/// Time over which the average load follows the measured one.
const MEMORY: Duration = Duration::from_secs(1);

/// A worker that waits for a core for this part of a window shows that the machine has none to spare.
const CROWDED_FROM: f32 = 0.15;

/// On such a machine, two workers that together get less than this many cores become one, which needs less CPU
/// time for each message.
const ONE_CORE: f32 = 1.15;

/// Time after such a merge in which no worker gives shards away.
const SPLIT_PAUSE: Duration = Duration::from_secs(1);

/// A worker that waits during that pause and gets less than this part of a core ends it. The kernel shares the cores by
/// thread, so where many other threads compete, more workers get more CPU time.
const STARVED_BELOW: f32 = 0.7;

/// Time after a merge until a window no longer includes the load before it.
const SETTLE: Duration = WINDOW.saturating_mul(3);

/// Time after a failed merge in which there is no other.
const MERGE_PAUSE: Duration = Duration::from_secs(10);

/// What a worker did in a window, as parts of it.
#[derive(Clone, Copy)]
pub(super) struct Load {
    /// It did not sleep.
    pub(super) busy: f32,
    /// It ran on a core.
    pub(super) ran: f32,
    /// It was ready to run, but had no core.
    pub(super) waited: f32,
}

/// A worker with shards.
#[derive(Clone, Copy)]
struct Active {
    /// The average of [`Load::busy`].
    average: f32,
    /// The latest [`Load::ran`].
    ran: f32,
}

/// Which workers have shards, and their loads.
pub(super) struct Placement {
    workers: Vec<Option<Active>>,
    /// The rest of [`SPLIT_PAUSE`].
    split_pause: Duration,
    /// The rest of [`MERGE_PAUSE`].
    merge_pause: Duration,
}

impl Placement {
    /// The first worker has all shards. It always keeps one, because it also accepts connections.
    pub(super) fn new(workers: usize) -> Self {
        let (average, ran) = (0.0, 0.0);
        let first = |id| (id == 0).then_some(Active { average, ran });
        Self {
            workers: (0..workers).map(first).collect(),
            split_pause: Duration::ZERO,
            merge_pause: Duration::ZERO,
        }
    }

    /// Number of workers with shards.
    pub(super) fn active(&self) -> usize {
        self.workers.iter().flatten().count()
    }

    /// A worker with `shards` shards had this load in the last `window`. Returns to which other worker it must give how
    /// many of them.
    pub(super) fn report(
        &mut self,
        worker: usize,
        shards: usize,
        load: Load,
        window: Duration,
    ) -> Option<(usize, usize)> {
        if worker == 0 {
            self.split_pause = self.split_pause.saturating_sub(window);
            self.merge_pause = self.merge_pause.saturating_sub(window);
        }
        let is_crowded = load.waited >= CROWDED_FROM;
        let has_merged = !self.split_pause.is_zero() && self.split_pause <= SPLIT_PAUSE - SETTLE;
        if has_merged && is_crowded && load.ran < STARVED_BELOW && shards > 1 {
            (self.split_pause, self.merge_pause) = (Duration::ZERO, MERGE_PAUSE);
        }
        let own = self.workers[worker].as_mut()?;
        own.average += (load.busy - own.average) * window.div_duration_f32(MEMORY).min(1.0);
        own.ran = load.ran;
        let average = own.average;
        if is_crowded
            && self.merge_pause.is_zero()
            && let Some(to) = self.merge(worker, |other| other.ran + load.ran < ONE_CORE)
        {
            self.split_pause = SPLIT_PAUSE;
            return Some((to, shards));
        }
        if load.busy < SPLIT_FROM {
            let to = self.merge(worker, |other| other.average + average < MERGE_BELOW)?;
            return Some((to, shards));
        }
        let unused = self.workers.iter().position(Option::is_none);
        let to = unused.filter(|_| shards > 1 && self.split_pause.is_zero())?;
        // The new loads are not known yet. These values prevent a merge until they are.
        let (average, ran) = (1.0, ONE_CORE);
        let unknown = Some(Active { average, ran });
        (self.workers[worker], self.workers[to]) = (unknown, unknown);
        Some((to, shards / 2))
    }

    /// Adds the worker's load to that of the first worker before it that `has_room`. Returns that worker.
    fn merge(&mut self, worker: usize, has_room: impl Fn(Active) -> bool) -> Option<usize> {
        let before = &self.workers[..worker];
        let to = before.iter().position(|it| it.is_some_and(&has_room))?;
        let own = self.workers[worker].take()?;
        let other = self.workers[to].as_mut()?;
        other.average = (other.average + own.average).min(1.0);
        other.ran += own.ran;
        Some(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Eight workers, the number of shards of each, and the part of a core that a worker can get, by the number of active ones.
    struct Bed(Placement, [usize; 8], fn(f32) -> f32);

    impl Bed {
        fn new() -> Self {
            Self(Placement::new(8), [8, 0, 0, 0, 0, 0, 0, 0], |_| 1.0)
        }

        /// Runs windows in which each shard needs this part of a core. Returns the number of moves.
        fn run(&mut self, windows: usize, per_shard: f32) -> usize {
            let mut moves = 0;
            for _ in 0..windows {
                for (worker, had) in self.1.into_iter().enumerate().filter(|it| it.1 > 0) {
                    let busy = (had as f32 * per_shard).min(1.0);
                    let ran = busy.min(self.2(self.0.active() as f32));
                    let waited = busy - ran;
                    let load = Load { busy, ran, waited };
                    if let Some((to, count)) = self.0.report(worker, self.1[worker], load, WINDOW) {
                        self.1[worker] -= count;
                        self.1[to] += count;
                        moves += 1;
                    }
                }
                assert_eq!(self.0.active(), self.1.iter().filter(|it| **it > 0).count());
                assert!(self.1[0] > 0);
            }
            moves
        }
    }

    #[test]
    fn a_flood_reaches_all_workers_quickly_and_calm_brings_the_shards_back() {
        let mut bed = Bed::new();
        assert_eq!(bed.run(100, 0.05), 0);
        bed.run(3, 1.0);
        assert_eq!(bed.1, [1; 8]);
        assert_eq!(bed.run(10, 0.0), 0, "a short pause moves nothing");
        bed.run(100, 0.01);
        assert_eq!(bed.1[0], 8);
    }

    #[test]
    fn one_worker_serves_a_flood_until_the_machine_has_cores_to_spare() {
        let mut bed = Bed::new();
        bed.2 = |active| 1.0 / active;
        let is_alone = |_: &usize| {
            bed.run(1, 1.0);
            bed.1[0] == 8
        };
        let alone = (0..200).filter(is_alone).count();
        assert!(alone >= 150, "{alone} of 200 windows");
        bed.2 = |_| 1.0;
        bed.run(25, 1.0);
        assert_eq!(bed.1, [1; 8]);
    }

    #[test]
    fn all_workers_serve_a_flood_where_many_other_threads_compete_for_the_cores() {
        let mut bed = Bed::new();
        bed.2 = |active| 8.0 / (24.0 + active);
        let active = |_| {
            bed.run(1, 1.0);
            bed.0.active()
        };
        let total: usize = (0..400).map(active).sum();
        assert!(total > 7 * 400, "{total} workers in 400 windows");
    }

    #[test]
    fn shards_stay_where_they_are_under_any_steady_load() {
        for percent in 0..=100 {
            let (mut bed, per_shard) = (Bed::new(), percent as f32 / 100.0);
            bed.run(3, 1.0);
            bed.run(300, per_shard);
            assert_eq!(bed.run(300, per_shard), 0, "{percent} %");
            let is_calm =
                |shards: &usize| *shards <= 1 || (*shards as f32 * per_shard) < SPLIT_FROM;
            assert!(bed.1.iter().all(is_calm), "{percent} %: {:?}", bed.1);
        }
    }
}
