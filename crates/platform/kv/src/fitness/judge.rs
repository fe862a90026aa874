//! Turns what a node observes into its fitness.
//!
//! Time is counted in samples, so a process that was paused during a sync has one slow sample, and no slow disk.

use std::time::Duration;

use super::{Fitness, Symptom};

pub(super) const SAMPLES_PER_SECOND: u32 = 4;

/// Time between two samples.
pub const SAMPLE_EVERY: Duration = Duration::from_millis(1_000 / SAMPLES_PER_SECOND as u64);

/// A sample is slow if it finds a sync that has run for this long.
const SLOW_SYNC: Duration = Duration::from_millis(200);

/// The disk is slow when slow samples outnumber the others by this many.
const SLOW_SCORE: u32 = 3 * SAMPLES_PER_SECOND;

/// Samples for which a node is strained after the score has returned to 0.
const STRAINED_FOR: u32 = 2 * SAMPLES_PER_SECOND;

/// Samples without a symptom after which a node is fit again. Each relapse doubles them, up to the maximum.
const RECOVERY_MIN: u32 = 10 * SAMPLES_PER_SECOND;
const RECOVERY_MAX: u32 = 160 * SAMPLES_PER_SECOND;

/// Samples without a symptom after which the next one is no relapse.
const RELAPSE_WITHIN: u32 = 600 * SAMPLES_PER_SECOND;

/// A symptom that only a comparison with other nodes shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) symptom: Symptom,
    /// Whether a majority of the nodes is free of it.
    pub(super) is_outvoted: bool,
}

/// What a node observes at one moment.
#[derive(Clone, Copy)]
pub(super) struct Sample<'a> {
    /// For how long the present sync has run.
    pub(super) busy_for: Duration,
    pub(super) is_full: bool,
    /// A symptom of its links or its time.
    pub(super) finding: Option<Finding>,
    /// The other nodes that store data and are not down; `None` for one whose fitness is unknown.
    pub(super) peers: &'a [Option<Fitness>],
}

#[derive(Default)]
pub(super) struct Judge {
    fitness: Fitness,
    /// Slow samples minus other ones, from 0 to [`SLOW_SCORE`].
    score: u32,
    /// Samples until the node is no longer strained.
    strain_left: u32,
    /// Samples since the last one with a symptom.
    healthy_for: u32,
    /// Samples without a symptom that the node needs to be fit again.
    recovery: u32,
}

impl Judge {
    pub(super) fn handle(&mut self, sample: Sample<'_>) -> Fitness {
        self.score = if sample.busy_for >= SLOW_SYNC {
            (self.score + 1).min(SLOW_SCORE)
        } else {
            self.score.saturating_sub(1)
        };
        self.strain_left = match self.score {
            0 => self.strain_left.saturating_sub(1),
            _ => STRAINED_FOR,
        };
        let of_disk = if sample.is_full {
            Some(Symptom::FullDisk)
        } else {
            (self.score == SLOW_SCORE).then_some(Symptom::SlowDisk)
        };
        // What makes the node give way comes first.
        let finding = (sample.finding).filter(|finding| finding.is_outvoted || of_disk.is_none());
        let acute = finding.map(|finding| finding.symptom).or(of_disk);
        let symptom = self.lasting(acute);

        let nodes = 1 + sample.peers.len();
        let peers = sample.peers.iter().flatten();
        // Only the same trouble counts: a nearly full disk still follows quickly, and a slow one has room.
        let is_fitter =
            |peer: &&Fitness| peer.symptom != symptom && (sample.is_full || !peer.is_strained);
        let fitter = peers.clone().filter(is_fitter).count();
        let unfit = 1 + peers.filter(|peer| peer.symptom == symptom).count();
        // It takes less to go on than to begin, so that one slow sync of a peer moves no lead back here.
        let gives_way = if let Some(finding) = finding {
            finding.is_outvoted
        } else if self.fitness.gives_way {
            symptom.is_some() && 2 * unfit <= nodes
        } else {
            acute.is_some() && 2 * fitter > nodes
        };
        self.fitness = Fitness {
            symptom,
            gives_way,
            is_strained: self.strain_left > 0,
            clock_ahead_seconds: 0,
        };
        self.fitness
    }

    /// Samples since the last one with a symptom.
    pub(super) fn healthy_for(&self) -> u32 {
        self.healthy_for
    }

    /// The present symptom, or the last one until the node has recovered.
    fn lasting(&mut self, acute: Option<Symptom>) -> Option<Symptom> {
        if acute.is_none() {
            self.healthy_for = self.healthy_for.saturating_add(1);
            return (self.fitness.symptom).filter(|_| self.healthy_for < self.recovery);
        }
        if self.healthy_for >= RELAPSE_WITHIN {
            self.recovery = RECOVERY_MIN;
        } else if self.fitness.symptom.is_none() {
            self.recovery = (2 * self.recovery).clamp(RECOVERY_MIN, RECOVERY_MAX);
        }
        self.healthy_for = 0;
        acute
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const FAST: u32 = 1;
    const HANGS: u32 = u32::MAX;

    /// Three nodes that learn each other's fitness two seconds late.
    struct Nodes {
        judges: [Judge; 3],
        published: VecDeque<[Fitness; 3]>,
        full: [bool; 3],
    }

    impl Nodes {
        fn new() -> Self {
            Self {
                judges: Default::default(),
                published: [[Fitness::default(); 3]; 8].into(),
                full: [false; 3],
            }
        }

        /// Each node makes one sync of this many milliseconds after the other. Returns for how many seconds each gave way.
        fn run(&mut self, seconds: u32, sync_ms: [u32; 3]) -> [u32; 3] {
            let mut gave_way = [0; 3];
            for sample in 1..=seconds * SAMPLES_PER_SECOND {
                let known = self.published.pop_front().unwrap();
                let now = std::array::from_fn(|node| {
                    let fitness = self.judges[node].handle(Sample {
                        busy_for: Duration::from_millis((sample * 250 % sync_ms[node]).into()),
                        is_full: self.full[node],
                        finding: None,
                        peers: &[1, 2].map(|step| Some(known[(node + step) % 3])),
                    });
                    gave_way[node] += u32::from(fitness.gives_way);
                    fitness
                });
                self.published.push_back(now);
            }
            gave_way.map(|samples| samples.div_ceil(SAMPLES_PER_SECOND))
        }

        fn symptoms(&self) -> [Option<Symptom>; 3] {
            self.judges.each_ref().map(|judge| judge.fitness.symptom)
        }
    }

    #[test]
    fn a_node_gives_way_within_seconds_if_only_its_disk_hangs_or_is_slow() {
        assert_eq!(Nodes::new().run(45, [HANGS, FAST, FAST]), [43, 0, 0]);
        assert_eq!(Nodes::new().run(45, [FAST, 1_500, 150]), [0, 42, 0]);
    }

    #[test]
    fn single_slow_syncs_are_no_symptom() {
        let mut nodes = Nodes::new();
        for _ in 0..20 {
            nodes.run(2, [HANGS, FAST, FAST]);
            assert_eq!(nodes.symptoms(), [None; 3]);
            nodes.run(3, [FAST; 3]);
        }
    }

    #[test]
    fn no_node_gives_way_while_most_disks_are_slow_or_recover() {
        for sync_ms in [[1_500; 3], [HANGS, 1_500, FAST], [HANGS, 300, 300]] {
            let mut nodes = Nodes::new();
            assert_eq!(nodes.run(45, sync_ms), [0; 3]);
            assert_eq!(nodes.symptoms()[0], Some(Symptom::SlowDisk));
            assert_eq!(nodes.run(11, [FAST; 3]), [0; 3]);
            assert_eq!(nodes.symptoms(), [None; 3]);
        }
    }

    #[test]
    fn a_node_goes_on_giving_way_until_most_nodes_are_unfit() {
        let mut nodes = Nodes::new();
        nodes.full[0] = true;
        assert_eq!(nodes.run(20, [FAST, 300, FAST]), [20, 0, 0]);
        nodes.full[1] = true;
        assert_eq!(nodes.run(20, [FAST; 3]), [2, 0, 0]);
        assert_eq!(nodes.symptoms()[..2], [Some(Symptom::FullDisk); 2]);
    }

    #[test]
    fn a_node_with_a_full_disk_and_one_whose_disk_hangs_both_give_way() {
        let mut nodes = Nodes::new();
        nodes.full[0] = true;
        assert_eq!(nodes.run(45, [FAST, HANGS, FAST]), [45, 43, 0]);
    }

    #[test]
    fn a_peer_of_unknown_fitness_is_not_fitter() {
        let peers = &[Some(Fitness::default()), None];
        assert!(
            !Judge::default()
                .handle(Sample {
                    busy_for: Duration::ZERO,
                    is_full: true,
                    finding: None,
                    peers
                })
                .gives_way
        );
    }

    #[test]
    fn each_relapse_doubles_the_time_until_a_node_leads_again() {
        let mut nodes = Nodes::new();
        let waits = [200, 200, 200, 200, 200, 600, 200].map(|healthy| {
            nodes.run(5, [HANGS, FAST, FAST]);
            nodes.run(healthy, [FAST; 3])[0]
        });
        assert_eq!(waits, [10, 20, 40, 80, 160, 160, 10]);
    }
}
