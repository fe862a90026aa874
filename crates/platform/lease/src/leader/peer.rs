//! What the leader knows of one node on the roster.

use bifrust_planted::{lease::Fault, planted};

use crate::{BootTime, Notice, Recent, Span, Terms};

#[derive(Debug)]
pub(super) struct Peer {
    /// The node may have a lease until then, by the leader's clock.
    pub(super) until: BootTime,
    /// The log position that the node reported last.
    pub(super) acknowledged: Option<u64>,
    /// When the unacknowledged notice was sent. A node gets one notice at a time.
    notified_at: Option<BootTime>,
    down_since: Option<BootTime>,
    /// When the node's removal was proposed. From then on it gets no lease, because a proposal
    /// cannot be taken back.
    removal_at: Option<BootTime>,
}

impl Peer {
    pub(super) fn new(until: BootTime) -> Self {
        Self {
            until,
            acknowledged: None,
            notified_at: None,
            down_since: None,
            removal_at: None,
        }
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.removal_at.is_some()
    }

    /// A late report may name an earlier position. Then the node gets some changes twice.
    pub(super) fn handle_acknowledged(&mut self, position: u64) {
        self.acknowledged = Some(position);
        self.notified_at = None;
    }

    /// Whether the node has a lease, lacks changes, and has no notice under way.
    pub(super) fn needs_notice(&self, now: BootTime, recent: &Recent, terms: &Terms) -> bool {
        let is_complete = self.acknowledged >= Some(recent.last());
        let waits = self
            .notified_at
            .is_some_and(|at| now < at + terms.retry_after());
        self.until > now && !is_complete && !waits
    }

    /// The notice that is sent now.
    pub(super) fn notice<S: Span>(
        &mut self,
        now: BootTime,
        span: &S,
        recent: &Recent,
    ) -> Notice<S> {
        let last = recent.last();
        self.notified_at = Some(now);
        let span = span.clone();
        let Some(acknowledged) = self.acknowledged else {
            // This asks for the node's position.
            return Notice {
                span,
                after: Some(last),
                through: last,
                changes: Vec::new(),
            };
        };
        let changes = recent.after(acknowledged);
        Notice {
            span,
            after: changes.is_some().then_some(acknowledged),
            through: changes
                .as_ref()
                .and_then(|changes| changes.last())
                .map_or(last, |changes| changes.position),
            changes: changes.unwrap_or_default(),
        }
    }

    /// Returns whether to propose the node's removal: it was down for the time of grace, and has no
    /// lease. The proposal may be lost, and is repeated until the node is off the roster.
    pub(super) fn check_removal(&mut self, now: BootTime, is_up: bool, terms: &Terms) -> bool {
        let is_due = if let Some(at) = self.removal_at {
            now >= at + terms.length
        } else if is_up {
            self.down_since = None;
            false
        } else {
            let down_since = *self.down_since.get_or_insert(now);
            let has_lease = self.until > now && !planted(Fault::RemovedWithLease);
            now >= down_since + terms.grace && !has_lease
        };
        if is_due {
            self.removal_at = Some(now);
        }
        is_due
    }
}
