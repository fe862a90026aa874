//! A node that joins empty takes the place of nodes that are down. It is not ready until the cluster has their copies
//! again, because operators and Kubernetes replace the next node as soon as this one is ready.
//!
//! ```text
//! ask all nodes for their ranges --> voters that do not answer --> this node's load --> the leaders replace them
//! ```
//!
//! A node that finds all voters answering is ready at once, and replaces no node that fails later.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use bifrust_api::{Health, Lacking, Nodes, Replicas};
use bifrust_cluster::{Cluster, NodeId};
use bifrust_kv::Stores;
use bifrust_threads::supervised;
use tokio::runtime::Handle;

use super::{Data, SERVICES, replaced};

const FILE: &str = "fetching";

/// Pause between two rounds of questions to all nodes.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Time between two reports of what is lacking.
const SAY_EVERY: Duration = Duration::from_secs(10);

/// How long the start waits to learn whether copies are lacking. After that, the node starts unready.
const FIRST_LOOK_WITHIN: Duration = Duration::from_secs(10);

/// A file in the data folder of a node that has joined empty and has not been ready yet. With it, the node goes on
/// fetching after a restart.
pub(crate) struct FetchingMark(PathBuf);

impl FetchingMark {
    /// Marks a data folder without data, or finds the mark of an earlier start. Call this before ranges are opened.
    pub(crate) fn of(folder: &Path, data: Data) -> io::Result<Option<Self>> {
        let path = folder.join(FILE);
        if data == Data::None {
            let created = File::create(&path).and_then(|_| File::open(folder)?.sync_all());
            created.map_err(|error| {
                let why = format!("cannot create {}: {error}", path.display());
                io::Error::new(error.kind(), why)
            })?;
        }
        Ok(path.try_exists()?.then_some(Self(path)))
    }

    fn remove(self) {
        if let Err(error) = fs::remove_file(&self.0) {
            tracing::warn!(%error, "could not remove {}", self.0.display());
        }
    }
}

/// A node with a [`FetchingMark`].
pub(crate) struct Newcomer {
    pub(crate) mark: FetchingMark,
    pub(crate) cluster: Cluster,
    pub(crate) nodes: Nodes,
    pub(crate) ranges: bifrust_kv::Node,
    pub(crate) health: Health,
}

impl Newcomer {
    /// Keeps the node unready while copies are lacking. Returns when it is known whether any are.
    pub(crate) fn start(self, runtime: &Handle) {
        self.health.set_fetching(true);
        let (undecided, decided) = mpsc::channel();
        runtime.spawn(supervised("fetch", self.fetch(undecided)));
        let _ = decided.recv_timeout(FIRST_LOOK_WITHIN); // Dropping the sender is the signal.
    }

    async fn fetch(self, undecided: mpsc::Sender<()>) {
        let mut undecided = Some(undecided);
        let mut replaced = BTreeSet::new();
        let mut said: Option<Instant> = None;
        while self.cluster.status().await.is_ok() {
            if let Some((replicas, lacking)) = self.look().await {
                if lacking.ranges == 0 {
                    replaced.retain(|node| !replicas.are_on(*node));
                    break;
                }
                if said.is_none_or(|said| said.elapsed() >= SAY_EVERY) {
                    said = Some(Instant::now());
                    say(&lacking);
                }
                replaced.extend(&lacking.nodes);
                self.ranges.set_replaces(lacking.nodes);
                undecided = None;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        // If this node has left its cluster meanwhile, its next start goes on.
        if self.cluster.status().await.is_err() {
            return;
        }
        self.ranges.set_replaces(BTreeSet::new());
        self.mark.remove();
        self.health.set_fetching(false);
        drop(undecided);
        if said.is_some() {
            tracing::info!("this node has stopped fetching replicas, and is ready");
        }
        replaced::announce(&self.cluster, &replaced).await;
    }

    /// `None` while this node does not know which services it should store, or all their ranges, and while it is drained.
    async fn look(&self) -> Option<(Replicas, Lacking)> {
        let own = self.nodes.own();
        let replicas = Replicas::ask(&self.nodes).await;
        let stores = Stores::of(&self.cluster.landscape().load());
        let lacking = replicas.lacking(own, |node, service| stores.takes(node, service));
        // A newcomer replaces only copies of the services that it stores, so other sub-clusters may be down.
        let own_services = SERVICES.into_iter().filter(|it| stores.takes(own, it));
        let is_known = stores.is_available(own) && replicas.cover(&Vec::from_iter(own_services));
        is_known.then_some((replicas, lacking))
    }
}

fn say(Lacking { ranges, nodes }: &Lacking) {
    let nodes: Vec<_> = nodes.iter().map(NodeId::to_string).collect();
    tracing::info!(
        silent = nodes.join(", "),
        "this node is not ready yet: it takes the place of nodes that do not answer, and {ranges} ranges still lack a replica"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_was_empty_stays_marked_until_the_copies_are_complete() {
        let folder = tempfile::tempdir().unwrap();
        let mark = |data| FetchingMark::of(folder.path(), data).unwrap();
        assert!(mark(Data::Replicated).is_none());
        assert!(mark(Data::None).is_some());
        mark(Data::Replicated).expect("after a restart").remove();
        assert!(mark(Data::Replicated).is_none());
    }
}
