//! The quotas on a publish and its copies.

use std::sync::Arc;

use bifrust_dist::{MatchError, Matched, Pick};
use bifrust_model::Message;
use bifrust_registry::Quota;
use bifrust_usage::Level;

use crate::client::{Client, WithSession};
use crate::mailbox::{Completion, PublishStep};
use crate::session::inbound::Stage;

impl<P: WithSession> Client<'_, P> {
    #[inline]
    pub(super) fn charge_publish(&mut self) {
        if self
            .cx
            .usage_counters
            .limits_messages(self.connection.counter)
        {
            self.charge(Quota::TotalInboundMessagesPerSecond, 1);
        }
    }

    /// Charges a retained message that a client publishes.
    #[cold]
    pub(super) fn charge_retained(&mut self, message: &Message) {
        self.charge(Quota::TotalRetainedMessagesPerSeconds, 1);
        self.charge(Quota::TotalRetainedBytesPerSecond, message.weight());
    }

    /// While the queues of persistent sessions have no room, looks up the receivers of a retained message before it is
    /// stored. Returns whether the publish waits for that. A client can always clear a retained message.
    #[inline]
    pub(super) fn preview_if_full(&mut self, number: u64) -> bool {
        if !self.cx.usage_counters.is_limited(self.connection.counter) {
            return false;
        }
        let Some(waiting) = self.state.inbound.get(number) else {
            return false;
        };
        let (tenant, message) = (
            waiting.publication.tenant.number,
            &waiting.publication.message,
        );
        if waiting.token.is_none()
            || message.payload.is_empty()
            || self.cx.edge.services.usage.has_queue_space(tenant)
        {
            return false;
        }
        waiting.stage = Stage::Match;
        waiting.matching_ms = self.cx.now_ms;
        self.cx
            .look_up(self.id, tenant, &message.topic, move |result| {
                Completion::Step(number, PublishStep::Previewed(result))
            });
        self.state.inbound.has_preview = true;
        self.wait_for_stores();
        true
    }

    /// Lets the retained publishes go on that have waited for a preview, until one of them needs its own.
    pub(super) fn end_preview(&mut self) {
        self.state.inbound.has_preview = false;
        for number in self.state.inbound.numbers() {
            if self.state.inbound.has_preview {
                return;
            }
            if self
                .state
                .inbound
                .get(number)
                .is_some_and(|it| it.stage == Stage::Order)
            {
                self.store_copy(number);
            }
        }
    }

    /// Refuses the message if a persistent session would store it, and stores its retained copy otherwise.
    pub(super) fn previewed(&mut self, number: u64, result: Result<Arc<Matched>, MatchError>) {
        let Some(waiting) = self.state.inbound.get(number) else {
            return;
        };
        let (tenant, message) = (
            waiting.publication.tenant.number,
            &waiting.publication.message,
        );
        let services = &self.cx.edge.services;
        match result.map(|matched| services.check_session_space(tenant, message, &matched)) {
            Ok(Ok(())) => self.keep_copy(number),
            Ok(Err(exceeded)) => {
                let topic = message.topic.clone();
                self.report().exceeded(exceeded, Some(&topic));
                self.publish_failed(number, true);
            }
            Err(error) => self.publish_matched(number, Err(error)),
        }
    }

    /// Applies the quotas on copies to a publish. Returns false if it has to be refused, because persistent sessions
    /// would store it (`is_kept`) and their queues have no room. A retained message is stored already, so it is too late
    /// to refuse it (guarantee C3): [`Self::preview_if_full`] has done that.
    #[cold]
    pub(super) fn admit_copies(
        &mut self,
        message: &Message,
        (matched, picks): (&Matched, &[Pick]),
        is_kept: impl FnOnce() -> bool,
    ) -> bool {
        let Some(limited) = self.limited() else {
            return true;
        };
        let members = picks.iter().filter_map(|pick| matched.picked(*pick));
        let persistent = members.filter(|(_, member)| member.id.is_durable());
        let persistent_members = persistent.count();
        let space = Quota::TotalPersistentSessionSpaceBytes;
        if let Some(limit) = limited.limits.get(space)
            && !limited.account.has_room(Level::QueuedBytes, 1, limit)
            && !message.retain
            && is_kept()
        {
            let exceeded = self.cx.edge.services.usage.exceeded(space);
            self.report().exceeded(exceeded, Some(&message.topic));
            return false;
        }
        let copies = matched.inboxes.len() + persistent_members;
        if copies > 0 {
            let bytes = copies.saturating_mul(message.weight());
            let quota = Quota::TotalPersistentFanOutBytesPerSeconds;
            self.charge_to(&limited, quota, bytes);
        }
        if !matched.live.is_empty() || picks.len() > persistent_members {
            let quota = Quota::TotalTransientFanOutBytesPerSeconds;
            self.charge_to(&limited, quota, 0);
        }
        true
    }
}
