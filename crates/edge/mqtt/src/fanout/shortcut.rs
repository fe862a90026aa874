//! Handles the two most frequent packets where they lie in the read buffer, without an allocation: a PUBLISH that takes the
//! same way as the one before it, and the PUBACK of the oldest message in flight.
//!
//! A shortcut never refuses, queues or waits. It first checks that the full path would do none of these, and otherwise
//! changes nothing and leaves the packet to that path. Both paths use the same conditions, and the test
//! `fast_paths_change_no_packet` compares their results.

use bifrust_dist::Matched;
use bifrust_model::Qos;
use bifrust_mqtt_codec::{PacketType, PlainPublish, decode_plain_publish};

use super::Fanout;
use crate::client::Connected;
use crate::connection::encode::COPY_MAX;
use crate::connection::receiver::delivered_qos;
use crate::context::scheduler::DELIVERY_WORK;
use crate::convert::model_qos;
use crate::id::ConnectionId;
use crate::session::LastTopic;

const PUBLISH_QOS_0: u8 = (PacketType::Publish as u8) << 4;
const PUBACK: u8 = (PacketType::Puback as u8) << 4;

/// Maximum bytes that a delivered packet has beyond the body of the published one: the fixed header, and the length of
/// the properties if only the receiver speaks MQTT 5.
const GROWTH_MAX: usize = 4;

impl Fanout<'_> {
    /// Returns whether the packet is handled.
    #[inline]
    pub(crate) fn take_shortcut(&mut self, id: ConnectionId, first: u8, body: &[u8]) -> bool {
        if self.cx.observers.want_packets() || !self.cx.has_fast_paths {
            return false;
        }
        let Some(session) = self.connections.session(id) else {
            return false;
        };
        if let (PUBACK, &[high, low]) = (first, body) {
            // Members of groups report their load.
            return !session.waits_for_window()
                && session.shares.is_none()
                && !session.has_delivery_events
                && (session.window).finish_oldest(u16::from_be_bytes([high, low]));
        }
        let may_forward = first == PUBLISH_QOS_0 && self.cx.edge.services.others.is_some();
        // It is taken out, because the receiver may be any connection, also this one.
        let Some(last_topic) = session
            .last_topic
            .take_if(|last_topic| last_topic.local.is_some() || may_forward)
        else {
            return false;
        };
        let mut handled = self.deliver_plain(id, &last_topic, first, body);
        if handled.is_none() && may_forward {
            handled = self.forward_plain(id, &last_topic, body);
        }
        if let Some(mut publisher) = self.in_flow::<Connected>(id) {
            publisher.state.last_topic = Some(last_topic);
            if let Some(publish) = &handled {
                publisher.acknowledge_plain(publish);
            }
        }
        handled.is_some()
    }

    /// Writes a publish to its only receiver, a transient session of this shard.
    fn deliver_plain<'b>(
        &mut self,
        id: ConnectionId,
        last_topic: &LastTopic,
        first: u8,
        body: &'b [u8],
    ) -> Option<PlainPublish<'b>> {
        let (matched, local) = (last_topic.matched.as_ref()?, last_topic.local.as_ref()?);
        let [target] = &local.targets[..] else {
            return None;
        };
        if !self.is_only_receiver(matched) || body.len() > COPY_MAX || self.transit.has_series() {
            return None;
        }
        let (topic, mut publisher) = (last_topic.topic.as_str(), self.in_flow::<Connected>(id)?);
        let publish = decode_plain_publish(publisher.connection.version, first, body, topic)?;
        let published = model_qos(publish.qos);
        let qos = delivered_qos(published, target);
        if local.is_stale()
            || !publisher.accepts_at_once(last_topic, published)
            || self.cx.metrics.times_next(published, qos)
        {
            return None;
        }
        let mut receiver = self.in_flow_at::<Connected>(target.slot)?;
        if !receiver.takes_at_once(target, qos, 1, body.len() + GROWTH_MAX) {
            return None;
        }
        receiver.write_plain(topic, qos, publish.payload);
        self.cx.work += DELIVERY_WORK;
        Some(publish)
    }

    /// Passes a QoS 0 publish to the other node that has all its receivers, which are transient sessions.
    fn forward_plain<'b>(
        &mut self,
        id: ConnectionId,
        last_topic: &LastTopic,
        body: &'b [u8],
    ) -> Option<PlainPublish<'b>> {
        let matched = last_topic.matched.as_ref()?;
        let [target] = &matched.live[..] else {
            return None;
        };
        if target.node == self.cx.edge.services.node
            || !matched.inboxes.is_empty()
            || !matched.groups.is_empty()
        {
            return None;
        }
        let (topic, mut publisher) = (last_topic.topic.as_str(), self.in_flow::<Connected>(id)?);
        let publish =
            decode_plain_publish(publisher.connection.version, PUBLISH_QOS_0, body, topic)?;
        (publisher.accepts_at_once(last_topic, Qos::AtMostOnce)
            && publisher.forward_plain(target, topic, publish.payload))
        .then_some(publish)
    }

    /// Whether all receivers are transient sessions of this shard.
    fn is_only_receiver(&self, matched: &Matched) -> bool {
        let own = (self.cx.edge.services.node, 1 << self.cx.shard);
        matches!(&matched.live[..], [live] if (live.node, live.shards) == own)
            && matched.inboxes.is_empty()
            && matched.groups.is_empty()
    }
}
