//! Lets one node at a time work on the scheduled backups, and tells it what a killed node has left behind.
//!
//! A node marks itself as busy, and then asks all others. Of two nodes that do so at once, at least one finds the other
//! busy, and tries again later. A node that counts as down is not asked. So during a partition, a node may abort
//! the upload of another one, or make a second backup. One of the two is completed in either case.

use std::cell::Cell;
use std::fs;
use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::nodes::{NoAnswer, NodeRequest, Nodes};

const FILE: &str = "backup-upload.json";

/// A node without progress for this long loses its turn, because a network file system can block it for good. A request
/// to S3 is given up before that.
const STUCK_AFTER: Duration = Duration::from_secs(20 * 60);

/// After this time, nodes that do not answer no longer hold back a backup.
const SILENT_FOR: Duration = Duration::from_secs(60);

/// An upload that was begun. Not all S3 servers can list those, so each node remembers the latest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct BegunUpload {
    pub(super) name: String,
    pub(super) id: String,
}

#[derive(Serialize, Deserialize)]
struct AskTurn;

#[derive(Serialize, Deserialize)]
struct TurnState {
    is_busy: bool,
    section: String,
    upload: Option<BegunUpload>,
}

impl NodeRequest for AskTurn {
    const NAME: &'static str = "backup.turn";
    type Answer = TurnState;
}

/// Tells a node of the running upload, or that none is left.
#[derive(Serialize, Deserialize)]
struct RecordUpload(Option<BegunUpload>);

impl NodeRequest for RecordUpload {
    const NAME: &'static str = "backup.upload";
    type Answer = ();
}

struct State {
    /// When this node last made progress in its turn; `None` outside of a turn.
    active_at: Mutex<Option<Instant>>,
    upload: Mutex<Option<BegunUpload>>,
    path: PathBuf,
    /// This node's `[backup]`.
    section: String,
}

impl State {
    fn record(&self, new: Option<BegunUpload>) {
        let mut upload = self.upload.lock();
        let json = serde_json::to_vec(&new).unwrap_or_default();
        *upload = new;
        if let Err(error) = bifrust_storage::write_private(&self.path, json) {
            tracing::warn!(%error, "could not save the id of the backup's upload");
        }
    }
}

pub(super) struct Turns {
    nodes: Nodes,
    state: Arc<State>,
    /// Since when each request has found a node that does not answer.
    silent_since: Cell<Option<Instant>>,
}

/// The right to work on the backups, until it is dropped.
pub(super) struct Turn<'a> {
    turns: &'a Turns,
    /// The uploads that may have been interrupted.
    pub(super) left_behind: Vec<BegunUpload>,
    /// Whether all nodes that have answered have the same `[backup]`.
    pub(super) is_unanimous: bool,
}

impl Turns {
    /// Makes this node answer the others.
    pub(super) fn serve(folder: &Path, nodes: &Nodes, section: String) -> Self {
        let path = folder.join(FILE);
        let saved = fs::read(&path)
            .ok()
            .and_then(|json| serde_json::from_slice(&json).ok());
        let state = Arc::new(State {
            active_at: Mutex::default(),
            upload: Mutex::new(saved.flatten()),
            path,
            section,
        });
        let (asked, told) = (state.clone(), state.clone());
        nodes.serve(move |AskTurn| {
            let is_busy = asked
                .active_at
                .lock()
                .is_some_and(|at| at.elapsed() < STUCK_AFTER);
            let upload = asked.upload.try_lock().and_then(|it| it.clone());
            ready(TurnState {
                is_busy,
                section: asked.section.clone(),
                upload,
            })
        });
        nodes.serve(move |RecordUpload(upload)| {
            let state = told.clone();
            async move { drop(tokio::task::spawn_blocking(move || state.record(upload)).await) }
        });
        let nodes = nodes.clone();
        Self {
            nodes,
            state,
            silent_since: Cell::default(),
        }
    }

    /// `None` if another node is busy, or may be.
    pub(super) async fn take(&self) -> Option<Turn<'_>> {
        *self.state.active_at.lock() = Some(Instant::now());
        let mut turn = Turn {
            turns: self,
            left_behind: Vec::new(),
            is_unanimous: false,
        };
        let answers = self.nodes.ask_all(&AskTurn).await;
        let is_slow = |(_, why): &(_, NoAnswer)| matches!(why, NoAnswer::Busy | NoAnswer::TimedOut);
        let own = self.nodes.own();
        let busy = answers
            .answered
            .iter()
            .find(|(node, state)| *node != own && state.is_busy);
        let since = self.silent_since.take().unwrap_or_else(Instant::now);
        let has_silent = answers.missing.iter().any(is_slow);
        self.silent_since.set(has_silent.then_some(since));
        if let Some((_, TurnState { upload, .. })) = busy {
            // This node may have started after the announcement.
            if upload.is_some() && *self.state.upload.lock() != *upload {
                self.state.record(upload.clone());
            }
            return None;
        }
        if has_silent && since.elapsed() < SILENT_FOR {
            return None;
        }
        self.silent_since.set(None);
        turn.is_unanimous =
            (answers.answered.iter()).all(|(_, state)| state.section == self.state.section);
        turn.left_behind = answers
            .answered
            .into_iter()
            .filter_map(|(_, state)| state.upload)
            .collect();
        turn.left_behind.sort();
        turn.left_behind.dedup();
        Some(turn)
    }
}

impl Turn<'_> {
    pub(super) fn note_progress(&self) {
        *self.turns.state.active_at.lock() = Some(Instant::now());
    }

    /// Tells all nodes of the running upload, or that none is left.
    pub(super) async fn announce(&self, upload: Option<BegunUpload>) {
        self.turns.nodes.ask_all(&RecordUpload(upload)).await;
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        *self.turns.state.active_at.lock() = None;
    }
}
