//! Remembers the last backup. The node that has made one tells all nodes, and each keeps that in its data folder, because
//! an operator needs to know it most when that node is lost.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bifrust_formats::fields::Time;
use bifrust_formats::types::LastBackup;
use bifrust_kv::backup::Totals;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::nodes::{NodeRequest, Nodes};

const FILE: &str = "last-backup.json";

/// Tells a node of a completed backup.
#[derive(Serialize, Deserialize)]
struct RecordBackup(LastBackup);

impl NodeRequest for RecordBackup {
    const NAME: &'static str = "backup.record";
    type Answer = ();
}

pub(super) struct BackupRecord {
    path: PathBuf,
    last: Mutex<Option<LastBackup>>,
}

impl BackupRecord {
    /// Reads what an earlier start has saved, and records the backups that nodes announce from now on.
    pub(super) fn serve(folder: &Path, nodes: &Nodes) -> Arc<Self> {
        let path = folder.join(FILE);
        let saved = fs::read(&path).ok();
        let last = Mutex::new(saved.and_then(|json| serde_json::from_slice(&json).ok()));
        let record = Arc::new(Self { path, last });
        let told = record.clone();
        nodes.serve(move |RecordBackup(backup)| told.clone().set(backup));
        record
    }

    pub(super) fn get(&self) -> Option<LastBackup> {
        (self.last.lock().unwrap_or_else(PoisonError::into_inner)).clone()
    }

    async fn set(self: Arc<Self>, backup: LastBackup) {
        let (path, json) = (self.path.clone(), serde_json::to_vec(&backup));
        let save = move || {
            let new = path.with_extension("new");
            fs::write(&new, json?)?;
            fs::rename(new, path)
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(save).await {
            tracing::warn!(%error, "could not save the time of the last backup");
        }
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(backup);
    }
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
