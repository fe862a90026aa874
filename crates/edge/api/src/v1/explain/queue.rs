//! Compares the queue of a client with the limits that apply to it.

use bifrust_management::clients::{Found, Target};

use super::advice;
use crate::problem::Problem;

pub(super) struct Queue {
    /// The size and the limits in words.
    pub(super) size: String,
    /// What to do about a full queue; `None` if the queue has room.
    pub(super) advice_if_full: Option<&'static str>,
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
        let messages_max = u64::from(own.messages.unwrap_or(settings.session_inbox_size));
        let bytes_max = own.bytes.unwrap_or(settings.session_inbox_bytes);
        let (has_all_messages, has_all_bytes) = (messages >= messages_max, bytes >= bytes_max);
        let advice = if (has_all_messages && own.messages.is_some())
            || (has_all_bytes && own.bytes.is_some())
        {
            advice::FULL_AT_OWN_LIMIT
        } else {
            advice::FULL_QUEUE
        };
        Ok(Self {
            size: format!("{messages} of {messages_max} messages, {bytes} of {bytes_max} bytes"),
            advice_if_full: (has_all_messages || has_all_bytes).then_some(advice),
        })
    }
}
