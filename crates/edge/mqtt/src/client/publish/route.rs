//! The publisher's side of routing: whether a publish may go to its receivers, and when it is acknowledged.

use std::sync::Arc;

use bifrust_dist::{
    Deliverer as _, Group, Matched, Picks, Publication, PublishError, Steps, Taken,
};
use bifrust_kv::ROW_BYTES;
use bifrust_model::{EventKind, Qos, TenantNumber, Topic};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_planted::planted;
use bifrust_planted::ranges::Fault as ClusterFault;

use crate::client::{Client, Connected, PhaseType, WithSession};
use crate::connection::Pause;
use crate::context::Context;
use crate::context::outbox::Backlog;
use crate::context::scheduler::DELIVERY_WORK;
use crate::id::ConnectionId;
use crate::mailbox::backlogs::Work;
use crate::mailbox::{Completion, Then};
use crate::metrics::Drop;
use crate::others::Elsewhere;
use crate::publication::{DURABLE_MAX, is_kept};
use crate::reports::undelivered_kind;
use crate::session::acks::AckKind;
use crate::subscriptions::LocalMatch;

/// Bytes that each further receiver of a message counts while it is on its way to the stores.
const COPY_BYTES: usize = 128;

/// A publish that may go to its receivers.
pub(crate) struct Route {
    pub(crate) publication: Arc<Publication>,
    pub(crate) matched: Arc<Matched>,
    /// The chosen members of groups.
    pub(crate) picks: Picks,
    /// Its transient receivers in this shard.
    pub(crate) local: Option<Arc<LocalMatch>>,
    /// A bit for each other shard of this node with transient receivers.
    pub(crate) other_shards: u64,
    /// Whether persistent sessions receive it.
    is_persistent: bool,
    /// That of its acknowledgement; `None` at QoS 0.
    token: Option<u64>,
    packet_id: u16,
}

impl<P: WithSession> Client<'_, P> {
    /// The transient receivers in this shard.
    fn local_match(&mut self, publication: &Publication) -> Arc<LocalMatch> {
        let topic = &publication.message.topic;
        let last_topic = self.state.last_topic.as_mut();
        let last_topic = last_topic.filter(|last| last.topic == *topic);
        if let Some(local) = last_topic.as_ref().and_then(|last| last.local.as_ref())
            && !local.is_stale()
        {
            return local.clone();
        }
        let local = self.cx.local_match(publication);
        if let Some(last_topic) = last_topic {
            last_topic.local = Some(local.clone());
        }
        local
    }

    /// Handles the result of storing a publish for its durable receivers.
    pub(crate) fn delivered(&mut self, token: u64, result: Result<(), PublishError>) {
        self.note_stored();
        let Some(answer) = self.state.acks.get(token) else {
            return;
        };
        let packet_id = answer.packet_id;
        let qos = match answer.kind {
            AckKind::Pubrec => Qos::ExactlyOnce,
            _ => Qos::AtLeastOnce,
        };
        match result {
            Ok(()) => self.publish_done(Some(token), packet_id, ReasonCode::SUCCESS),
            Err(error) => {
                self.report().error(EventKind::DeliverError, &error);
                let is_refused = matches!(error, PublishError::Refused);
                self.publish_undone(Some(token), packet_id, qos, None, is_refused);
            }
        }
    }

    /// Acknowledges a publish that has reached all its receivers.
    pub(super) fn publish_done(&mut self, token: Option<u64>, packet_id: u16, reason: ReasonCode) {
        let Some(token) = token else {
            return;
        };
        let is_qos2 = matches!(
            self.state.acks.get(token),
            Some(answer) if answer.kind == AckKind::Pubrec
        );
        if is_qos2 {
            self.state.inbound.routed(packet_id);
        }
        self.answer(token, reason);
    }

    /// Handles a publish that did not reach its receivers, or whose outcome is unknown.
    pub(super) fn publish_undone(
        &mut self,
        token: Option<u64>,
        packet_id: u16,
        qos: Qos,
        topic: Option<&Topic>,
        is_refused: bool,
    ) {
        let kind = undelivered_kind(qos);
        let is_v5 = self.connection.is_v5();
        let refusal =
            (is_refused && is_v5 && token.is_some()).then_some(ReasonCode::QUOTA_EXCEEDED);
        self.emit_drop(kind, Drop::Undelivered, |event| {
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
            self.log_refused_publish(topic, reason);
        }
        let Some(token) = token else {
            return;
        };
        if refusal.is_none() || !P::IS_CONNECTED {
            // The client gets no answer, so it repeats this publish and the later ones, which must not overtake it
            // (guarantee C6). Many libraries do that after a clean start too.
            self.state.inbound.withhold_behind(token);
        }
        if let Some(reason) = refusal {
            return self.answer_failure(token, packet_id, qos, reason);
        }
        // No acknowledgement: the client will repeat the publish on a new connection, with the same
        // packet identifier.
        self.state.acks.give_up(token);
        self.leave_unanswered();
    }

    /// Stops reading from a publisher while too many bytes are on their way to durable stores.
    pub(super) fn wait_for_stores(&mut self) {
        if self.cx.stores.must_wait(self.state.tenant.number) {
            self.hold_publisher();
        }
    }

    /// Decides whether a publication goes to the matching receivers. If not, it is answered or given up here. `picks` are the
    /// members of its groups, if already chosen.
    #[inline]
    pub(super) fn admit(
        &mut self,
        publication: Publication,
        matched: Arc<Matched>,
        picks: Option<Picks>,
        token: Option<u64>,
        packet_id: u16,
    ) -> Option<Route> {
        if matched.is_empty() {
            // 5.0, 3.4.2.1: tells the publisher that there were no matching subscribers.
            self.publish_done(token, packet_id, ReasonCode::NO_MATCHING_SUBSCRIBERS);
            return None;
        }
        let picks = picks.unwrap_or_else(|| self.pick_members(&publication, &matched));
        let is_persistent = !matched.inboxes.is_empty() || Taken::by(&matched, &picks).durable;
        let message = &publication.message;
        if is_persistent && message.weight() > DURABLE_MAX && token.is_some() {
            self.refuse_durable(token, packet_id, message);
            return None;
        }
        let is_kept = || token.is_some() && is_kept(&matched, &picks);
        // Connected subscribers do not get a refused message either, because the publisher will send it again.
        if is_persistent && !self.cx.edge.services.dist.durable().admits() && is_kept()
            || is_persistent && self.meets_full_receiver(&publication, &matched, &picks)
            || self.cx.usage_counters.has_limits()
                && !self.admit_copies(message, (&matched, &picks), is_kept)
        {
            // A message with a retained copy has already had an effect: new subscribers see the
            // copy (guarantee C3).
            let is_undone = !message.retain;
            if publication.key.is_some() {
                let refused = token.filter(|_| is_undone);
                self.hand_over_stored(&publication, (&matched, &picks), refused);
            }
            self.publish_undone(
                token,
                packet_id,
                message.qos,
                Some(&message.topic),
                is_undone,
            );
            return None;
        }
        let (node, own) = (self.cx.edge.services.node, 1 << self.cx.shard);
        let here = matched.live.iter().filter(|live| live.node == node);
        let shards = here.fold(0, |all, live| all | live.shards);
        Some(Route {
            local: (shards & own != 0).then(|| self.local_match(&publication)),
            other_shards: shards & !own,
            publication: Arc::new(publication),
            matched,
            picks,
            is_persistent,
            token,
            packet_id,
        })
    }

    /// Whether a full session or group wants the publish to be refused.
    #[inline]
    fn meets_full_receiver(
        &mut self,
        publication: &Publication,
        matched: &Matched,
        picks: &Picks,
    ) -> bool {
        let Some(receiver) = self
            .cx
            .edge
            .services
            .inbox
            .full_receiver(publication, matched, picks)
        else {
            return false;
        };
        self.emit(EventKind::ResourceThrottled, |event| {
            let why = format!("the queue of {receiver} is full, and its limits refuse publishers");
            event.topic(&publication.message.topic).detail(why)
        });
        true
    }

    /// The transient receivers on this node have the publish. Sends it to those on other nodes and to persistent
    /// sessions, and acknowledges it once these have it.
    #[inline]
    pub(crate) fn routed(&mut self, route: &Route) {
        let Route {
            publication,
            token,
            packet_id,
            ..
        } = route;
        let elsewhere = self.cx.elsewhere(publication, &route.matched, &route.picks);
        let has_others = !elsewhere.is_empty();
        let must_wait = route.is_persistent || (has_others && token.is_some());
        let is_oversize = route.is_persistent && publication.message.weight() > DURABLE_MAX;
        if must_wait && !is_oversize {
            return self.await_receivers(route, elsewhere);
        }
        if has_others {
            self.send_elsewhere(publication, elsewhere, None);
        }
        if is_oversize {
            self.publish_oversize(&publication.message);
        } else {
            self.publish_done(*token, *packet_id, ReasonCode::SUCCESS);
        }
    }

    /// Sends a publish to the receivers that have to confirm it.
    fn await_receivers(&mut self, route: &Route, elsewhere: Elsewhere) {
        let Route {
            publication, token, ..
        } = route;
        let copies = route.matched.inboxes.len() + route.picks.len();
        self.cx.work += DELIVERY_WORK * copies as u64;
        let tenant = publication.tenant.number;
        let weight = publication.message.weight();
        let work = work_of(self.cx, &route.matched);
        let under_way =
            copies.min(self.cx.edge.services.inbox.broadcast_window() + route.picks.len());
        let bytes = weight + COPY_BYTES * under_way.saturating_sub(1);
        let ticket = if route.is_persistent {
            let rows = match work {
                Work::Broadcast => usize::MAX,
                _ => copies * (1 + weight / ROW_BYTES),
            };
            (self.cx.stores).begin_admitted(tenant, bytes, work, rows)
        } else {
            self.cx.stores.begin(tenant, bytes)
        };
        let beat = self.until_beat(route.is_persistent && self.state.inbound.beat.is_telemetry());
        let (inbound, message) = (&mut self.state.inbound, &publication.message);
        let follows_stored =
            route.is_persistent && (inbound.order.is_some() || token.is_some()) && {
                let (order, is_storing) =
                    (inbound.order.get_or_insert_default(), inbound.storing > 0);
                order.must_detour(
                    message.topic.as_str(),
                    message.qos,
                    is_storing,
                    self.cx.now_ms,
                )
            };
        let done: Then<Result<(), PublishError>> = match *token {
            Some(token) => {
                self.state.inbound.storing += 1;
                // The retained copy is stored, so the message cannot be refused any more (guarantee C3).
                let is_stored = publication.message.retain;
                let unless_stored = move |error| {
                    if is_stored {
                        PublishError::Unknown
                    } else {
                        error
                    }
                };
                let delivered = move |result: Result<_, _>| {
                    Completion::Delivered(token, result.map_err(unless_stored))
                };
                self.cx.reply_with(self.id, ticket, delivered)
            }
            None => {
                // Otherwise the client's will, or its next connection to another node, could overtake the message.
                let is_awaited = beat.is_some()
                    || follows_stored
                    || work == Work::Broadcast
                    || self.cx.edge.services.inbox.waits_for_broadcast(publication);
                self.state.inbound.storing += u32::from(is_awaited);
                let publisher = self.state.client.clone();
                let delivered = move |result| Completion::DeliveredQos0 {
                    publisher,
                    is_awaited,
                    result,
                };
                self.cx.reply_with(self.id, ticket, delivered)
            }
        };
        if route.is_persistent {
            let done = if elsewhere.is_empty() {
                done
            } else {
                let mut both = bifrust_dist::share_done(done, 2);
                self.send_elsewhere(publication, elsewhere, both.pop());
                both.pop().unwrap_or_else(|| Box::new(|_| ()))
            };
            let persistent = self.cx.edge.services.dist.durable();
            let (matched, picks) = (&route.matched, &route.picks);
            let manner = bifrust_dist::Manner {
                wait: beat,
                follows_stored,
                lacks_quota: (self.cx.usage_counters).lacks_queue_quota(self.connection.counter),
            };
            persistent.deliver_in(manner, publication, matched, picks, done);
            if planted(ClusterFault::AcknowledgedBeforeStored) {
                self.publish_done(*token, route.packet_id, ReasonCode::SUCCESS);
            }
            self.wait_for_stores();
        } else {
            self.send_elsewhere(publication, elsewhere, Some(done));
        }
        if token.is_some() {
            self.await_answer();
        }
    }

    /// The receivers have answered a publish that counts as being stored.
    #[inline]
    pub(in crate::client) fn note_stored(&mut self) {
        let inbound = &mut self.state.inbound;
        inbound.storing = inbound.storing.saturating_sub(1);
        if let Some(order) = &mut inbound.order {
            order.note_arrival(self.cx.arrival_ms());
        }
    }

    fn send_elsewhere(
        &mut self,
        publication: &Arc<Publication>,
        receivers: Elsewhere,
        done: Option<Then<Result<(), PublishError>>>,
    ) {
        if self.cx.route_to_others(publication, receivers, done) == Backlog::Long {
            self.hold_publisher();
        }
    }
}

impl Client<'_, Connected> {
    /// The topic's receivers, if they are cached. Results from before a route change are not used
    /// (guarantee C2).
    pub(super) fn lookup(&mut self, topic: &Topic, qos: Qos) -> Option<Arc<Matched>> {
        let dist = &self.cx.edge.services.dist;
        let last_topic = self
            .state
            .last_topic
            .as_mut()
            .filter(|last| last.topic == *topic);
        if let Some(matched) = last_topic
            .as_ref()
            .and_then(|last| last.current_match(dist, qos))
        {
            return Some(matched.clone());
        }
        let steps = Steps::default();
        let matched = dist.matched_counting(self.state.tenant.number, topic.as_str(), qos, &steps);
        self.cx.charge_route_search(&steps);
        if let Some(last_topic) = last_topic {
            last_topic.matched = matched.clone();
        }
        matched
    }
}

impl<P: PhaseType> Client<'_, P> {
    /// Stops reading from the client until the stores, the other shards and the other nodes have caught up.
    pub(crate) fn hold_publisher(&mut self) {
        if !self.connection.pauses.has(Pause::Store) {
            self.pause(Pause::Store);
            self.cx.agenda.waiting_for_stores.push(self.id);
        }
    }
}

/// Whether a publish may go to these receivers now. If not, it waits in the pipeline, and its connection gets a turn
/// when the tenant's backlog has room. The members of groups are not chosen yet, so any group with a persistent
/// member may lead to a store.
#[inline]
pub(super) fn may_route(
    cx: &mut Context,
    id: ConnectionId,
    tenant: TenantNumber,
    matched: &Matched,
) -> bool {
    matched.inboxes.is_empty() && !matched.groups.iter().any(Group::has_persistent_member) || {
        let work = work_of(cx, matched);
        cx.stores.backlogs.admits(tenant, work, id)
    }
}

#[inline]
fn work_of(cx: &Context, matched: &Matched) -> Work {
    if matched.inboxes.len() > cx.edge.services.inbox.broadcast_window() {
        Work::Broadcast
    } else {
        Work::Publish
    }
}
