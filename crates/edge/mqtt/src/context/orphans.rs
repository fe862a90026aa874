//! QoS 2 publishes that were given up after their choices of group members were stored. These members still get them.

use std::collections::{HashMap, VecDeque};

use bifrust_inbox::PicksError;

use super::Context;
use crate::id::ConnectionId;
use crate::session::inbound::{Stage, Waiting};
use crate::session::orphan::Orphan;

#[derive(Default)]
pub(crate) struct Orphans {
    /// These go to their members when the current handler has returned.
    ready: VecDeque<Orphan>,
    /// Refused publishes by their tokens, while their stored choices are being removed.
    refused: HashMap<(ConnectionId, u64), Box<Orphan>>,
}

impl Orphans {
    pub(crate) fn add(&mut self, orphan: Orphan) {
        self.ready.push_back(orphan);
    }

    /// Adds a publish that leaves the pipeline without being routed, if it has stored choices.
    pub(crate) fn add_waiting(&mut self, waiting: &Waiting) {
        // While the choices are still being stored, the answer of the inbox service brings the orphan.
        if waiting.stage != Stage::Pick
            && let Some(targets) = waiting.picks.as_ref().and_then(|picks| picks.targets())
            && let Some(orphan) = Orphan::of(&waiting.publication, targets, targets.1.len())
        {
            self.add(*orphan);
        }
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<Orphan> {
        self.ready.pop_front()
    }

    pub(crate) fn begin_refusal(&mut self, id: ConnectionId, token: u64, orphan: Box<Orphan>) {
        self.refused.insert((id, token), orphan);
    }

    /// The stored choices of a publish are removed, or the removal has failed. After a failure, the client does not learn of
    /// the refusal, and repeats the publish.
    pub(crate) fn finish_refusal(&mut self, id: ConnectionId, token: u64, is_removed: bool) {
        if !self.refused.is_empty()
            && let Some(orphan) = self.refused.remove(&(id, token))
            && !is_removed
        {
            self.add(*orphan);
        }
    }
}

impl Context {
    /// Whether transient sessions recognise a repeated message, as they do in a cluster.
    pub(crate) fn recognises_repeats(&self) -> bool {
        self.edge.services.others.is_some()
    }

    /// Removes the members from an orphan whose choice could not be stored.
    pub(crate) fn keep_stored_picks(&self, orphan: &mut Orphan, result: Result<(), PicksError>) {
        // The retry chooses anew where nothing was stored. In a cluster it reaches the stored members itself.
        // Otherwise, in doubt, two members are better than none.
        if result.is_err_and(|failed| !failed.may_be_stored || self.recognises_repeats()) {
            orphan.picks.truncate(orphan.stored);
        }
    }
}
