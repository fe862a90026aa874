//! Reports what happens in a shard to the node's traces and history (`diagnosis`).
//!
//! Callers check the flags of `Observers` before they call a `trace_` or `observe_` function.
//! So a packet costs one branch while no trace runs and nothing is exported.

use bifrust_model::{EventKind, Message, Qos, TopicFilter};
use bifrust_mqtt_codec::{
    Ack, ForwardProperties, ForwardProperty, Packet, PacketId, Publish, ReasonCode,
};
use bytestring::ByteString;

use super::{Client, Connected};
use crate::context::exchanges::{Exchange, Origin};
use crate::context::scheduler::TRACE_WORK;
use crate::context::spans::new_span;
use crate::convert::model_qos;
use crate::diagnosis::{Entry, Step};
use crate::exports::{Request, Span, TraceParent};
use crate::reports::subject;
use crate::session::acks::{AckKind, Answer};
use crate::session::aliases::Meaning;

/// Maximum length of the topic of a span, in bytes.
const TOPIC_MAX: usize = 256;

impl Client<'_, Connected> {
    /// Passes a packet from a client to the traces and the spans.
    #[cold]
    pub(super) fn observe_packet(&mut self, packet: &Packet) {
        if self.cx.observers.is_tracing() {
            self.trace_packet(packet);
        }
        self.begin_span(packet);
    }

    /// Passes an answer to a client to the traces and the spans.
    #[cold]
    pub(super) fn observe_answer(&mut self, answer: &Answer) {
        if self.cx.observers.is_tracing() {
            self.trace_answer(answer);
        }
        if let Some(spans) = &mut self.cx.observers.spans {
            spans.end_answered(self.id, answer);
        }
    }

    /// Passes a message that was written to a connection to the traces and the event sinks, with the QoS, RETAIN and DUP of
    /// its packet.
    #[cold]
    pub(super) fn observe_delivery(
        &mut self,
        message: &Message,
        flags: (Qos, bool, bool),
        id: Option<PacketId>,
    ) {
        if self.cx.observers.is_tracing() {
            self.trace_delivery(message, flags, id);
        }
        if self.state.has_delivery_events {
            self.report_pushed(message, flags, id);
        }
    }

    /// Adds an entry about a connected client to the traces that want it. Returns whether there are any.
    pub(crate) fn trace(
        &mut self,
        step: Step,
        topic: Option<&str>,
        more: impl FnOnce(Entry) -> Entry,
    ) -> bool {
        let client = &self.state.client;
        (self.cx.edge.services.diagnosis).trace(subject(client, topic), || {
            self.cx.work += TRACE_WORK;
            more(Entry {
                topic: topic.map(Into::into),
                ..Entry::of_client(step, client)
            })
        })
    }

    #[cold]
    pub(super) fn trace_connected(&mut self, is_resumed: bool) {
        let keep_alive = self.connection.keep_alive;
        let version = if self.connection.is_v5() { 5 } else { 3 };
        let expiry = self.state.expiry_seconds;
        let session = if is_resumed { "resumed" } else { "new" };
        self.trace(Step::Connected, None, |entry| Entry {
            event: Some(EventKind::ClientConnected),
            detail: format!(
                "MQTT {version}, {session} session, session expiry {expiry} s, keep alive {keep_alive} s"
            ),
            ..entry
        });
    }

    /// Traces a packet from a client. SUBSCRIBE, UNSUBSCRIBE and DISCONNECT are traced with their results.
    fn trace_packet(&mut self, packet: &Packet) {
        let (name, origin, ack): (_, _, &Ack) = match packet {
            Packet::Publish(publish) => return self.trace_publish(publish),
            Packet::Puback(ack) => ("PUBACK", Origin::Broker, ack),
            Packet::Pubrec(ack) => ("PUBREC", Origin::Broker, ack),
            Packet::Pubcomp(ack) => ("PUBCOMP", Origin::Broker, ack),
            Packet::Pubrel(ack) => ("PUBREL", Origin::Client, ack),
            Packet::Pingreq => {
                self.trace(Step::Pinged, None, |entry| entry);
                return;
            }
            _ => return,
        };
        let exchange = (self.id, origin, ack.packet_id.get());
        self.trace_ack(Step::Acknowledged, name, exchange, ack.reason);
    }

    /// The topic of a publish, also if it has only an alias.
    fn topic_of(&mut self, publish: &Publish) -> ByteString {
        let aliases = self.state.topic_aliases.as_ref();
        let alias = (publish.properties.topic_alias).filter(|_| publish.topic.is_empty());
        match aliases.zip(alias).map(|(known, alias)| known.get(alias)) {
            Some(Meaning::Topic(topic)) => topic.clone(),
            _ => publish.topic.clone(),
        }
    }

    fn trace_publish(&mut self, publish: &Publish) {
        let topic = self.topic_of(publish);
        let packet_id = publish.packet_id.map(PacketId::get);
        let is_traced = self.trace(Step::Published, Some(&topic), |entry| Entry {
            qos: Some(model_qos(publish.qos)),
            retain: publish.retain,
            packet_id,
            detail: repetition(publish.dup),
            ..entry.with_payload(&publish.payload)
        });
        if let Some(id) = packet_id.filter(|_| is_traced) {
            self.cx
                .observers
                .exchanges
                .begin((self.id, Origin::Client, id), &topic);
        }
    }

    /// Traces an acknowledgement for a client's publish.
    fn trace_answer(&mut self, answer: &Answer) {
        let name = match answer.kind {
            AckKind::Puback => "PUBACK",
            AckKind::Pubrec => "PUBREC",
            AckKind::Pubcomp => "PUBCOMP",
            AckKind::Suback(_) | AckKind::Unsuback(_) => return,
        };
        let exchange = (self.id, Origin::Client, answer.packet_id);
        self.trace_ack(Step::Answered, name, exchange, answer.reason);
    }

    fn trace_ack(&mut self, step: Step, name: &str, exchange: Exchange, reason: ReasonCode) {
        let (_, _, packet_id) = exchange;
        let topic = self.cx.observers.exchanges.end(exchange);
        self.trace(step, topic.as_deref(), |entry| Entry {
            packet_id: Some(packet_id),
            reason: Some(reason.0),
            detail: name.to_owned(),
            ..entry
        });
        let goes_on = matches!(name, "PUBREC" | "PUBREL") && !reason.is_error();
        if let Some(topic) = topic.filter(|_| goes_on) {
            self.cx.observers.exchanges.begin(exchange, &topic);
        }
    }

    /// Traces the answer for one filter. A filter that was refused as invalid or forbidden is not known any more.
    #[cold]
    pub(super) fn trace_filter(
        &mut self,
        step: Step,
        filter: Option<&TopicFilter>,
        reason: Option<ReasonCode>,
    ) {
        self.trace(step, filter.map(TopicFilter::plain), |entry| Entry {
            topic: filter.map(|filter| filter.as_str().into()),
            reason: reason.map(|reason| reason.0),
            ..entry
        });
    }

    /// Traces a message that was written to a connection, with the QoS, RETAIN and DUP of its packet.
    fn trace_delivery(
        &mut self,
        message: &Message,
        (qos, retain, dup): (Qos, bool, bool),
        id: Option<PacketId>,
    ) {
        let (topic, packet_id) = (message.topic.as_str(), id.map(PacketId::get));
        let is_traced = self.trace(Step::Delivered, Some(topic), |entry| Entry {
            qos: Some(qos),
            retain,
            packet_id,
            detail: repetition(dup),
            ..entry.with_message(message)
        });
        if let Some(id) = packet_id.filter(|_| is_traced) {
            self.cx
                .observers
                .exchanges
                .begin((self.id, Origin::Broker, id), topic);
        }
    }

    /// Begins a span if the packet has an answer and is sampled.
    fn begin_span(&mut self, packet: &Packet) {
        let Some(spans) = &mut self.cx.observers.spans else {
            return;
        };
        let (request, packet_id, parent) = match packet {
            Packet::Publish(publish) => {
                let Some(packet_id) = publish.packet_id else {
                    return;
                };
                let properties = ForwardProperties::new(&publish.properties.forward);
                let parent = TraceParent::find(properties.filter_map(|property| match property {
                    ForwardProperty::UserProperty(name, value) => Some((name, value)),
                    _ => None,
                }));
                let (qos, payload_bytes) = (model_qos(publish.qos), publish.payload.len());
                (Request::Publish { qos, payload_bytes }, packet_id, parent)
            }
            Packet::Subscribe(subscribe) => {
                let parent = TraceParent::find(subscribe.user_properties.iter());
                (Request::Subscribe, subscribe.packet_id, parent)
            }
            Packet::Unsubscribe(unsubscribe) => {
                let parent = TraceParent::find(unsubscribe.user_properties.iter());
                (Request::Unsubscribe, unsubscribe.packet_id, parent)
            }
            _ => return,
        };
        if !spans.samples(parent) {
            return;
        }
        let client = self.state.client.clone();
        if !spans.admits(&client.tenant, self.cx.now_ms) {
            return;
        }
        let topic = match packet {
            Packet::Publish(publish) => Some(self.topic_of(publish)),
            Packet::Subscribe(it) => it.subscriptions.first().map(|first| first.filter.clone()),
            Packet::Unsubscribe(it) => it.filters.first().cloned(),
            _ => None,
        };
        let span = Span {
            client: Some(client),
            topic: topic.map(|topic| topic[..topic.floor_char_boundary(TOPIC_MAX)].into()),
            ..new_span(request, parent, self.cx.edge.time.wall())
        };
        if let Some(spans) = &mut self.cx.observers.spans {
            spans.begin(self.id, packet_id.get(), span);
        }
    }
}

fn repetition(dup: bool) -> String {
    if dup { "repeated (DUP)" } else { "" }.to_owned()
}
