//! The publisher's side of routing: whether a publish may go to its receivers, and when it is acknowledged.

use std::sync::Arc;

use bifrust_dist::{Matched, Picks, Publication, PublishError, Taken};
use bifrust_model::{EventKind, Qos, Topic};
use bifrust_mqtt_codec::ReasonCode;

use crate::connection::Pause;
use crate::fault::{ClusterFault, planted_in_cluster};
use crate::id::Seat;
use crate::mailbox::{Completion, Then};
use crate::metrics::Drop;
use crate::publication::{DURABLE_MAX, is_kept};
use crate::reports::undelivered_kind;
use crate::session::acks::AckKind;
use crate::shard::Shard;
use crate::subscriptions::LocalMatch;

impl Shard {
    /// The topic's receivers, if they are cached. Results from before a route change are not used
    /// (guarantee C2).
    pub(super) fn lookup(&mut self, seat: Seat, topic: &Topic, qos: Qos) -> Option<Arc<Matched>> {
        let edge = &self.edge;
        if !edge.services.dist.may_match(qos) {
            return None;
        }
        let connection = self.connections.get_mut(seat.slot as usize);
        let session = (connection.filter(|it| it.generation == seat.generation))?.session()?;
        let tenant = session.tenant.number;
        let Some(memo) = session.memo.as_mut().filter(|memo| memo.topic == *topic) else {
            return edge.services.dist.matched(tenant, topic.as_str());
        };
        if let Some(matched) = &memo.matched
            && !matched.is_stale()
        {
            return Some(matched.clone());
        }
        memo.matched = edge.services.dist.matched(tenant, topic.as_str());
        memo.matched.clone()
    }

    /// Sends a publication to all matching receivers. It is acknowledged at once, or after the
    /// durable receivers have stored it. `picks` are the members of its groups, if already chosen.
    pub(super) fn route(
        &mut self,
        seat: Seat,
        publication: Publication,
        matched: &Arc<Matched>,
        picks: Option<Picks>,
        token: Option<u64>,
        packet_id: u16,
    ) {
        if matched.is_empty() {
            // 5.0, 3.4.2.1: tells the publisher that there were no matching subscribers.
            let reason = ReasonCode::NO_MATCHING_SUBSCRIBERS;
            return self.publish_done(seat, token, packet_id, reason);
        }
        let picks = picks.unwrap_or_else(|| self.pick_members(seat, &publication, matched));
        let is_durable = !matched.inboxes.is_empty() || Taken::by(matched, &picks).durable;
        let weight = publication.message.weight();
        if is_durable && weight > DURABLE_MAX && token.is_some() {
            return self.refuse_durable(seat, token, packet_id, &publication.message);
        }
        let is_kept = || token.is_some() && is_kept(matched, &picks);
        // Connected subscribers do not get a refused message either, because the publisher will send it again.
        if is_durable && !self.edge.services.dist.durable().admits() && is_kept()
            || self.tallies.has_limits()
                && !self.admit_copies(seat, &publication.message, (matched, &picks), is_kept)
        {
            let message = &publication.message;
            // A message with a retained copy has already had an effect: new subscribers see the
            // copy (guarantee C3).
            let is_undone = !message.retain;
            if publication.key.is_some() {
                let refused = token.filter(|_| is_undone);
                self.hand_over_stored(seat, &publication, (matched, &picks), refused);
            }
            let (topic, qos) = (Some(&message.topic), message.qos);
            return self.publish_undone(seat, token, packet_id, qos, topic, is_undone);
        }
        let publication = Arc::new(publication);
        let elsewhere = self.elsewhere(&publication, matched, &picks);
        self.route_live(seat, &publication, matched);
        self.route_shared(seat, &publication, matched, &picks);
        let has_others = !elsewhere.is_empty();
        let must_wait = is_durable || (has_others && token.is_some());
        if !must_wait {
            if has_others {
                self.route_to_others(seat, &publication, elsewhere, None);
            }
            return self.publish_done(seat, token, packet_id, ReasonCode::SUCCESS);
        }
        if is_durable && weight > DURABLE_MAX {
            if has_others {
                self.route_to_others(seat, &publication, elsewhere, None);
            }
            return self.publish_oversize(seat, &publication.message);
        }
        let (tenant, bytes) = (publication.tenant.number, publication.message.weight());
        let done: Then<Result<(), PublishError>> = match token {
            Some(token) => {
                // The retained copy is stored, so the message cannot be refused any more (guarantee
                // C3).
                let is_stored = publication.message.retain;
                self.store_reply(
                    seat,
                    tenant,
                    bytes,
                    move |result: Result<(), PublishError>| {
                        let result = result.map_err(|error| {
                            if is_stored {
                                PublishError::Unknown
                            } else {
                                error
                            }
                        });
                        Completion::Delivered(token, result)
                    },
                )
            }
            None => self.store_reply(seat, tenant, bytes, Completion::DeliveredUnasked),
        };
        if !is_durable {
            return self.route_to_others(seat, &publication, elsewhere, Some(done));
        }
        let done = if has_others {
            let mut both = bifrust_dist::share_done(done, 2);
            self.route_to_others(seat, &publication, elsewhere, both.pop());
            both.pop().unwrap_or_else(|| Box::new(|_| ()))
        } else {
            done
        };
        let durable = self.edge.services.dist.durable();
        durable.deliver(&publication, matched, &picks, done);
        if planted_in_cluster(ClusterFault::AcknowledgedBeforeStored) {
            self.publish_done(seat, token, packet_id, ReasonCode::SUCCESS);
        }
        self.wait_for_stores(seat);
    }

    pub(crate) fn local_match(
        &mut self,
        seat: Seat,
        publication: &Arc<Publication>,
    ) -> Arc<LocalMatch> {
        let topic = &publication.message.topic;
        if let Some(memo) = self
            .publisher(seat)
            .and_then(|session| session.memo.as_ref())
            && memo.topic == *topic
            && let Some(local) = &memo.local
            && !local.is_stale()
        {
            return local.clone();
        }
        let local = self
            .subscriptions
            .matches(publication.tenant.number, topic.as_str());
        if let Some(memo) = self
            .publisher(seat)
            .and_then(|session| session.memo.as_mut())
            && memo.topic == *topic
        {
            memo.local = Some(local.clone());
        }
        local
    }

    /// Handles the result of storing a publish for its durable receivers.
    pub(crate) fn delivered(&mut self, seat: Seat, token: u64, result: Result<(), PublishError>) {
        let Some(answer) = self
            .publisher(seat)
            .and_then(|session| session.acks.get(token))
        else {
            return;
        };
        let packet_id = answer.packet_id;
        let qos = match answer.kind {
            AckKind::Pubrec => Qos::ExactlyOnce,
            _ => Qos::AtLeastOnce,
        };
        match result {
            Ok(()) => self.publish_done(seat, Some(token), packet_id, ReasonCode::SUCCESS),
            Err(error) => {
                self.emit(seat, EventKind::DeliverError, |event| {
                    event.detail(error.to_string())
                });
                let is_refused = matches!(error, PublishError::Refused);
                self.publish_undone(seat, Some(token), packet_id, qos, None, is_refused);
            }
        }
    }

    /// Handles the same result for a QoS 0 publish, which has no acknowledgement.
    pub(crate) fn delivered_unasked(&mut self, seat: Seat, result: Result<(), PublishError>) {
        if let Err(error) = result {
            self.emit(seat, EventKind::DeliverError, |event| {
                event.detail(error.to_string())
            });
            self.publish_undone(seat, None, 0, Qos::AtMostOnce, None, true);
        }
    }

    /// Acknowledges a publish that has reached all its receivers.
    pub(super) fn publish_done(
        &mut self,
        seat: Seat,
        token: Option<u64>,
        packet_id: u16,
        reason: ReasonCode,
    ) {
        let (Some(token), Some(session)) = (token, self.publisher(seat)) else {
            return;
        };
        let is_qos2 = matches!(
            session.acks.get(token),
            Some(answer) if answer.kind == AckKind::Pubrec
        );
        if is_qos2 {
            session.inbound.routed(packet_id);
        }
        session.acks.ready(token, reason);
        self.release_acks(seat);
    }

    /// Handles a publish that did not reach its receivers, or whose outcome is unknown.
    pub(super) fn publish_undone(
        &mut self,
        seat: Seat,
        token: Option<u64>,
        packet_id: u16,
        qos: Qos,
        topic: Option<&Topic>,
        is_refused: bool,
    ) {
        let kind = undelivered_kind(qos);
        self.metrics.dropped(Drop::Undelivered);
        let is_v5 = self.connection(seat).is_some_and(|it| it.is_v5());
        let refusal =
            (is_refused && is_v5 && token.is_some()).then_some(ReasonCode::QUOTA_EXCEEDED);
        self.emit(seat, kind, |event| {
            let event = match refusal {
                Some(reason) => event.reason(reason.0),
                None => event,
            };
            match topic {
                Some(topic) => event.topic(topic),
                None => event,
            }
        });
        if let Some(reason) = refusal {
            self.log_refused_publish(seat, topic, reason);
        }
        let (Some(token), Some(connection)) = (token, self.connection(seat)) else {
            return;
        };
        if let Some(reason) = refusal {
            return self.answer_failure(seat, token, packet_id, qos, reason);
        }
        let Some(session) = connection.publisher() else {
            return;
        };
        // No acknowledgement: the client will repeat the publish on a new connection, with the same
        // packet identifier.
        session.acks.give_up(token);
        if session.durable.is_some() {
            // It repeats the later ones too, which must not overtake this one (guarantee C6).
            session.inbound.withhold_behind(token);
        }
        self.pause(seat, Pause::Unknown);
        self.leave_if_done(seat);
    }

    /// Stops reading from a publisher while too many bytes are on their way to durable stores.
    pub(super) fn wait_for_stores(&mut self, seat: Seat) {
        let is_crowded = self.lookups > self.lookups_max();
        if is_crowded || (self.stores.is_full() && !self.is_light(seat)) {
            self.hold_publisher(seat);
        }
    }

    pub(crate) fn is_light(&mut self, seat: Seat) -> bool {
        let tenant = self.publisher(seat).map(|session| session.tenant.number);
        tenant.is_some_and(|tenant| self.stores.is_light(tenant))
    }

    pub(crate) fn hold_publisher(&mut self, seat: Seat) {
        let is_held = self
            .connection(seat)
            .is_none_or(|connection| connection.pauses.has(Pause::Store));
        if !is_held {
            self.pause(seat, Pause::Store);
            self.waiting_for_stores.push(seat);
        }
    }
}
