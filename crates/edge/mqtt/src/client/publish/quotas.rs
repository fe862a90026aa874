//! The quotas on the copies of a publish.

use bifrust_dist::{Matched, MemberId, Pick};
use bifrust_model::Message;
use bifrust_registry::Quota;
use bifrust_usage::Level;

use crate::id::Seat;
use crate::shard::Shard;

impl Shard {
    /// Charges a retained message that a client publishes.
    #[cold]
    pub(super) fn charge_retained(&mut self, seat: Seat, message: &Message) {
        self.charge(seat, Quota::TotalRetainedMessagesPerSeconds, 1);
        self.charge(seat, Quota::TotalRetainedBytesPerSecond, message.weight());
    }

    /// Applies the quotas on copies to a publish. Returns false if it has to be refused, because persistent sessions
    /// would store it (`is_kept`) and their queues have no room. A retained message is stored already, so it is too late
    /// to refuse it (guarantee C3).
    #[cold]
    pub(super) fn admit_copies(
        &mut self,
        seat: Seat,
        message: &Message,
        (matched, picks): (&Matched, &[Pick]),
        is_kept: impl FnOnce() -> bool,
    ) -> bool {
        let Some(limited) = self.limited(seat.slot) else {
            return true;
        };
        let members = picks.iter().filter_map(|pick| matched.picked(*pick));
        let durable = members.filter(|(_, member)| matches!(member.id, MemberId::Inbox { .. }));
        let durable_members = durable.count();
        let space = Quota::TotalPersistentSessionSpaceBytes;
        if let Some(limit) = limited.limits.get(space)
            && !limited.account.has_room(Level::QueuedBytes, 1, limit)
            && !message.retain
            && is_kept()
        {
            let exceeded = self.edge.services.usage.exceeded(space);
            self.report_refusal(seat, exceeded, Some(&message.topic));
            return false;
        }
        let copies = matched.inboxes.len() + durable_members;
        if copies > 0 {
            let bytes = copies.saturating_mul(message.weight());
            let quota = Quota::TotalPersistentFanOutBytesPerSeconds;
            self.charge_to(&limited, seat, quota, bytes);
        }
        if !matched.live.is_empty() || picks.len() > durable_members {
            let quota = Quota::TotalTransientFanOutBytesPerSeconds;
            self.charge_to(&limited, seat, quota, 0);
        }
        true
    }
}
