//! Marks sessions for losses that their own queues do not see, and answers questions about marks.

use bifrust_kv::Then;
use bifrust_model::{SessionKey, TopicFilter};

use super::Inbox;
use crate::store::group::Action;
use crate::store::{Command, Holding, MarkLoss};
use crate::{
    GroupError, InboxError, PartitionKey, QueueSize, SessionLimits, SessionRef, StoredSession,
};

impl Inbox {
    /// Marks the session with this incarnation, so that its next CONNACK has Session Present 0. Its connection stays. Does
    /// nothing while some nodes know no marks.
    pub fn mark_loss(
        &self,
        session: &SessionKey,
        incarnation: u64,
        done: Then<Result<(), InboxError>>,
    ) {
        if !self.hub().marks_losses() {
            return done(Ok(()));
        }
        let command = Command::MarkLoss(MarkLoss {
            session: session.clone(),
            incarnation,
            lost_ms: Some(self.hub().clock.now_ms()),
            closes: false,
        });
        self.expect_done(session, command, done);
    }

    /// Ends subscriptions that the client's rules forbid. The session is marked first, because its client counts on them.
    pub fn end_forbidden(
        &self,
        session: SessionRef,
        incarnation: u64,
        filters: Vec<TopicFilter>,
        done: Then<Result<Vec<bool>, InboxError>>,
    ) {
        let (inbox, key) = (self.clone(), session.key());
        let marked = move |result: Result<(), InboxError>| match result {
            Ok(()) => inbox.unsubscribe(&session, filters, done),
            Err(error) => done(Err(error)),
        };
        self.mark_loss(&key, incarnation, Box::new(marked));
    }

    /// Has the automatic queue with this partition 0 mark its persistent members.
    pub fn mark_members(&self, first: &PartitionKey, done: Then<Result<(), GroupError>>) {
        if !self.hub().marks_losses() {
            return done(Ok(()));
        }
        let replied = move |reply: Result<_, _>| {
            done(reply.map(drop).map_err(|_| GroupError::Unavailable));
        };
        (self.groups()).execute(first, Action::Missed, Box::new(replied));
    }

    /// Whether the disk or the tenant's quota leave a session's queue no room. `limits` are its own, or else those of its tenant.
    /// A marked session counts as one that has to drain below half of its room.
    pub fn lacks_room(
        &self,
        session: &StoredSession,
        size: QueueSize,
        limits: SessionLimits,
    ) -> bool {
        let doubling = u32::from(session.marked_ms.is_some());
        let queue = Holding {
            messages: size.messages << doubling,
            bytes: size.bytes << doubling,
            is_connected: session.owner.is_some(),
            spares_quota: !limits.refuses_publishers && limits.bytes.is_none(),
            incarnation: session.incarnation,
        };
        (self.hub().room(session.key.tenant)).is_some_and(|room| room.is_full(queue))
    }

    /// Whether all nodes know [`SessionLimits::drops_oldest`].
    pub fn can_drop_oldest(&self) -> bool {
        self.hub().marks_losses()
    }

    /// Whether this connection has to end, because its session was marked. An empty push announces that.
    pub fn must_close(&self, session: &SessionRef) -> bool {
        self.hub().online.must_close(&session.key(), session.epoch)
    }

    /// Some sessions that this node leads, and that a full queue has marked.
    pub fn marked_sessions(&self) -> Vec<SessionKey> {
        self.hub().marked.sessions()
    }
}
