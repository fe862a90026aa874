//! Whether a node is fit to lead ranges and to serve clients, and the time that the nodes share.
//!
//! ```text
//! its disk ---------------------------------+               +--> its row in the landscape --> balancers, status, metrics
//! probes and pings --> Link --> Mesh -------+--> Observer --+--> Observed --> readiness, clients, the other services
//! their answers (Report) -----> their times-+               +--> the node's clock
//! ```
//!
//! [`Observer`] is a deterministic core; `monitor.rs` connects it to the disk, the links and the landscape. Two more such
//! cores decide whether this node is cut off ([`ServingJudge`]), and when it gives up another one ([`Absent`]).
//!
//! Fitness makes the cluster more available. Acknowledged data never depends on it, so it may be old or wrong.

mod absent;
mod data_connection;
mod disks;
mod identity;
mod judge;
mod links;
mod mesh;
mod monitor;
mod observer;
mod report;
mod serving;
mod time;

use std::collections::{BTreeMap, BTreeSet};

use bifrust_cluster::{HostState, HostView, RowKey, RowKind, RowName, Snapshot};
use bifrust_model::{NodeId, record};
use bytes::Bytes;

pub use self::absent::Absent;
pub use self::data_connection::DataProbe;
pub use self::identity::{IdentityError, check_identity};
pub use self::judge::SAMPLE_EVERY;
pub use self::monitor::Admission;
pub(crate) use self::monitor::Monitor;
pub use self::observer::{Answer, Observed, Observer, Peer, Sample};
pub use self::report::Report;
pub use self::serving::ServingJudge;

const VERSION: u8 = 1;

/// Row of the landscape in which a node publishes its fitness.
const ROW: &str = "fitness";

/// What is wrong with a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Symptom {
    /// A sync or the replicas' thread hangs, or one sync after the other is slow.
    #[error("its disk is slow or hangs")]
    SlowDisk,
    /// The free space is below its limit.
    #[error("its disk is nearly full")]
    FullDisk,
    /// Links to nodes that run do not answer in time.
    #[error("its links to other nodes are broken")]
    BrokenLinks,
    /// Most of its links lose many packets, though they answer in time.
    #[error("its links to other nodes lose packets")]
    LossyLinks,
    /// Its time is too far from that of the others to be corrected while it runs.
    #[error("its time differs from the cluster's")]
    WrongTime,
}

impl Symptom {
    /// All symptoms.
    pub const ALL: [Self; 5] = [
        Self::SlowDisk,
        Self::FullDisk,
        Self::BrokenLinks,
        Self::LossyLinks,
        Self::WrongTime,
    ];

    /// Its name in metrics, in the API and between nodes.
    pub const fn name(self) -> &'static str {
        match self {
            Self::SlowDisk => "slow_disk",
            Self::FullDisk => "full_disk",
            Self::BrokenLinks => "broken_links",
            Self::LossyLinks => "lossy_links",
            Self::WrongTime => "wrong_time",
        }
    }
}

/// What is wrong with the link of this node to another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// Small packets pass, and large ones do not.
    LargePacketsLost,
    /// It does not answer in time.
    Silent,
    /// It loses many packets.
    Lossy,
}

impl LinkFault {
    /// All faults.
    pub const ALL: [Self; 3] = [Self::LargePacketsLost, Self::Silent, Self::Lossy];

    /// Its name in metrics and in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::LargePacketsLost => "large_packets_lost",
            Self::Silent => "silent",
            Self::Lossy => "lossy",
        }
    }

    /// The faults of this node's links to the nodes that the membership finds alive.
    pub(crate) fn all_in(seen: &Snapshot) -> BTreeMap<NodeId, Self> {
        let own = FitnessRecord::own(seen).unwrap_or_default();
        let mut faults = BTreeMap::new();
        // A later fault of a link replaces an earlier one.
        for (nodes, fault) in [
            (own.lossy, Self::Lossy),
            (own.silent, Self::Silent),
            (own.losing_large_packets, Self::LargePacketsLost),
        ] {
            faults.extend(report::ids(&nodes).into_iter().map(|node| (node, fault)));
        }
        faults.retain(|node, _| (seen.host(*node)).is_some_and(|it| it.state == HostState::Alive));
        faults
    }
}

/// What a node says about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fitness {
    /// Why it is unfit; `None` if it is fit.
    pub symptom: Option<Symptom>,
    /// Whether it leaves all leads and new replicas to fitter nodes.
    pub gives_way: bool,
    /// Whether it had a slow sync in the last seconds. Others learn this before any node has a symptom, so none steps
    /// down when all disks become slow together.
    is_strained: bool,
    /// What its wall clock is ahead of those of the others, in seconds; 0 up to 2 s. This harms no client.
    pub clock_ahead_seconds: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct FitnessRecord {
    #[prost(string, tag = "1")]
    symptom: String,
    #[prost(bool, tag = "2")]
    gives_way: bool,
    #[prost(bool, tag = "3")]
    is_strained: bool,
    #[prost(sint64, tag = "4")]
    clock_ahead_seconds: i64,
    /// [`Observed::excluded`].
    #[prost(bytes = "vec", repeated, tag = "5")]
    excluded: Vec<Vec<u8>>,
    /// [`Observed::silent`].
    #[prost(bytes = "vec", repeated, tag = "6")]
    silent: Vec<Vec<u8>>,
    /// [`Observed::lossy`].
    #[prost(bytes = "vec", repeated, tag = "7")]
    lossy: Vec<Vec<u8>>,
    /// [`Observed::losing_large_packets`].
    #[prost(bytes = "vec", repeated, tag = "8")]
    losing_large_packets: Vec<Vec<u8>>,
}

impl FitnessRecord {
    fn of(host: &HostView) -> Option<Self> {
        record::decode(host.rows.get(&row_key()?)?.value.clone(), VERSION).ok()
    }

    fn own(seen: &Snapshot) -> Option<Self> {
        Self::of(seen.host(seen.own?)?)
    }
}

impl Fitness {
    /// What a node has published; `None` while it starts. The row of a node with broken links
    /// may never arrive, so it also counts that this node has excluded it.
    pub fn of(seen: &Snapshot, node: NodeId) -> Option<Self> {
        let host = seen.host(node)?;
        let published = FitnessRecord::of(host).map(|found| Self {
            symptom: (Symptom::ALL.into_iter()).find(|one| one.name() == found.symptom),
            gives_way: found.gives_way,
            is_strained: found.is_strained,
            clock_ahead_seconds: found.clock_ahead_seconds,
        });
        let own = FitnessRecord::own(seen);
        let is_excluded = own.is_some_and(|own| report::ids(&own.excluded).contains(&node));
        // One that does not answer the membership either has just failed.
        if !is_excluded || host.state != HostState::Alive {
            return published;
        }
        Some(Self {
            symptom: Some(Symptom::BrokenLinks),
            gives_way: true,
            ..published.unwrap_or_default()
        })
    }

    /// Whether the node keeps its leads although its disk is slow, because most nodes have slow disks.
    pub(crate) fn leads_slowly(self) -> bool {
        self.symptom == Some(Symptom::SlowDisk) && !self.gives_way
    }

    /// Whether the node has no symptom and is not strained.
    pub(crate) fn is_sound(self) -> bool {
        self.symptom.is_none() && !self.is_strained
    }
}

impl Observed {
    pub(crate) fn row(&self) -> Option<(RowKey, Bytes)> {
        let fitness = self.fitness;
        let record = FitnessRecord {
            symptom: fitness.symptom.map_or("", Symptom::name).to_owned(),
            gives_way: fitness.gives_way,
            is_strained: fitness.is_strained,
            clock_ahead_seconds: fitness.clock_ahead_seconds,
            excluded: report::encoded_ids(&self.excluded),
            silent: report::encoded_ids(&self.silent),
            lossy: report::encoded_ids(&self.lossy),
            losing_large_packets: report::encoded_ids(&self.losing_large_packets),
        };
        Some((row_key()?, record::encode(VERSION, &record)))
    }
}

/// The nodes that do not answer this one, or that it has excluded.
pub(crate) fn unreachable(seen: &Snapshot) -> BTreeSet<NodeId> {
    let own = FitnessRecord::own(seen).unwrap_or_default();
    &report::ids(&own.silent) | &report::ids(&own.excluded)
}

/// Whether `node` leaves all leads to others.
pub fn gives_way(seen: &Snapshot, node: NodeId) -> bool {
    Fitness::of(seen, node).is_some_and(|fitness| fitness.gives_way)
}

fn row_key() -> Option<RowKey> {
    Some(RowKey {
        kind: RowKind::Load,
        name: RowName::new(ROW).ok()?,
    })
}
