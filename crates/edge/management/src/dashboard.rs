//! What each node contributes to the operator's dashboard: its traffic, its resources, its certificates and the last
//! backup. `v1/dashboard.rs` adds up the answers of all nodes.

pub mod certificates;
mod history;
mod last_backup;
mod last_hour;

use std::future::ready;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bifrust_formats::fields::Time;
use bifrust_formats::types::{LastBackup, NodeResources};
use bifrust_storage::Store;
use serde::{Deserialize, Serialize};

use self::certificates::is_late_in_life;
pub use self::history::{Recent, add_by_reason};
pub use self::last_hour::LastHour;
use crate::backup::BackupSlot;
use crate::cluster::slot::ClusterSlot;
use crate::metrics::meters::MeterRegistry;
use crate::metrics::process;
use crate::nodes::{NodeRequest, Nodes};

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
    /// The path of each file with a certificate that is late in its life, and its expiry in seconds since 1970.
    pub certificates: Vec<(String, u64)>,
    /// The last backup that the node knows of.
    pub last_backup: Option<LastBackup>,
}

/// The parts of a node that its figures come from.
pub struct FigureSources {
    /// Has the number of connections.
    pub meters: Arc<MeterRegistry>,
    /// The node's traffic.
    pub last_hour: Arc<LastHour>,
    /// Has the node's certificates, and gets the last backup.
    pub slot: ClusterSlot,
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
        last_backup::serve(&self.folder, nodes, self.slot.clone());
        let announce = last_backup::announce(self.backups.completions(), nodes.clone());
        let sample = self.last_hour.clone().run();
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
        nodes.serve(move |AskFigures| ready(self.figures(cores)));
        async {
            futures_util::future::join(sample, announce).await;
        }
    }

    fn figures(&self, cpu_cores: u64) -> NodeFigures {
        let (recent, Time(now)) = (self.last_hour.recent(), Time::now());
        let disk = rustix::fs::statvfs(&self.folder).ok();
        let disk = disk.as_ref();
        let files = self.slot.certificates().into_iter();
        let late = files.filter(|it| is_late_in_life(it.valid_from, it.expires_at, now));
        NodeFigures {
            resources: NodeResources {
                connections: self.meters.sum("bifrust_connections"),
                clients: recent.clients.last().copied().unwrap_or(0),
                cpu_cores_used: recent.cpu_cores,
                cpu_cores,
                memory_bytes: process::resident_bytes(),
                memory_total_bytes: self.memory_total_bytes,
                data_bytes: self.store.disk_bytes(),
                disk_free_bytes: disk.map(|it| it.f_bavail.saturating_mul(it.f_frsize)),
                disk_total_bytes: disk.map(|it| it.f_blocks.saturating_mul(it.f_frsize)),
            },
            recent,
            certificates: late.map(|it| (it.path, it.expires_at)).collect(),
            last_backup: self.slot.last_backup(),
        }
    }
}
