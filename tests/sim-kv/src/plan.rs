//! The nodes and faults of a simulated cluster, derived from the seed.

use std::num::NonZeroUsize;
use std::time::Duration;

use bifrust_kv::{Conditions, Config};

use crate::service::Kind;

mod naps;

pub use naps::Naps;

/// Few enough ticks that ranges fall asleep between two requests of clients.
const SLEEP_TICKS: NonZeroUsize = NonZeroUsize::new(8).expect("it is not 0");

/// A simulated cluster and its faults.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Number of nodes: 3 to 5, unless they have roles.
    pub nodes: usize,
    /// The services that nodes host; each begins with one range.
    pub services: Vec<Kind>,
    /// Approximate duration of a tick. Short ticks cause many elections.
    pub tick: Duration,
    /// How much of their logs replicas keep.
    pub logs: Logs,
    /// How much more is written than by the clients of this crate. Logs and pieces of snapshots are that much larger.
    pub scale: usize,
    /// Maximum size of the entries in one message; a single entry may exceed it.
    pub message_bytes_max: usize,
    /// Longest duration of a node's turn. All that arrives meanwhile is handled together in the next one.
    pub turn: Duration,
    /// Messages above this size take a slower lane, so that smaller ones overtake them.
    pub fast_lane_bytes_max: usize,
    /// Number of nodes with replicas at the beginning.
    pub founders: usize,
    /// The services that each node may store. A node without an entry may store all.
    pub roles: Vec<Vec<Kind>>,
    /// Whether an operator adds, moves and removes replicas, and splits ranges.
    pub operator: Operator,
    /// All faults, each with its time.
    pub faults: Vec<Planned>,
    /// Times without requests from clients and the operator.
    pub naps: Naps,
    /// The time after which there are no faults.
    pub calm: Duration,
    /// The time after which clients begin no new operations.
    pub quiet: Duration,
    /// The end of the simulation.
    pub end: Duration,
}

/// How much of their logs replicas keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Logs {
    /// Enough for a replica that lags to catch up from the log, nearly all of it on disk.
    Long,
    /// So little that a replica that lags needs a snapshot, in many small pieces.
    Short,
    /// Every second node keeps more, and a snapshot is one large piece that takes time to arrive:
    /// the next leader may still have the entries that the snapshot replaces.
    Mixed,
}

/// The operator's commands until the faults end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    /// A random command twice a second.
    Busy,
    /// Only splits, twice a second.
    Splitting,
    /// The same, until each service has twice as many ranges.
    SplittingMore,
    /// No commands.
    Away,
}

/// A fault with its time.
#[derive(Clone, Debug)]
pub struct Planned {
    /// When it begins.
    pub from: Duration,
    /// When it ends.
    pub until: Duration,
    /// The fault.
    pub fault: Fault,
}

/// Possible faults. Nodes are numbered from 0.
#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// This fraction of all messages is lost.
    Loss(f64),
    /// Messages take up to this long.
    Delay(Duration),
    /// Pieces of snapshots take up to this long, because all other messages are sent first.
    SlowPieces(Duration),
    /// This fraction of all messages arrives twice, the second time late.
    Doubles(f64),
    /// Messages from the first node to the second are lost.
    OneWay(usize, usize),
    /// These nodes receive messages only from each other.
    Split(Vec<usize>),
    /// A node is cut off from all others.
    Alone(usize),
    /// Only the datagrams of the membership pass between a node and the others.
    BlockedTcp(usize),
    /// A node loses power, and may lose what it did not sync.
    Crash(usize),
    /// A node loses power and stays off until the fault ends.
    Off(usize),
    /// All nodes lose power.
    Blackout,
    /// A node loses power repeatedly, for moments: after one sync in this many, and after every
    /// second sync that made a new term or vote durable.
    Flaky(usize, u8),
    /// Most new leaders are cut off for a while soon after their election.
    ShortReigns,
    /// The clock of a node is slow, like that of a process that gets little processor time.
    SlowClock(usize),
    /// A node stops running for a while and continues as if no time had passed.
    Pause(usize),
    /// Each sync of a node takes this long.
    SlowDisk(usize, Duration),
    /// The next sync of a node fails, which ends its process.
    SyncError(usize),
    /// A node's disk accepts no writes; each attempt ends the node's process.
    FullDisk(usize),
    /// An operator transfers leadership to another replica.
    Transfer(usize),
}

impl Plan {
    /// The plan of a seed.
    pub fn from_seed(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let nodes = [3, 3, 3, 5, 4][rng.usize(0..5)];
        let faults = (0..rng.usize(8..20)).map(|_| {
            let from = Duration::from_millis(rng.u64(3_000..36_000));
            Planned {
                from,
                until: from + Duration::from_millis(rng.u64(100..8_000)),
                fault: fault(&mut rng, nodes),
            }
        });
        let mut faults: Vec<_> = faults.collect();
        for _ in 0..rng.usize(0..4) {
            faults.extend(shift(&mut rng, nodes));
        }
        for _ in 0..rng.usize(0..3) {
            faults.extend(storm(&mut rng, nodes));
        }
        // A leader that is cut off then believes longer that it leads, while the others have
        // elected another one.
        let alone = faults.iter().filter_map(|planned| match planned.fault {
            Fault::Alone(node) if rng.bool() => Some(Planned {
                fault: Fault::SlowClock(node),
                ..*planned
            }),
            _ => None,
        });
        let slow: Vec<_> = alone.collect();
        faults.extend(slow);
        faults.extend(full_disk(seed, nodes));
        let logs = [Logs::Long, Logs::Long, Logs::Short, Logs::Mixed][rng.usize(0..4)];
        if logs == Logs::Mixed {
            faults.push(Planned {
                from: Duration::from_secs(3),
                until: Duration::from_secs(40),
                fault: Fault::SlowPieces(Duration::from_millis(rng.u64(200..3_000))),
            });
        }
        let (turn, fast_lane_bytes_max) = turns_and_lanes(seed);
        Self {
            nodes,
            services: services(seed),
            tick: Duration::from_millis([20, 100][rng.usize(0..2)]),
            logs,
            scale: 1,
            message_bytes_max: [1, 1, 1_000, 1_000_000][rng.usize(0..4)],
            turn,
            fast_lane_bytes_max,
            founders: rng.usize(3..=nodes),
            roles: Vec::new(),
            operator: match rng.u8(0..8) {
                0..4 => Operator::Busy,
                4 => Operator::Splitting,
                _ => Operator::Away,
            },
            faults,
            naps: Naps::default(),
            calm: Duration::from_secs(44),
            quiet: Duration::from_secs(55),
            end: Duration::from_secs(62),
        }
        .with_naps(seed)
    }

    /// The same faults for a publisher, whose ranges also get another leader every few seconds.
    pub fn of_publisher(seed: u64) -> Self {
        let mut plan = Self::from_seed(seed);
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x7075_626c);
        plan.services = vec![Kind::Inserts];
        if plan.logs == Logs::Short {
            // At this plan's copy rate, a snapshot of the publisher's rows takes 9 s. One that began before the last
            // write is followed by another.
            plan.end = plan.quiet + 2 * Duration::from_secs(9);
        }
        let mut from = Duration::from_secs(3);
        while from < plan.calm {
            plan.faults.push(Planned {
                from,
                until: from,
                fault: Fault::Transfer(rng.usize(0..4)),
            });
            from += Duration::from_millis(rng.u64(1_000..4_000));
        }
        plan
    }

    /// A cluster without faults.
    pub fn calm(nodes: usize, end: Duration) -> Self {
        Self {
            nodes,
            services: [&[Kind::Registers][..], &Kind::REAL].concat(),
            tick: Duration::from_millis(100),
            logs: Logs::Long,
            scale: 1,
            message_bytes_max: 1_000_000,
            turn: Duration::ZERO,
            fast_lane_bytes_max: usize::MAX,
            founders: nodes,
            roles: Vec::new(),
            operator: Operator::Away,
            faults: Vec::new(),
            naps: Naps::default(),
            calm: Duration::ZERO,
            quiet: end.saturating_sub(Duration::from_secs(5)),
            end,
        }
    }

    /// Three nodes of which one crashes, and clients that work for only a few seconds.
    pub fn short(seed: u64) -> Self {
        let crash = Duration::from_millis(2_000 + seed % 10 * 100);
        Self {
            faults: vec![Planned {
                from: crash,
                until: crash,
                fault: Fault::Crash(seed as usize % 3),
            }],
            calm: Duration::from_secs(4),
            quiet: Duration::from_secs(6),
            ..Self::calm(3, Duration::from_secs(14))
        }
    }

    /// Whether a node may have replicas of a service.
    pub fn may_store(&self, node: usize, service: Kind) -> bool {
        (self.roles.get(node)).is_none_or(|services| services.contains(&service))
    }

    /// Settings of a node.
    pub fn config(&self, node: usize) -> Config {
        let mut config = Config {
            batch_commands_max: 16,
            ..Config::default()
        };
        config.replication.message_bytes_max = self.message_bytes_max;
        config.replication.sleep_ticks = SLEEP_TICKS;
        if self.logs != Logs::Long {
            config.replication.log_entries_kept = 12 * self.scale;
            config.replication.log_bytes_held = 1_000 * self.scale as u64;
            config.replication.install_rows_max = 9 * self.scale;
            config.replication.copy_bytes_per_tick = 5_000 * self.scale;
        }
        match self.logs {
            Logs::Short => config.replication.piece_bytes_max = 400 * self.scale,
            Logs::Mixed if node.is_multiple_of(2) => {
                config.replication.log_entries_kept = 200 * self.scale;
            }
            Logs::Mixed => config.replication.log_bytes_held = 20_000 * self.scale as u64,
            Logs::Long => config.replication.log_entries_kept = 3 * node,
        }
        config
    }

    /// The conditions of a node in one of its starts. A node with mixed logs begins without disk space for held logs.
    pub(crate) fn conditions(&self, start: u64) -> Conditions {
        let mut conditions = Conditions::default();
        if self.logs == Logs::Mixed && start == 1 {
            conditions.spare_disk_bytes = 0;
        }
        if self.logs == Logs::Short {
            conditions.spare_disk_bytes = 4_000 * self.scale as u64;
        }
        conditions
    }
}

/// The registers, and one or two real services.
fn services(seed: u64) -> Vec<Kind> {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x7365_7276);
    let mut services = Kind::REAL;
    rng.shuffle(&mut services);
    let real = &services[..rng.usize(1..3)];
    [&[Kind::Registers], real].concat()
}

/// In two of three seeds, turns take time. Half of all seeds have a slow lane.
fn turns_and_lanes(seed: u64) -> (Duration, usize) {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x7475_726e);
    let turn = Duration::from_millis([0, 1, 4][rng.usize(0..3)]);
    let fast_lane_bytes_max = [60, 200, usize::MAX, usize::MAX][rng.usize(0..4)];
    (turn, fast_lane_bytes_max)
}

/// In one of four seeds, the disk of a node is full for a while.
fn full_disk(seed: u64, nodes: usize) -> Option<Planned> {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x6675_6c6c);
    let from = Duration::from_millis(rng.u64(3_000..32_000));
    let planned = Planned {
        from,
        until: from + Duration::from_millis(rng.u64(500..8_000)),
        fault: Fault::FullDisk(rng.usize(0..nodes)),
    };
    (rng.u8(0..4) == 0).then_some(planned)
}

/// Causes majorities with few common nodes: one node is cut off, then another one instead, while a
/// third one with a slow disk loses power.
fn shift(rng: &mut fastrand::Rng, nodes: usize) -> Vec<Planned> {
    let mut order: Vec<_> = (0..nodes).collect();
    rng.shuffle(&mut order);
    let begin = Duration::from_millis(rng.u64(3_000..32_000));
    let first = begin + Duration::from_millis(rng.u64(500..5_000));
    let second = first + Duration::from_millis(rng.u64(500..5_000));
    let slow = Duration::from_millis(rng.u64(1..900));
    let planned = |from, until, fault| Planned { from, until, fault };
    let mut faults = vec![
        planned(begin, first, Fault::SlowDisk(order[2], slow)),
        planned(first, second, Fault::Crash(order[2])),
    ];
    // Of five nodes, two can be cut off.
    for pair in 0..(nodes - 1) / 2 {
        faults.push(planned(begin, first, Fault::Alone(order[pair * 3])));
        faults.push(planned(first, second, Fault::Alone(order[pair * 3 + 1])));
    }
    faults
}

/// Causes endless elections: messages take as long as the election timeout, and voters may lose
/// power; or no leader stays for long.
fn storm(rng: &mut fastrand::Rng, nodes: usize) -> Vec<Planned> {
    let from = Duration::from_millis(rng.u64(3_000..32_000));
    let until = from + Duration::from_millis(rng.u64(2_000..10_000));
    let delay = Duration::from_millis(rng.u64(100..1_200));
    let flaky = (0..nodes).map(|node| Fault::Flaky(node, 200));
    let faults: Vec<_> = if rng.bool() {
        flaky.chain([Fault::Delay(delay)]).collect()
    } else {
        vec![Fault::ShortReigns]
    };
    let planned = |fault| Planned { from, until, fault };
    faults.into_iter().map(planned).collect()
}

fn fault(rng: &mut fastrand::Rng, nodes: usize) -> Fault {
    let node = rng.usize(0..nodes);
    let other = (node + rng.usize(1..nodes)) % nodes;
    match rng.u8(0..20) {
        0 => Fault::Loss(rng.f64() * 0.5),
        1 => Fault::Delay(Duration::from_millis(rng.u64(10..1_500))),
        2 => Fault::Doubles(rng.f64() * 0.5),
        3 | 4 => Fault::OneWay(node, other),
        5 | 6 => {
            let mut part: Vec<_> = (0..nodes).collect();
            rng.shuffle(&mut part);
            part.truncate(rng.usize(1..nodes));
            Fault::Split(part)
        }
        7..=9 => Fault::Crash(node),
        10 => Fault::Blackout,
        11 => Fault::Pause(node),
        12 => Fault::SlowDisk(node, Duration::from_millis(rng.u64(10..800))),
        13 => Fault::SyncError(node),
        14 | 15 => Fault::Alone(node),
        16 | 17 => Fault::Flaky(node, rng.u8(2..30)),
        _ => Fault::Transfer(node),
    }
}
