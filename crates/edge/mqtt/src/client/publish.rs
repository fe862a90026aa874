//! PUBLISH from a client: checks the packet and keeps the order of delivery.
//!
//! Most publishes are routed at once. A publish that has to wait for something (a permission, an earlier will, a
//! durable QoS 2 identifier, its retained copy, the lookup of its receivers, room in the stores) enters the session's
//! pipeline, and all later ones wait behind it, which keeps the order (MQTT-4.6.0-6). A retained
//! publish is stored before it is routed: a client that subscribes in between finds it in the
//! store, gets it live, or both (guarantee C3 in docs/reference/guarantees.md). Only QoS 0 publishes on a
//! single node are routed at once, see `barrier`.

mod hold;
mod judge;
mod picks;
mod pipeline;
mod plain;
mod quotas;
mod refuse;
pub(crate) mod route;

use bifrust_dist::Publication;
use bifrust_model::{EventKind, Message, Qos, Settings, Topic};
use bifrust_mqtt_codec::{PacketId, Publish, ReasonCode};
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;
use bytestring::ByteString;

use super::{Client, Connected, Next};
use crate::connection::Pause;
use crate::connection::ending::{Ending, protocol_error};
use crate::context::Context;
use crate::convert::model_qos;
use crate::origin;
use crate::publication::DURABLE_MAX;
use crate::session::Session;
use crate::session::acks::AckKind;
use crate::session::aliases::Meaning;
use crate::session::inbound::{Seen, Stage, Waiting};
use crate::session::rate::RateCheck;
use judge::{Verdict, check_features};
use pipeline::waits_for_copy;
use refuse::Refusal;
use route::{Route, may_route};

/// Maximum number of publishes in the pipeline; reading stops at this number.
const PIPELINE_MAX: usize = 256;

impl Client<'_, Connected> {
    /// Accepts or refuses a publish. A violation of the standard ends the connection.
    #[inline]
    pub(super) fn handle_publish(&mut self, mut publish: Publish) -> Result<Next, Ending> {
        let packet_id = publish.packet_id.map_or(0, PacketId::get);
        let qos = model_qos(publish.qos);
        let (token, verdict) = match self.take_publish(&mut publish) {
            Ok(Some(taken)) => taken,
            Ok(None) => return Ok(Next::Continue),
            Err(ending) => {
                if let Some(reason) = ending.reason {
                    self.log_refused(&publish.topic, reason, &ending.detail);
                }
                return Err(ending.told());
            }
        };
        let is_asked = matches!(verdict, Verdict::Asked(_));
        match verdict {
            Verdict::Allowed(topic) | Verdict::Asked(topic) => {
                self.classify_publish(&publish);
                if let Some(route) = self.accept_publish(publish, topic, token, packet_id, is_asked)
                {
                    return Ok(Next::Route(route));
                }
                if token.is_some() {
                    self.limit_reading();
                }
            }
            Verdict::Refused(refusal) => self.refuse_publish(token, packet_id, qos, refusal)?,
            Verdict::BridgeState => {
                self.publish_done(token, packet_id, ReasonCode::NO_MATCHING_SUBSCRIBERS)
            }
        }
        Ok(Next::Continue)
    }

    /// Applies a change of the tenant's setting `MessageOrigin`.
    pub(crate) fn follow_origin(&mut self) {
        let registry = &self.cx.edge.services.registry;
        self.state.records_origin = registry.records_origin(self.state.tenant.number);
    }

    /// Counts a publish. Returns whether it is one of those that are timed.
    #[inline]
    fn count_publish(&mut self, qos: Qos) -> bool {
        let counter = self.cx.usage_counters.get(self.connection.counter);
        counter.messages_in[usize::from(qos.level())] += 1;
        self.connection.intake.publishes += 1;
        self.cx.metrics.received(qos)
    }

    /// Checks a publish, and reserves the place of its acknowledgement. Returns the token of that place with the result;
    /// `None` if the publish repeats one that was accepted before.
    #[inline]
    fn take_publish(
        &mut self,
        publish: &mut Publish,
    ) -> Result<Option<(Option<u64>, Verdict)>, Ending> {
        let (now_ms, qos) = (self.cx.now_ms, model_qos(publish.qos));
        let is_timed = self.count_publish(qos);
        let check = self.connection.rate_check;
        if check != RateCheck::Afterwards && !self.admit_first_or_last(publish) {
            return Ok(None);
        }
        if !check.is_paid() {
            self.charge_publish();
        }
        let is_v5 = self.connection.is_v5();
        if let Some(rate) = &mut self.connection.rate
            && let Some(until_ms) = rate.published(now_ms)
        {
            self.slow_down(until_ms);
            self.emit(EventKind::ExceedPubRate, |event| event);
        }
        let settings = self.state.tenant.settings.load();
        check_features(publish, &settings, is_v5)?;
        let is_too_long = match publish.properties.topic_alias {
            Some(alias) => resolve_alias(self.state, alias, &mut publish.topic, &settings)?,
            None => false,
        };
        let packet_id = publish.packet_id.map_or(0, PacketId::get);
        if qos == Qos::ExactlyOnce {
            match self.state.inbound.seen(packet_id) {
                Seen::New | Seen::Begun => {}
                _ if planted(Fault::DuplicateTaken) => {}
                Seen::Pending => return Ok(None),
                Seen::Routed => {
                    self.receive_again(packet_id);
                    return Ok(None);
                }
            }
        }
        if qos != Qos::AtMostOnce && !self.state.may_publish_more() && is_v5 {
            // MQTT-3.3.4-7.
            return Err(Ending::of(
                EventKind::ExceedReceivingLimit,
                ReasonCode::RECEIVE_MAXIMUM_EXCEEDED,
                "more publishes in flight than the receive maximum (ReceivingMaximum)",
            ));
        }
        let token = reserve_answer(self.state, packet_id, qos, now_ms);
        if is_timed && let Some(token) = token {
            self.cx.time_publish(self.id, token, qos);
        }
        if is_too_long {
            let why = "the topic of this alias is too long (MaxTopicLength)".to_owned();
            return Ok(Some((
                token,
                Verdict::Refused(Refusal::no_topic(Some(why))),
            )));
        }
        match self.judge(publish, qos, &settings) {
            Ok(verdict) => Ok(Some((token, verdict))),
            Err(ending) => {
                self.give_up(token);
                Err(ending)
            }
        }
    }

    /// MQTT-4.3.3-9, -10: acknowledge a repeated publish again, without delivering it again.
    fn receive_again(&mut self, packet_id: u16) {
        let now_ms = self.cx.now_ms;
        if !self.connection.is_v5() {
            self.state.inbound.count();
        }
        let token = self.state.acks.wait(packet_id, AckKind::Pubrec, now_ms);
        self.answer(token, ReasonCode::SUCCESS);
    }

    /// Returns the route of an accepted publish that need not wait. Puts any other into the pipeline.
    #[inline]
    fn accept_publish(
        &mut self,
        publish: Publish,
        topic: Topic,
        token: Option<u64>,
        packet_id: u16,
        is_asked: bool,
    ) -> Option<Route> {
        let stamp = self.cx.stamp_arrival();
        let clock = &self.cx.edge.services.clock;
        // Clients repeat only publishes of QoS 1 and 2. Only a cluster gives commands up, so a single node spares its
        // transient sessions the memory.
        let is_chained = token.is_some()
            && (self.state.persistent.is_some() || self.cx.edge.services.others.is_some());
        let chain = is_chained.then(|| self.state.inbound.order.get_or_insert_default().chain());
        let mut publication = Publication {
            tenant: self.state.tenant.clone(),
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
                publisher: self.state.client.client.clone(),
            },
            key: None,
            chain,
        };
        if self.state.records_origin {
            let (user, random) = (self.state.client.user.as_deref(), self.cx.rng.u64(..));
            origin::record(&mut publication.message, user, clock.wall_ms(), random);
        }
        if !is_asked && is_too_large(self.cx, &publication.message, token) {
            self.refuse_durable(token, packet_id, &publication.message);
            return None;
        }
        if publication.message.retain && self.cx.usage_counters.has_limits() {
            self.charge_retained(&publication.message);
        }
        let needs_store = waits_for_copy(
            &self.cx.edge.services.retain,
            &publication.message,
            token.is_some(),
        );
        let needs_row =
            self.state.persistent.is_some() && publication.message.qos == Qos::ExactlyOnce;
        let mut is_stored = false;
        if !is_asked && !needs_row && !needs_store && self.state.inbound.is_open() {
            if publication.message.retain {
                self.store_qos0(&publication);
            }
            let message = &publication.message;
            is_stored = message.retain;
            if let Some(matched) = self.lookup(&message.topic, message.qos)
                && may_route(self.cx, self.id, publication.tenant.number, &matched)
            {
                return self.admit(publication, matched, None, token, packet_id);
            }
        }
        self.enqueue(Waiting {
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
            matching_ms: self.cx.now_ms,
            lookup: 0,
            lookup_before: 0,
            is_stored,
            picks: None,
            is_rematched: false,
            is_dropped: false,
            is_withheld: false,
            bytes_before: 0,
        });
        None
    }

    /// Puts a publish into the pipeline, and requests what it needs unless it waits for its permission.
    fn enqueue(&mut self, waiting: Waiting) {
        let is_asked = waiting.stage == Stage::Access;
        let number = self.state.inbound.push(waiting);
        let is_full = self.state.inbound.len() >= PIPELINE_MAX;
        self.cx.count_input(self.id, self.connection, self.state);
        if is_asked || is_full {
            self.pause(Pause::Publish);
        }
        if !is_asked {
            self.prepare(number);
        }
    }
}

/// Whether a message of QoS 1 or 2 is too large for its retained copy, or for the links between the nodes of a cluster.
#[inline]
fn is_too_large(cx: &Context, message: &Message, token: Option<u64>) -> bool {
    token.is_some()
        && message.weight() > DURABLE_MAX
        && (message.retain && !message.payload.is_empty() || cx.edge.services.others.is_some())
}

/// Reserves the place of the acknowledgement; `None` for QoS 0.
fn reserve_answer(session: &mut Session, packet_id: u16, qos: Qos, now_ms: u64) -> Option<u64> {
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
            "a topic alias above the maximum (MaxTopicAlias)",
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
