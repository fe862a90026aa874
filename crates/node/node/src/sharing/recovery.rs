//! Halts this node before ranges go back, and restarts it afterwards: what it has in memory may follow from writes
//! that are lost.
//!
//! All nodes restart at once, so the cluster forgets that the lost nodes were evicted. Each node keeps their ids in a
//! file for its next start. Otherwise ranges that kept their majority would wait ten minutes for the lost nodes.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bifrust_api::RecoveringNode;
use bifrust_cluster::NodeId;
use bifrust_inbox::Inbox;
use bifrust_mqtt::{Admin, Mailboxes};
use bifrust_threads::supervised;

use super::Reach;
use crate::cluster::WhenEnded;

/// Time for the answers to reach the operator before the node stops.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);

/// How long a halted node waits for the end of the recovery, whose node may fail. The requests that follow the halt have
/// 55 s together.
const RECOVERED_WITHIN: Duration = Duration::from_secs(60);

/// One id in hex on each line. Only a hint, so it is not synced.
const LOST_FILE: &str = "lost-nodes";

/// This node's part in `bifrust cluster recover`, and in another node's start with `--accept-data-loss`.
pub(crate) struct Recovering {
    pub(crate) reach: Arc<Reach>,
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) inbox: Inbox,
    pub(crate) when_ended: Arc<WhenEnded>,
    /// The data folder.
    pub(crate) folder: PathBuf,
}

impl RecoveringNode for Recovering {
    async fn halt(&self) {
        if self.reach.halt() {
            tracing::warn!(
                "this node serves no clients until it has restarted, because `bifrust cluster recover` or a node with \
                 --accept-data-loss is about to take ranges back"
            );
            tokio::spawn(supervised("halt", restart_at_last(self.when_ended.clone())));
            // Wills wait for the reconciliation, also those of the clients that are closed now.
            self.inbox.stop();
        }
        if self.reach.has_shards() {
            Admin::of(&self.mailboxes).end_without_lease().await;
        }
    }

    fn restart(&self, lost: Vec<NodeId>) {
        let (when_ended, file) = (self.when_ended.clone(), self.folder.join(LOST_FILE));
        tokio::spawn(supervised("restart", restart(when_ended, file, lost)));
    }
}

async fn restart_at_last(when_ended: Arc<WhenEnded>) {
    tokio::time::sleep(RECOVERED_WITHIN).await;
    tracing::warn!(
        "this node has to restart, because `bifrust cluster recover` has not finished; run the command again"
    );
    when_ended.ask_for_restart();
}

async fn restart(when_ended: Arc<WhenEnded>, file: PathBuf, lost: Vec<NodeId>) {
    tracing::warn!("this node has to restart, to read the ranges that may have gone back");
    let lines: Vec<_> = lost.iter().map(NodeId::to_string).collect();
    let saved = tokio::task::spawn_blocking(move || {
        bifrust_storage::write_private(&file, lines.join("\n"))
    })
    .await;
    if let Ok(Err(error)) = saved {
        tracing::warn!(%error, "could not save the ids of the lost nodes, so their replicas may be replaced only after ten minutes");
    }
    tokio::time::sleep(ANSWERED_WITHIN).await;
    when_ended.ask_for_restart();
}

/// The nodes that a recovery has given up just before this start. Later starts do not find them again.
pub(crate) fn take_lost_nodes(folder: &Path) -> BTreeSet<NodeId> {
    let file = folder.join(LOST_FILE);
    let Ok(text) = fs::read_to_string(&file) else {
        return BTreeSet::new();
    };
    if let Err(error) = fs::remove_file(&file) {
        tracing::warn!(%error, "could not remove {}", file.display());
    }
    let ids = text.lines().map(|line| u128::from_str_radix(line, 16));
    ids.filter_map(Result::ok).map(NodeId).collect()
}

/// Asks the leaders to replace the copies of `lost` at once, for as long as they would otherwise wait for these nodes.
pub(crate) async fn replace_copies_of(lost: BTreeSet<NodeId>, ranges: bifrust_kv::Node) {
    ranges.set_replaces(lost);
    tokio::time::sleep(super::rules().replace_after).await;
    ranges.set_replaces(BTreeSet::new());
}
