//! Pauses publishers and refuses subscriptions while the node is low on memory.
//!
//! Acknowledgements free memory, so they must pass. Only a PUBLISH pauses its connection, and a client that owes
//! acknowledgements is read as long as it sends them between its publishes.

use bifrust_model::{EventKind, TopicFilter};
use bifrust_mqtt_codec::{Frame, PacketType, ReasonCode};

use super::{Client, Connected};
use crate::connection::Pause;

impl Client<'_, Connected> {
    /// Whether this packet has to wait. If so, the connection is paused.
    #[cold]
    pub(super) fn waits_for_memory(&mut self, frame: Frame) -> bool {
        let (throttle, tenant) = (&mut self.cx.throttle, self.state.tenant.number);
        match PacketType::of(frame.first) {
            Some(PacketType::Publish) => {}
            Some(PacketType::Puback | PacketType::Pubrec | PacketType::Pubcomp) => {
                throttle.renew_read_ahead(self.id);
                return false;
            }
            _ => return false,
        }
        if !throttle.pauses(tenant)
            || throttle.closing == Some(self.id)
            || self.state.in_flight() > 0 && throttle.take_read_ahead(self.id, frame.total_len())
        {
            throttle.count_publish(tenant, frame.total_len());
            return false;
        }
        throttle.waiting.push(self.id);
        self.pause(Pause::Memory);
        self.cx.edge.services.memory.count_pause();
        self.emit(EventKind::ResourceThrottled, |event| {
            event.detail("the node is low on memory, so reading pauses")
        });
        true
    }

    /// Reads from a paused publisher again if the pause is over, or if the client owes an acknowledgement.
    pub(crate) fn check_memory_pause(&mut self) {
        if self.cx.throttle.pauses(self.state.tenant.number) && self.state.in_flight() == 0 {
            self.cx.throttle.waiting.push(self.id);
        } else {
            self.resume(Pause::Memory);
        }
    }

    /// Whether a filter of a transient session is refused. Reports the refusal. Persistent sessions need no such check,
    /// because their subscriptions are on disk.
    pub(super) fn lacks_memory_for(&mut self, filter: &TopicFilter) -> bool {
        let (held, max) = (
            &self.state.subscriptions,
            self.cx.throttle.restrictions.subscriptions_max,
        );
        if max.is_none_or(|max| held.len() < max) || held.get(filter).is_some() {
            return false;
        }
        self.cx.edge.services.memory.count_refused_subscription();
        self.emit(EventKind::ResourceThrottled, |event| {
            let why =
                format!("the node is low on memory, so it refuses a subscription to {filter}");
            event.reason(ReasonCode::QUOTA_EXCEEDED.0).detail(why)
        });
        true
    }
}
