//! The quotas on the copies of a publish.

use bifrust_dist::{Matched, MemberId, Pick};
use bifrust_model::Message;
use bifrust_registry::Quota;
use bifrust_usage::Level;

use super::Publishing;

impl Publishing<'_> {
    /// Charges a retained message that a client publishes.
    #[cold]
    pub(super) fn charge_retained(&mut self, message: &Message) {
        self.client()
            .charge(Quota::TotalRetainedMessagesPerSeconds, 1);
        self.client()
            .charge(Quota::TotalRetainedBytesPerSecond, message.weight());
    }

    /// Applies the quotas on copies to a publish. Returns false if it has to be refused, because persistent sessions
    /// would store it (`is_kept`) and their queues have no room. A retained message is stored already, so it is too late
    /// to refuse it (guarantee C3).
    #[cold]
    pub(super) fn admit_copies(
        &mut self,
        message: &Message,
        (matched, picks): (&Matched, &[Pick]),
        is_kept: impl FnOnce() -> bool,
    ) -> bool {
        let Some(limited) = self.client().limited() else {
            return true;
        };
        let members = picks.iter().filter_map(|pick| matched.picked(*pick));
        let persistent = members.filter(|(_, member)| matches!(member.id, MemberId::Inbox { .. }));
        let persistent_members = persistent.count();
        let space = Quota::TotalPersistentSessionSpaceBytes;
        if let Some(limit) = limited.limits.get(space)
            && !limited.account.has_room(Level::QueuedBytes, 1, limit)
            && !message.retain
            && is_kept()
        {
            let exceeded = self.cx.edge.services.usage.exceeded(space);
            self.client().report_refusal(exceeded, Some(&message.topic));
            return false;
        }
        let copies = matched.inboxes.len() + persistent_members;
        if copies > 0 {
            let bytes = copies.saturating_mul(message.weight());
            let quota = Quota::TotalPersistentFanOutBytesPerSeconds;
            self.client().charge_to(&limited, quota, bytes);
        }
        if !matched.live.is_empty() || picks.len() > persistent_members {
            let quota = Quota::TotalTransientFanOutBytesPerSeconds;
            self.client().charge_to(&limited, quota, 0);
        }
        true
    }
}
