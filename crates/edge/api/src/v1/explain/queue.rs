//! Compares the queue of a client with its limits, and with the room that the disk and the quota leave it.

use bifrust_management::clients::{Found, Target};

use super::advice;
use crate::problem::Problem;

pub(super) struct Queue {
    /// The size and the limits in words.
    pub(super) size: String,
    /// What to do about a full queue; `None` if the queue has room.
    pub(super) advice_if_full: Option<&'static str>,
    /// Whether a limit applies to it, besides the disk and the quota.
    pub(super) has_limit: bool,
}

impl Queue {
    pub(super) async fn read(target: &Target<'_>, found: &Found) -> Result<Self, Problem> {
        let details = target.details(found).await?;
        let connection = found.connection.as_ref();
        let (messages, bytes) = match details.stored_queue {
            Some(queue) => (queue.messages, queue.bytes),
            None => connection.map_or((0, 0), |it| (it.queued_messages, it.queued_bytes)),
        };
        let settings = target.tenant.settings.load_full();
        let own = details.limits;
        let (messages_max, bytes_max) = match details.stored_queue {
            Some(_) => (
                own.messages.or(settings.session_inbox_size),
                own.bytes.or(settings.session_inbox_bytes),
            ),
            None => (
                Some(settings.memory_queue_messages()),
                Some(settings.memory_queue_bytes()),
            ),
        };
        let mut limits = own;
        limits.bytes = bytes_max;
        let inbox = &target.broker.services.inbox;
        let lacks_room = (found.stored.as_ref().zip(details.stored_queue))
            .is_some_and(|(session, size)| inbox.lacks_room(session, size, limits));
        let messages_max = messages_max.map(u64::from);
        let has_all_messages = messages_max.is_some_and(|max| messages >= max);
        let has_all_bytes = bytes_max.is_some_and(|max| bytes >= max);
        let of = |max: Option<u64>| max.map(|max| format!(" of {max}")).unwrap_or_default();
        let advice = if (has_all_messages && own.messages.is_some())
            || (has_all_bytes && own.bytes.is_some())
        {
            Some(advice::FULL_AT_OWN_LIMIT)
        } else if has_all_messages || has_all_bytes {
            Some(advice::FULL_QUEUE)
        } else if own.refuses_publishers {
            lacks_room.then_some(advice::REFUSING_QUEUE)
        } else {
            lacks_room.then_some(advice::NO_ROOM)
        };
        Ok(Self {
            size: format!(
                "{messages}{} messages, {bytes}{} bytes",
                of(messages_max),
                of(bytes_max)
            ),
            advice_if_full: advice,
            has_limit: messages_max.is_some() || bytes_max.is_some(),
        })
    }
}
