//! Remembers the last backup. The node that has made one tells all nodes, and each keeps that in its data folder, because
//! an operator needs to know it most when that node is lost.

use std::fs;
use std::path::{Path, PathBuf};

use bifrust_formats::fields::Time;
use bifrust_formats::types::LastBackup;
use bifrust_kv::backup::Totals;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::cluster::slot::ClusterSlot;
use crate::nodes::{NodeRequest, Nodes};

const FILE: &str = "last-backup.json";

/// Tells a node of a completed backup.
#[derive(Serialize, Deserialize)]
struct RecordBackup(LastBackup);

impl NodeRequest for RecordBackup {
    const NAME: &'static str = "backup.record";
    type Answer = ();
}

/// Reads what an earlier start has saved, and records the backups that nodes announce from now on. The slot gets both.
pub(super) fn serve(folder: &Path, nodes: &Nodes, slot: ClusterSlot) {
    let path = folder.join(FILE);
    let saved = fs::read(&path).ok();
    if let Some(backup) = saved.and_then(|json| serde_json::from_slice(&json).ok()) {
        slot.set_last_backup(backup);
    }
    nodes.serve(move |RecordBackup(backup)| record(path.clone(), slot.clone(), backup));
}

async fn record(path: PathBuf, slot: ClusterSlot, backup: LastBackup) {
    let json = serde_json::to_vec(&backup);
    let save = move || {
        let new = path.with_extension("new");
        bifrust_storage::write_private(&new, json?)?;
        fs::rename(new, path)
    };
    if let Ok(Err(error)) = tokio::task::spawn_blocking(save).await {
        tracing::warn!(%error, "could not save the time of the last backup");
    }
    slot.set_last_backup(backup);
}

/// Tells all nodes of each backup that this node completes. A node that is down misses it, and the others know it.
pub(super) async fn announce(mut completions: watch::Receiver<Totals>, nodes: Nodes) {
    while completions.changed().await.is_ok() {
        let Totals { rows, bytes, .. } = *completions.borrow_and_update();
        let backup = LastBackup {
            finished_at: Time::now().to_string(),
            node: nodes.own().to_string(),
            rows,
            bytes,
        };
        nodes.ask_all(&RecordBackup(backup)).await;
    }
}
