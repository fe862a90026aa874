//! What each node contributes to the operator's dashboard: its traffic, its resources, its certificates and the last
//! backup. `v1/dashboard.rs` adds up the answers of all nodes.

pub mod certificates;
mod history;
mod last_backup;

use std::future::ready;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use bifrust_formats::types::{LastBackup, NodeResources};
use bifrust_storage::Store;
use bifrust_usage::STEP;
use serde::{Deserialize, Serialize};

pub use self::history::Recent;
use self::history::{History, Totals};
use self::last_backup::BackupRecord;
use crate::backup::BackupSlot;
use crate::metrics::meters::MeterRegistry;
use crate::metrics::process;
use crate::nodes::{NodeRequest, Nodes};

/// Time between two samples of the counters while no request reads the dashboard.
const SAMPLE_EVERY: Duration = Duration::from_secs(10);

/// Asks a node for its [`NodeFigures`].
#[derive(Serialize, Deserialize)]
pub struct AskFigures;

impl NodeRequest for AskFigures {
    const NAME: &'static str = "node.figures";
    /// Short, because the dashboard is needed most while a node hangs.
    const TIMEOUT: Duration = Duration::from_secs(2);
    type Answer = NodeFigures;
}

/// One node's part of the dashboard.
#[derive(Serialize, Deserialize)]
pub struct NodeFigures {
    /// What the node uses of its machine.
    pub resources: NodeResources,
    /// The node's traffic.
    pub recent: Recent,
    /// The path of each file with certificates, and its expiry in seconds since 1970.
    pub certificates: Vec<(String, u64)>,
    /// The last backup that the node knows of.
    pub last_backup: Option<LastBackup>,
}

/// The parts of a node that its figures come from.
pub struct FigureSources {
    /// The counters of traffic, and the expiry of certificates.
    pub meters: Arc<MeterRegistry>,
    /// The node's stored data.
    pub store: Store,
    /// The data folder.
    pub folder: PathBuf,
    /// The memory that the process may use, if that is known.
    pub memory_total_bytes: Option<u64>,
    /// Tells of completed backups.
    pub backups: BackupSlot,
}

impl FigureSources {
    /// Makes this node answer requests for its figures. Returns the task that keeps them up to date until it is dropped.
    pub fn serve(self, nodes: &Nodes) -> impl Future<Output = ()> + use<> {
        let backup = BackupRecord::serve(&self.folder, nodes);
        let announce = last_backup::announce(self.backups.completions(), nodes.clone());
        // Steps begin at the same time on all nodes, so that their figures can be added up.
        let wall = UNIX_EPOCH.elapsed().unwrap_or_default();
        let in_step = Duration::new(wall.as_secs() % STEP.as_secs(), wall.subsec_nanos());
        let sampler = Arc::new(Sampler {
            history: Mutex::new(History::new(in_step, totals(&self.meters))),
            started: (Instant::now(), in_step),
            cores: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
            sources: self,
            backup,
        });
        let asked = sampler.clone();
        nodes.serve(move |AskFigures| ready(asked.figures()));
        let sample = async move {
            loop {
                tokio::time::sleep(SAMPLE_EVERY).await;
                sampler.sample();
            }
        };
        async {
            futures_util::future::join(sample, announce).await;
        }
    }
}

struct Sampler {
    sources: FigureSources,
    /// When the sampler started, and how much of the history's first step had passed by then.
    started: (Instant, Duration),
    history: Mutex<History>,
    cores: u64,
    backup: Arc<BackupRecord>,
}

impl Sampler {
    fn sample(&self) -> Recent {
        let mut history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        let (started, in_step) = self.started;
        history.record(started.elapsed() + in_step, totals(&self.sources.meters));
        history.recent()
    }

    fn figures(&self) -> NodeFigures {
        let (recent, sources) = (self.sample(), &self.sources);
        let disk = rustix::fs::statvfs(&sources.folder).ok();
        let disk = disk.as_ref();
        let expiries = (sources.meters).values("bifrust_tls_certificate_expiry_timestamp_seconds");
        NodeFigures {
            resources: NodeResources {
                connections: sum(&sources.meters, "bifrust_connections"),
                cpu_cores_used: recent.cpu_cores,
                cpu_cores: self.cores,
                memory_bytes: process::resident_bytes(),
                memory_total_bytes: sources.memory_total_bytes,
                data_bytes: sources.store.disk_bytes(),
                disk_free_bytes: disk.map(|it| it.f_bavail.saturating_mul(it.f_frsize)),
                disk_total_bytes: disk.map(|it| it.f_blocks.saturating_mul(it.f_frsize)),
            },
            recent,
            certificates: expiries,
            last_backup: self.backup.get(),
        }
    }
}

fn sum(meters: &MeterRegistry, name: &str) -> u64 {
    meters.values(name).iter().map(|(_, value)| value).sum()
}

/// The counters of the metrics, so that the dashboard and Prometheus cannot differ.
fn totals(meters: &MeterRegistry) -> Totals {
    let dropped = meters.values("bifrust_messages_dropped").into_iter();
    Totals {
        cpu_seconds: process::cpu_seconds().unwrap_or_default(),
        messages_in: sum(meters, "bifrust_messages_received"),
        messages_out: sum(meters, "bifrust_messages_sent"),
        dropped: dropped.filter(|(_, count)| *count > 0).collect(),
    }
}
