//! Log lines about the first message that a session or group loses. Operators search for them, so their words and fields,
//! which docs/operating/monitoring.md documents, must not change.

use ahash::RandomState;
use bifrust_model::{ClientInfo, EventKind, TenantName};
use hashbrown::HashMap;

use super::{Entry, Step};
use crate::line_limit::LineLimit;
use crate::refusals::short;

/// Maximum number of lines within [`WINDOW_MS`], for the whole node.
const LINES_MAX: u32 = 20;
const WINDOW_MS: u64 = 10_000;

/// Time after which a session's next drop is logged again. With the rate of lines, it limits the remembered sessions
/// to about 7,200.
const AGAIN_MS: u64 = 60 * 60 * 1000;

/// The client whose session has lost a message, if the entry says so. Other drops name the publisher, or no client.
pub(super) fn loser(entry: &Entry) -> Option<&str> {
    use EventKind::{Overflowed, OversizePacketDropped, Qos0Dropped, Qos1Dropped, Qos2Dropped};
    let is_of_receiver = matches!(
        entry.event,
        None | Some(Qos0Dropped | Qos1Dropped | Qos2Dropped | Overflowed | OversizePacketDropped)
    );
    // A refused message names its publisher. An offline session gets no QoS 0 messages by design.
    let is_loss = !matches!(entry.drop_reason, Some("refused" | "offline_qos0"));
    (entry.client.as_deref()).filter(|_| entry.step == Step::Dropped && is_of_receiver && is_loss)
}

/// The group that has lost messages, if the entry says so. The audit log has what an operator has deleted.
pub(super) fn losing_group(entry: &Entry) -> Option<&str> {
    (entry.group.as_deref()).filter(|_| entry.drop_reason != Some("group_purged"))
}

/// Decides which drops of a node are logged.
pub(super) struct FirstDrops {
    limit: LineLimit,
    hasher: RandomState,
    /// When sessions were logged, by a hash of tenant and client id.
    logged_ms: HashMap<u64, u64, RandomState>,
}

impl Default for FirstDrops {
    fn default() -> Self {
        Self {
            limit: LineLimit::new(LINES_MAX, WINDOW_MS),
            hasher: RandomState::new(),
            logged_ms: HashMap::default(),
        }
    }
}

impl FirstDrops {
    /// Whether the log may name a member that holds up its group. These lines share the limits of those about drops.
    pub(super) fn admits_stall(&mut self, now_ms: u64, client: &ClientInfo) -> bool {
        self.admit(
            now_ms,
            self.hasher
                .hash_one((&client.tenant, &client.client, "stall")),
        )
    }

    pub(super) fn log(&mut self, now_ms: u64, tenant: &TenantName, client: &str, entry: &Entry) {
        if self.admit(now_ms, self.hasher.hash_one((tenant, client))) {
            // The log escapes line breaks and control characters in fields of text.
            tracing::warn!(
                tenant = tenant.as_str(),
                client = &*short(client),
                topic = &*short(entry.topic.as_deref().unwrap_or_default()),
                reason = &*short(&entry.detail),
                "dropped a message for a session; further drops of this session are only counted"
            );
        }
    }

    /// Each cause has its own line, so that a full queue does not hide the loss of the whole backlog.
    pub(super) fn log_group(
        &mut self,
        now_ms: u64,
        tenant: &TenantName,
        group: &str,
        entry: &Entry,
        messages: u64,
    ) {
        let key = self
            .hasher
            .hash_one((tenant, group, entry.drop_reason, entry.topic.is_some()));
        if self.admit(now_ms, key) {
            tracing::warn!(
                tenant = tenant.as_str(),
                group = &*short(group),
                messages,
                reason = entry.detail.as_str(),
                "dropped messages of a group; further drops with this cause are only counted"
            );
        }
    }

    /// Logs the number of suppressed lines when a window is over.
    pub(super) fn advance(&mut self, now_ms: u64) {
        let left_out = self.limit.advance(now_ms);
        if left_out > 0 {
            tracing::warn!(
                left_out,
                "dropped messages for further sessions, which are not in the log, to limit its rate"
            );
        }
    }

    /// A session whose line is suppressed is not remembered, so a later drop is logged instead.
    fn admit(&mut self, now_ms: u64, session: u64) -> bool {
        let is_recent = |logged_ms: u64| now_ms < logged_ms + AGAIN_MS;
        if self.logged_ms.get(&session).copied().is_some_and(is_recent) {
            return false;
        }
        self.advance(now_ms);
        if !self.limit.admit() {
            return false;
        }
        self.logged_ms.retain(|_, logged_ms| is_recent(*logged_ms));
        self.logged_ms.insert(session, now_ms);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_session_is_logged_once_an_hour_within_the_rate() {
        let mut drops = FirstDrops::default();
        let mut logged = |now_ms| (0..30).filter(|it| drops.admit(now_ms, *it)).count();
        assert_eq!(logged(WINDOW_MS), 20);
        assert_eq!(logged(WINDOW_MS + 1), 0);
        assert_eq!(logged(2 * WINDOW_MS), 10, "those that were left out");
        assert_eq!(logged(AGAIN_MS), 0);
        assert_eq!(logged(AGAIN_MS + 2 * WINDOW_MS), 20);
        assert_eq!(drops.logged_ms.len(), 20, "the others are forgotten");
    }
}
