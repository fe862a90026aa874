//! The pipeline of publishes that wait, in order of arrival: for a permission, an earlier will, a durable QoS 2
//! identifier, a durable retained copy, the lookup of their receivers, or room in their tenant's backlog. It
//! continues after the connection has ended.

use std::sync::Arc;

use bifrust_dist::{MatchError, Matched, Publication};
use bifrust_inbox::{InboundId, InboxError};
use bifrust_model::{EventKind, Hlc, Message, Qos, Topic};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::Access;
use bifrust_retain::{Retain, RetainError};

use super::refuse::Refusal;
use super::route::{Route, may_route};
use super::{PIPELINE_MAX, is_too_large};
use crate::client::{Client, Next, WithSession};
use crate::connection::Pause;
use crate::connection::ending::Ending;
use crate::mailbox::{Completion, PublishStep};
use crate::publication::DURABLE_MAX;
use crate::reports::retained_kind;
use crate::session::inbound::{Stage, Waiting};

impl<P: WithSession> Client<'_, P> {
    /// Continues with the publish at this place in the pipeline.
    pub(crate) fn step_ended(&mut self, number: u64, step: PublishStep) -> Result<Next, Ending> {
        match step {
            PublishStep::Access(access) => self.publish_access(number, access)?,
            PublishStep::Begun(result) => self.publish_begun(number, result),
            PublishStep::Retained(result) => self.publish_retained(number, result),
            PublishStep::Matched(result) => self.publish_matched(number, result),
            PublishStep::Previewed(result) => {
                self.previewed(number, result);
                self.end_preview();
            }
            PublishStep::Turn => return Ok(Next::Advance),
            PublishStep::Picked(orphan, result) => self.picked(number, orphan, result),
        }
        let waiting = self.state.inbound.get(number);
        Ok(match waiting {
            Some(waiting) if waiting.stage == Stage::Ready => Next::Advance,
            _ => Next::Continue,
        })
    }

    /// Requests what the publish needs before it can be routed.
    pub(super) fn prepare(&mut self, number: u64) {
        if self.state.inbound.has_holds {
            return self.hold_or_prepare(number);
        }
        self.prepare_unheld(number);
    }

    /// The same for a publish that waits for no will.
    pub(super) fn prepare_unheld(&mut self, number: u64) {
        let reference = self
            .state
            .persistent
            .as_ref()
            .map(|persistent| persistent.session.clone());
        let Some(waiting) = self.state.inbound.get(number) else {
            return;
        };
        let packet_id = waiting.packet_id;
        match reference {
            Some(reference) if waiting.publication.message.qos == Qos::ExactlyOnce => {
                waiting.stage = Stage::Begin;
                let done = self.cx.reply(self.id, move |result| {
                    Completion::Step(number, PublishStep::Begun(result))
                });
                let (message, is_repeated) = (&waiting.publication.message, waiting.is_repeated);
                let inbox = &self.cx.edge.services.inbox;
                inbox.begin_inbound(&reference, packet_id, message, is_repeated, done);
            }
            _ => self.store_copy(number),
        }
    }

    /// Stores the retained copy before the message is routed, unless the message need not wait.
    pub(super) fn store_copy(&mut self, number: u64) {
        let has_preview = self.state.inbound.has_preview;
        let Some(waiting) = self.state.inbound.get(number) else {
            return;
        };
        if !waiting.publication.message.retain || waiting.is_stored {
            return self.match_waiting(number);
        }
        if has_preview {
            waiting.stage = Stage::Order;
            return;
        }
        let message = &waiting.publication.message;
        if !waits_for_copy(
            &self.cx.edge.services.retain,
            message,
            waiting.token.is_some(),
        ) {
            let publication = waiting.publication.clone();
            self.store_qos0(&publication);
            return self.match_waiting(number);
        }
        if !self.preview_if_full(number) {
            self.keep_copy(number);
        }
    }

    /// Stores the retained copy for which the message waits.
    pub(super) fn keep_copy(&mut self, number: u64) {
        let Some(waiting) = self.state.inbound.get(number) else {
            return;
        };
        waiting.stage = Stage::Store;
        let Publication {
            tenant, message, ..
        } = &waiting.publication;
        let (tenant, bytes) = (tenant.number, message.weight());
        let done = self.cx.store_reply(self.id, tenant, bytes, move |result| {
            Completion::Step(number, PublishStep::Retained(result))
        });

        let Publication {
            tenant,
            message,
            key,
            ..
        } = &waiting.publication;
        // `publish_begun` has given it the stamp of the first attempt, which it has to keep.
        let is_dated_back = waiting.is_repeated && key.is_some();
        if is_dated_back {
            let stamp = message.stamp;
            let stored = move |result: Result<_, _>| done(result.map(|_| stamp));
            (self.cx.edge.services.retain).store(tenant, message, Box::new(stored));
        } else {
            self.cx.edge.keeper.keep(tenant, message, done);
        }
        self.wait_for_stores();
    }

    /// Stores the retained copy of a QoS 0 message on a single node; the message does not wait for it.
    pub(super) fn store_qos0(&mut self, publication: &Publication) {
        let edge = self.cx.edge.clone();
        let message = &publication.message;
        if message.weight() > DURABLE_MAX {
            return self.publish_oversize(message);
        }
        let topic = message.topic.clone();
        let is_cleared = message.payload.is_empty();
        let tenant = publication.tenant.number;
        edge.copies.begin(tenant);
        let (copies, publisher) = (edge.clone(), self.state.client.clone());
        let done = self
            .cx
            .store_reply(self.id, tenant, message.weight(), move |result| {
                copies.copies.end(tenant);
                Completion::RetainedQos0(publisher, topic, is_cleared, result)
            });
        let stamp = message.stamp;
        let stored = move |result: Result<Option<Hlc>, RetainError>| done(result.map(|_| stamp));
        (edge.services.retain).store_unacknowledged(&publication.tenant, message, Box::new(stored));
        self.wait_for_stores();
    }

    fn publish_access(&mut self, number: u64, access: Access) -> Result<(), Ending> {
        let bypass = self.state.tenant.settings.load().by_pass_perm_check_error;
        let is_granted = self.is_granted(access, bypass);
        let waiting = self.state.inbound.get(number);
        let is_oversize = waiting.is_some_and(|waiting| {
            is_too_large(self.cx, &waiting.publication.message, waiting.token)
        });
        if is_granted && !is_oversize {
            self.prepare(number);
            return Ok(());
        }
        let Some((token, packet_id, qos, topic)) = self.drop_waiting(number) else {
            return Ok(());
        };
        let refusal = if is_granted {
            Refusal::too_large(topic)
        } else {
            Refusal::forbidden(topic)
        };
        self.refuse_publish(token, packet_id, qos, refusal)
    }

    /// Marks a publish as dropped. It keeps its place in the pipeline until its turn.
    fn drop_waiting(&mut self, number: u64) -> Option<(Option<u64>, u16, Qos, Topic)> {
        let waiting = self.state.inbound.get(number)?;
        waiting.is_dropped = true;
        waiting.stage = Stage::Ready;
        let message = &waiting.publication.message;
        Some((
            waiting.token.take(),
            waiting.packet_id,
            message.qos,
            message.topic.clone(),
        ))
    }

    fn publish_begun(&mut self, number: u64, result: Result<InboundId, InboxError>) {
        match result {
            Ok(id) => {
                let picks = (!id.picks.is_empty()).then(|| self.resume_picks(id.picks, id.begun));
                let Some(waiting) = self.state.inbound.get(number) else {
                    return;
                };
                if !id.is_routed {
                    if waiting.is_repeated {
                        // A repeated message must not replace a newer retained one.
                        waiting.publication.message.date_back(id.begun);
                    }
                    waiting.publication.key = Some(id.key);
                    waiting.picks = picks;
                    self.store_copy(number);
                    return;
                }
                // An earlier connection has already routed the message; only its acknowledgement is
                // missing.
                let packet_id = waiting.packet_id;
                let token = waiting.token.take();
                waiting.is_dropped = true;
                waiting.stage = Stage::Ready;
                self.publish_done(token, packet_id, ReasonCode::SUCCESS);
            }
            Err(error) => self.publish_failed(number, is_refusal(&error)),
        }
    }

    fn publish_retained(&mut self, number: u64, result: Result<Hlc, RetainError>) {
        let Some(waiting) = self.state.inbound.get(number) else {
            return;
        };
        let topic = waiting.publication.message.topic.clone();
        let is_cleared = waiting.publication.message.payload.is_empty();
        let is_answered = waiting.token.is_some();
        match result {
            Ok(stamp) => {
                waiting.publication.message.stamp = stamp; // The live copies have the same.
                waiting.is_stored = true;
                let kind = retained_kind(is_cleared);
                self.emit(kind, |event| event.topic(&topic));
                self.find_receivers(number);
            }
            Err(error) => {
                self.report().unretained(&topic, error);
                if is_answered {
                    self.publish_failed(number, is_retain_refusal(&error));
                } else {
                    self.find_receivers(number);
                }
            }
        }
    }

    /// A step of a publish has failed. `is_refused` means that the failed step changed nothing.
    pub(super) fn publish_failed(&mut self, number: u64, is_refused: bool) {
        let waiting = self.state.inbound.get(number);
        let is_refused = is_refused && waiting.is_some_and(|waiting| waiting.is_undone());
        if is_refused
            && self.hears_refusals()
            && let Some(waiting) = self.state.inbound.get(number)
            && let Some(picks) = waiting.picks.take()
            && let Some(targets) = picks.targets()
        {
            let (publication, token) = (waiting.publication.clone(), waiting.token);
            self.hand_over_stored(&publication, targets, token);
        }
        let Some((token, packet_id, qos, topic)) = self.drop_waiting(number) else {
            return;
        };
        self.publish_undone(token, packet_id, qos, Some(&topic), is_refused);
    }

    /// The publish needs nothing but its receivers any more. `next_route` looks up those of the first publish, mostly
    /// in memory. For others the lookup begins now, because it may have to read rows.
    fn find_receivers(&mut self, number: u64) {
        match self.state.inbound.head() {
            Some((first, head)) if first == number => head.stage = Stage::Ready,
            _ => self.match_waiting(number),
        }
    }

    /// Looks up the receivers, the last thing that the publish needs. This does not wait for
    /// earlier publishes, so that the lookups of a burst can be sent together.
    fn match_waiting(&mut self, number: u64) {
        let tenant = self.state.tenant.number;
        let Some(waiting) = self.state.inbound.get(number) else {
            return;
        };
        waiting.stage = Stage::Match;
        waiting.matching_ms = self.cx.now_ms;
        self.cx.lookups += 1;
        waiting.lookup = self.cx.lookups;
        let topic = waiting.publication.message.topic.clone();
        self.cx.look_up(self.id, tenant, &topic, move |result| {
            Completion::Step(number, PublishStep::Matched(result))
        });
        self.wait_for_stores();
    }

    pub(super) fn publish_matched(
        &mut self,
        number: u64,
        result: Result<Arc<Matched>, MatchError>,
    ) {
        let is_first = self.state.inbound.numbers().start == number;
        if result.as_ref().is_ok_and(|it| it.is_large()) {
            self.cx.progress.note_large_match(self.cx.now_ms);
        }
        let Some(waiting) = self.state.inbound.get(number) else {
            return;
        };
        // A lookup may wait until the tenant holds fewer large matches. So a publish keeps a large match only if neither
        // it nor an earlier publish needs another lookup.
        let is_final = is_first && waiting.lookup >= waiting.lookup_before;
        match result {
            Ok(matched) if matched.is_large() && !is_final => {
                waiting.matched = None;
                waiting.is_rematched = false;
                waiting.stage = Stage::Ready;
            }
            Ok(matched) if waiting.needs_picks(&matched) => {
                self.keep_picks(number, &matched);
            }
            Ok(matched) => {
                waiting.matched = Some(matched);
                waiting.stage = Stage::Ready;
            }
            Err(error) => {
                self.report().error(EventKind::DistError, &error);
                // Without an answer, the client sends the message again when the routes can be read.
                let is_refused = error != MatchError::NoLeader;
                self.publish_failed(number, is_refused);
            }
        }
    }

    /// Renews the match of the first publish from memory. Otherwise the publish keeps a stale match, because its lookup
    /// began after it had arrived (guarantee C2) and after its retained copy was stored (C3). Returns false if it needs
    /// another lookup: the match arrives later.
    fn match_head(&mut self) -> bool {
        let head = self.state.inbound.head();
        let Some((number, head)) = head else {
            return false;
        };
        let message = &head.publication.message;
        let (topic, qos) = (message.topic.clone(), message.qos);
        let found = self.connected().and_then(|mut it| it.lookup(&topic, qos));
        let head = self.state.inbound.get(number);
        let Some(head) = head else {
            return false;
        };
        let dist = &self.cx.edge.services.dist;
        let is_overtaken = found.is_none() && head.is_overtaken(dist, head.lookup_before);
        match found {
            Some(matched) => {
                self.cx.lookups += 1;
                head.lookup = self.cx.lookups;
                if !head.needs_picks(&matched) {
                    head.matched = Some(matched);
                    return true;
                }
                head.is_rematched = true;
                self.keep_picks(number, &matched);
                (self.state.inbound.get(number)).is_some_and(|it| it.stage == Stage::Ready)
            }
            None if head.matched.is_some() && !is_overtaken => {
                head.is_rematched = true;
                true
            }
            None => {
                head.is_rematched = head.matched.is_some();
                self.match_waiting(number);
                if is_overtaken {
                    self.match_overtaken(number);
                }
                false
            }
        }
    }

    /// Repeats the lookups that the one of the first publish has overtaken. Together they share their reads.
    #[cold]
    fn match_overtaken(&mut self, first: u64) {
        let newest = self.cx.lookups;
        for number in first + 1..self.state.inbound.next_number() {
            let waiting = self.state.inbound.get(number);
            let is_ready = |it: &&mut Waiting| it.stage == Stage::Ready && !it.is_dropped;
            let dist = &self.cx.edge.services.dist;
            if (waiting.filter(is_ready)).is_some_and(|it| it.is_overtaken(dist, newest)) {
                self.match_waiting(number);
            }
        }
    }

    /// Takes the next publish from the pipeline that is ready to go to its receivers.
    pub(crate) fn next_route(&mut self) -> Option<Route> {
        while let Some((_, head)) = self.state.inbound.head() {
            if head.stage != Stage::Ready {
                break;
            }
            if head.is_dropped {
                if let Some(waiting) = self.state.inbound.pop() {
                    self.cx.orphans.add_waiting(&waiting);
                }
                continue;
            }
            if head.is_withheld {
                if let Some(waiting) = self.state.inbound.pop() {
                    self.cx.orphans.add_waiting(&waiting);
                    let Message { qos, topic, .. } = &waiting.publication.message;
                    let (token, id) = (waiting.token, waiting.packet_id);
                    self.publish_undone(token, id, *qos, Some(topic), false);
                }
                continue;
            }
            // Routes may have changed while the publish waited for earlier ones (guarantee C2).
            let is_stale = head.matched.as_ref().is_none_or(|found| found.is_stale())
                || head.is_overtaken(&self.cx.edge.services.dist, head.lookup_before);
            if is_stale && !head.is_rematched && !self.match_head() {
                break;
            }
            let tenant = self.state.tenant.number;
            let matched = (self.state.inbound.head()).and_then(|(_, head)| head.matched.as_deref());
            if matched.is_some_and(|matched| !may_route(self.cx, self.id, tenant, matched)) {
                break;
            }
            let Some(Waiting {
                publication,
                token,
                packet_id,
                matched: Some(matched),
                picks,
                ..
            }) = self.state.inbound.pop()
            else {
                break;
            };
            if let Some(last_topic) = &mut self.state.last_topic
                && last_topic.topic == publication.message.topic
            {
                last_topic.matched = (!matched.is_stale_unused()).then(|| matched.clone());
            }
            let picks = picks.and_then(|picks| Some(picks.targets()?.1.clone()));
            if let Some(route) = self.admit(publication, matched, picks, token, packet_id) {
                return Some(route);
            }
        }
        self.cx.count_input(self.id, self.connection, self.state);
        // Reading stays paused while a permission answer is outstanding, since it belongs to one
        // place in the pipeline.
        let is_asked = self.state.inbound.is_asking();
        if P::IS_CONNECTED && !is_asked && self.state.inbound.len() < PIPELINE_MAX {
            self.resume(Pause::Publish);
        }
        None
    }
}

/// Whether a message is routed only after its retained copy is stored.
///
/// On a single node, new subscriptions wait for the copies of QoS 0 messages that are under way, so these messages
/// are routed at once. Other nodes do not know of these copies: a client there could get the message live, subscribe
/// again, and then get the older retained message.
pub(super) fn waits_for_copy(retain: &Retain, message: &Message, is_answered: bool) -> bool {
    let is_kept = message.retain && message.weight() <= DURABLE_MAX;
    message.retain && is_answered || is_kept && retain.is_replicated()
}

/// Whether the failed command has certainly not been applied.
pub(super) fn is_refusal(error: &InboxError) -> bool {
    !matches!(error, InboxError::Unknown)
}

/// The same for the store of retained messages.
fn is_retain_refusal(error: &RetainError) -> bool {
    !matches!(error, RetainError::Unknown)
}
