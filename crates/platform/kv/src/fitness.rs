//! Whether a node is fit to lead ranges.
//!
//! ```text
//! its disk, and the fitness of the others --> Judge --> its row in the landscape --> balancers, status, metrics
//! ```
//!
//! Fitness only makes the cluster more available. No guarantee depends on it, so it may be old or wrong.

mod judge;
mod monitor;

use bifrust_cluster::{HostView, RowKey, RowKind, RowName, Snapshot};
use bifrust_model::{NodeId, record};
use bytes::Bytes;

pub use self::monitor::Admission;
pub(crate) use self::monitor::Monitor;

const VERSION: u8 = 1;

/// Row of the landscape in which a node publishes its fitness.
const ROW: &str = "fitness";

/// What is wrong with a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Symptom {
    /// A sync hangs, or one after the other is slow.
    #[error("its disk is slow or hangs")]
    SlowDisk,
    /// The free space is below its limit.
    #[error("its disk is nearly full")]
    FullDisk,
}

impl Symptom {
    /// All symptoms.
    pub const ALL: [Self; 2] = [Self::SlowDisk, Self::FullDisk];

    /// Its name in metrics, in the API and between nodes.
    pub const fn name(self) -> &'static str {
        match self {
            Self::SlowDisk => "slow_disk",
            Self::FullDisk => "full_disk",
        }
    }
}

/// What a node says about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fitness {
    /// Why it is unfit; `None` if it is fit.
    pub symptom: Option<Symptom>,
    /// Whether it leaves all leads and new replicas to fitter nodes.
    pub gives_way: bool,
    /// Whether it had a slow sync in the last seconds. Others learn this before any node has a symptom, so none gives
    /// way when all disks become slow together.
    is_strained: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct FitnessRecord {
    #[prost(string, tag = "1")]
    symptom: String,
    #[prost(bool, tag = "2")]
    gives_way: bool,
    #[prost(bool, tag = "3")]
    is_strained: bool,
}

impl Fitness {
    /// What a node has published; `None` while it starts, and from release a8edb4e.
    pub fn of(host: &HostView) -> Option<Self> {
        let row = host.rows.get(&row_key()?)?;
        let found: FitnessRecord = record::decode(row.value.clone(), VERSION).ok()?;
        Some(Self {
            symptom: (Symptom::ALL.into_iter()).find(|one| one.name() == found.symptom),
            gives_way: found.gives_way,
            is_strained: found.is_strained,
        })
    }

    /// Whether the node has no symptom and is not strained.
    pub(crate) fn is_sound(self) -> bool {
        self == Self::default()
    }

    fn row(self) -> Option<(RowKey, Bytes)> {
        let record = FitnessRecord {
            symptom: self.symptom.map_or("", Symptom::name).to_owned(),
            gives_way: self.gives_way,
            is_strained: self.is_strained,
        };
        Some((row_key()?, record::encode(VERSION, &record)))
    }
}

/// Whether `node` has published that it gives way.
pub fn gives_way(seen: &Snapshot, node: NodeId) -> bool {
    let fitness = seen.host(node).and_then(|host| Fitness::of(host));
    fitness.is_some_and(|fitness| fitness.gives_way)
}

fn row_key() -> Option<RowKey> {
    Some(RowKey {
        kind: RowKind::Load,
        name: RowName::new(ROW).ok()?,
    })
}
