//! PUBLISH from a client: checks the packet and keeps the order of delivery.
//!
//! Most publishes are routed at once. A publish that has to wait for something (a permission, an earlier will, a
//! durable QoS 2 identifier, its retained copy, the lookup of its receivers) enters the session's
//! pipeline, and all later ones wait behind it, which keeps the order (MQTT-4.6.0-6). A retained
//! publish is stored before it is routed: a client that subscribes in between finds it in the
//! store, gets it live, or both (guarantee C3 in docs/reference/guarantees.md). Only QoS 0 publishes on a
//! single node are routed at once, see `barrier`.

mod hold;
mod judge;
mod picks;
mod pipeline;
mod quotas;
mod refuse;
mod route;

use bifrust_dist::Publication;
use bifrust_model::{EventKind, Message, Qos, Settings, Topic};
use bifrust_mqtt_codec::{PacketId, Publish, ReasonCode};
use bytestring::ByteString;

use crate::connection::Pause;
use crate::connection::ending::{Ending, protocol_error};
use crate::convert::model_qos;
use crate::fault::{Fault, planted};
use crate::id::Seat;
use crate::publication::DURABLE_MAX;
use crate::session::Session;
use crate::session::acks::AckKind;
use crate::session::aliases::Meaning;
use crate::session::inbound::{Seen, Stage, Waiting};
use crate::shard::Shard;
use judge::{Verdict, check_features};
use pipeline::waits_for_copy;
use refuse::Refusal;

/// Maximum number of publishes in the pipeline; reading stops at this number.
const PIPELINE_MAX: usize = 256;

impl Shard {
    pub(super) fn handle_publish(&mut self, seat: Seat, publish: Publish) -> Result<(), Ending> {
        let packet_id = publish.packet_id.map_or(0, PacketId::get);
        let qos = model_qos(publish.qos);
        match self.take_publish(seat, publish) {
            Ok(None) => Ok(()),
            Ok(Some((token, refusal))) => self.refuse_publish(seat, token, packet_id, qos, refusal),
            Err(ending) => {
                if let Some(reason) = ending.reason {
                    self.log_refused(seat, None, reason, &ending.detail);
                }
                Err(ending)
            }
        }
    }

    /// Accepts a publish. Returns the refusal and the token of its acknowledgement if the publish
    /// is refused. A violation of the standard ends the connection instead.
    fn take_publish(
        &mut self,
        seat: Seat,
        mut publish: Publish,
    ) -> Result<Option<(Option<u64>, Refusal)>, Ending> {
        let now_ms = self.now_ms;
        let qos = model_qos(publish.qos);
        let is_timed = self.metrics.received(qos);
        let connection = self.connections.get_mut(seat.slot as usize);
        let Some(connection) = connection.filter(|it| it.generation == seat.generation) else {
            return Ok(None);
        };
        self.tallies.get(connection.tally).traffic.messages_in += 1;
        let is_v5 = connection.is_v5();
        if let Some(rate) = &mut connection.rate
            && let Some(until_ms) = rate.published(now_ms)
        {
            self.slow_down(seat, Some(until_ms));
            self.emit(seat, EventKind::ExceedPubRate, |event| event);
        }
        let Some(session) = self.session(seat) else {
            return Ok(None);
        };
        let settings = session.tenant.settings.load();
        check_features(&publish, &settings, is_v5)?;
        let is_too_long = match publish.properties.topic_alias {
            Some(alias) => resolve_alias(session, alias, &mut publish.topic, &settings)?,
            None => false,
        };
        let packet_id = publish.packet_id.map_or(0, PacketId::get);
        if qos == Qos::ExactlyOnce {
            match session.inbound.seen(packet_id) {
                Seen::New | Seen::Begun => {}
                _ if planted(Fault::DuplicateTaken) => {}
                Seen::Pending => return Ok(None),
                Seen::Routed => {
                    self.receive_again(seat, packet_id);
                    return Ok(None);
                }
            }
        }
        if qos != Qos::AtMostOnce
            && session.inbound.unanswered() >= session.receive_max.into()
            && is_v5
        {
            // MQTT-3.3.4-7.
            return Err(Ending::of(
                EventKind::ExceedReceivingLimit,
                ReasonCode::RECEIVE_MAXIMUM_EXCEEDED,
                "more publishes in flight than the receive maximum",
            ));
        }
        let token = await_answer(session, packet_id, qos, now_ms);
        if is_timed && let Some(token) = token {
            self.times.start(seat, token, self.edge.time.now());
        }
        let verdict = if is_too_long {
            Ok(Verdict::Refused(Refusal::no_topic()))
        } else {
            self.judge(seat, &publish, qos, &settings)
        };
        drop(settings);
        let (topic, is_asked) = match verdict {
            Ok(Verdict::Allowed(topic)) => (topic, false),
            Ok(Verdict::Asked(topic)) => (topic, true),
            Err(ending) => {
                self.give_up(seat, token);
                return Err(ending);
            }
            Ok(Verdict::Refused(refusal)) => return Ok(Some((token, refusal))),
            Ok(Verdict::BridgeState) => {
                let reason = ReasonCode::NO_MATCHING_SUBSCRIBERS;
                self.publish_done(seat, token, packet_id, reason);
                return Ok(None);
            }
        };
        self.accept_publish(seat, publish, topic, token, packet_id, is_asked);
        if token.is_some() {
            self.limit_reading(seat);
        }
        Ok(None)
    }

    /// MQTT-4.3.3-9, -10: acknowledge a repeated publish again, without delivering it again.
    fn receive_again(&mut self, seat: Seat, packet_id: u16) {
        let now_ms = self.now_ms;
        let Some(connection) = self.connection(seat) else {
            return;
        };
        let is_v5 = connection.is_v5();
        let Some(session) = connection.session() else {
            return;
        };
        if !is_v5 {
            session.inbound.count();
        }
        let token = session.acks.wait(packet_id, AckKind::Pubrec, now_ms);
        session.acks.ready(token, ReasonCode::SUCCESS);
        self.release_acks(seat);
    }

    /// Routes an accepted publish at once, or puts it into the pipeline.
    fn accept_publish(
        &mut self,
        seat: Seat,
        publish: Publish,
        topic: Topic,
        token: Option<u64>,
        packet_id: u16,
        is_asked: bool,
    ) {
        let clock = &self.edge.services.clock;
        let stamp = clock.stamp_at(*self.arrived_ms.get_or_insert_with(|| clock.now_ms()));
        let Some(session) = self.session(seat) else {
            return;
        };
        // Only clients with persistent sessions repeat publishes, and only those of QoS 1 and 2.
        let durable = session.durable.as_mut().filter(|_| token.is_some());
        let chain = durable.map(|durable| durable.chain.get_or_insert_default().clone());
        let publication = Publication {
            tenant: session.tenant.clone(),
            message: Message {
                topic,
                payload: publish.payload,
                qos: model_qos(publish.qos),
                retain: publish.retain,
                stamp,
                expiry_seconds: publish.properties.message_expiry,
                properties: if planted(Fault::PropertiesLost) {
                    Default::default()
                } else {
                    publish.properties.forward
                },
                publisher: session.client.client.clone(),
            },
            key: None,
            chain,
        };
        if !is_asked && is_unkeepable(&publication.message, token) {
            return self.refuse_durable(seat, token, packet_id, &publication.message);
        }
        if publication.message.retain && self.tallies.has_limits() {
            self.charge_retained(seat, &publication.message);
        }
        let needs_store = waits_for_copy(
            &self.edge.services.retain,
            &publication.message,
            token.is_some(),
        );
        let Some(session) = self.session(seat) else {
            return;
        };
        let needs_row = session.durable.is_some() && publication.message.qos == Qos::ExactlyOnce;
        let mut is_stored = false;
        if !is_asked && !needs_row && !needs_store && session.inbound.is_open() {
            if publication.message.retain {
                self.store_unasked(seat, &publication);
            }
            let message = &publication.message;
            is_stored = message.retain;
            if let Some(matched) = self.lookup(seat, &message.topic, message.qos) {
                self.route(seat, publication, &matched, None, token, packet_id);
                return;
            }
        }
        let Some(session) = self.session(seat) else {
            return;
        };
        let number = session.inbound.push(Waiting {
            stage: if is_asked {
                Stage::Access
            } else {
                Stage::Match
            },
            publication,
            token,
            packet_id,
            is_repeated: publish.dup,
            matched: None,
            is_stored,
            picks: None,
            is_rematched: false,
            is_dropped: false,
            is_withheld: false,
        });
        let is_full = session.inbound.len() >= PIPELINE_MAX;
        if is_asked || is_full {
            self.pause(seat, Pause::Publish);
        }
        if !is_asked {
            self.prepare(seat, number);
        }
    }
}

/// Whether the message needs a retained copy that is larger than the store accepts.
fn is_unkeepable(message: &Message, token: Option<u64>) -> bool {
    let is_kept = message.retain && !message.payload.is_empty();
    is_kept && token.is_some() && message.weight() > DURABLE_MAX
}

/// Reserves the place of the acknowledgement; `None` for QoS 0.
fn await_answer(session: &mut Session, packet_id: u16, qos: Qos, now_ms: u64) -> Option<u64> {
    let kind = match qos {
        Qos::AtMostOnce => return None,
        Qos::AtLeastOnce => AckKind::Puback,
        Qos::ExactlyOnce => {
            session.inbound.begin(packet_id);
            AckKind::Pubrec
        }
    };
    session.inbound.count();
    Some(session.acks.wait(packet_id, kind, now_ms))
}

/// Replaces an alias by its topic, or stores a new alias (3.3.2.3.4). Returns true if the alias
/// stands for a topic that is too long.
fn resolve_alias(
    session: &mut Session,
    alias: u16,
    topic: &mut ByteString,
    settings: &Settings,
) -> Result<bool, Ending> {
    if alias == 0 || alias > session.topic_alias_max && !planted(Fault::AliasMaximumIgnored) {
        // MQTT-3.3.2-8, -9.
        return Err(Ending::violation(
            ReasonCode::TOPIC_ALIAS_INVALID,
            "a topic alias above the maximum",
        ));
    }
    let aliases = session.topic_aliases.get_or_insert_default();
    if !topic.is_empty() {
        aliases.set(alias, topic, settings.max_topic_length as usize);
        return Ok(false);
    }
    match aliases.get(alias) {
        Meaning::Topic(known) => *topic = known.clone(),
        Meaning::TooLong => return Ok(true),
        Meaning::None => return Err(protocol_error("an unknown topic alias")),
    }
    Ok(false)
}
