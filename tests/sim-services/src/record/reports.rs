//! The events by which brokers report what they refuse and drop.

use bifrust_model::{Event, EventKind};
use bifrust_mqtt_codec::{ReasonCode, Version};
use bifrust_sim_kv::Broken;

use super::Record;
use crate::brokers::version;
use crate::packet::{FIRST_MIXED, Filter, GROUPS, filter_text};

impl Record {
    /// A broker has emitted an event.
    pub(crate) fn report(&mut self, event: &Event) {
        if matches!(event.kind, EventKind::Qos1Dropped | EventKind::Qos2Dropped) {
            let mut groups = (FIRST_MIXED..GROUPS).map(Filter::Group);
            if let Some(group) = groups.find(|it| event.detail.starts_with(&filter_text(*it))) {
                *self.group_drops.entry(group).or_default() += 1;
            }
        }
        let peer = event.client.as_ref().and_then(|client| client.peer);
        let (Some(peer), Some(reason)) = (peer.or(event.peer), event.reason) else {
            return;
        };
        *(self.reported.entry((peer.port().into(), reason))).or_default() += 1;
        // Those without a topic come from the queues, for which the record is told the very message.
        if let (EventKind::Qos1DistError | EventKind::Qos2DistError, Some(client), Some(topic)) =
            (event.kind, &event.client, &event.topic)
        {
            for message in &self.open {
                if let Some(sent) = self.messages.get_mut(message)
                    && client.client.as_str() == message.publisher.to_string()
                    && topic.as_str().starts_with(&format!("site/{}/", sent.topic))
                {
                    sent.was_refused = true;
                }
            }
        }
    }

    /// A client has got a reason code that refuses a CONNECT or a PUBLISH, or ends its connection.
    pub(crate) fn check_reported(
        &mut self,
        client: u8,
        connection: u32,
        reason: ReasonCode,
    ) -> Result<(), Broken> {
        if version(client) != Version::V5 {
            return Ok(()); // Events have the codes of MQTT 5.
        }
        let reported = self.reported.entry((connection, reason.0)).or_default();
        *reported = reported.checked_sub(1).ok_or_else(|| {
            let what = format!("connection {connection} got {reason:?} without an event");
            ("refusals are reported", what)
        })?;
        Ok(())
    }
}
