//! Checks messages that were queued before the client's rules changed, when their turn comes.

use bifrust_inbox::{Delivery, Source};
use bifrust_model::{EventKind, Message, Qos, Topic};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::{Access, Action, Answer};

use crate::client::{Client, Connected};
use crate::connection::ending::Ending;
use crate::context::scheduler::MATCH_WORK;
use crate::mailbox::{Completion, Handoff};
use crate::metrics::Drop;
use crate::reports::dropped_kind;
use crate::session::queue::{Body, Outgoing};

/// What happens to an entry of a persistent session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Send,
    /// The entry stays in the queue, because its subscription is dormant.
    Hold,
    Drop,
}

impl Verdict {
    fn of(is_permitted: bool) -> Self {
        if is_permitted { Self::Send } else { Self::Drop }
    }
}

impl Client<'_, Connected> {
    /// Whether the client may get the next entry of its persistent session; `None` while that is not known.
    #[cold]
    pub(super) fn recheck_entry(&mut self) -> Option<Verdict> {
        if self.state.awaits_review() {
            return None;
        }
        let has_dormancy = self.state.dormancy().is_some();
        let persistent = self.state.persistent.as_mut()?;
        let next = persistent.first_unsent();
        let front = persistent
            .front()
            .map(|it| (it.message.topic.clone(), it.qos));
        let recheck = persistent.recheck.as_mut()?;
        if !has_dormancy && recheck.until.is_none_or(|until| next >= until) {
            // QoS 0 messages in memory need it too.
            if !self.state.queue.is_front_unchecked() {
                persistent.recheck = None;
            }
            return Some(Verdict::Send);
        }
        let (topic, qos) = front?;
        let (is_covered, steps) = recheck.covers(&topic);
        self.cx.work += MATCH_WORK * steps as u64;
        if is_covered {
            return Some(Verdict::Send);
        }
        if self.is_dormant_topic(&topic) {
            return Some(Verdict::Hold);
        }
        let recheck = self.state.recheck()?;
        if let Some((_, is_granted)) = recheck.answer.as_ref().filter(|it| it.0 == topic) {
            return Some(Verdict::of(*is_granted));
        }
        let filter = topic.as_str();
        let services = &self.cx.edge.services;
        match services.session_access(self.state, Action::Subscribe { filter, qos }) {
            Answer::Now(access) => self.may_send_queued(access).map(Verdict::of),
            Answer::Later(later) => {
                let recheck = self.state.recheck()?;
                recheck.awaited += 1;
                recheck.is_asking = true;
                let answered = move |access| Completion::TopicReviewed(topic, access);
                self.cx.ask(self.id, later, answered);
                None
            }
        }
    }

    /// Has new entries checked too if they were published before the last review. Such a message was delayed on its way, and
    /// may have matched a subscription that had ended before the review. Returns whether there are any.
    pub(super) fn recheck_late(&mut self, deliveries: &[Delivery]) -> bool {
        let judged_ms = self.state.persistent.as_ref().map_or(0, |it| it.judged_ms);
        let is_late =
            |it: &&Delivery| it.message.stamp.millis() < judged_ms && it.source != Source::Retained;
        let Some(last) = deliveries.iter().filter(is_late).map(|it| it.seq).max() else {
            return false;
        };
        if let Some(recheck) = self.state.recheck() {
            recheck.until = recheck.until.map(|until| until.max(last + 1));
        } else {
            self.review_stored();
            if let Some(recheck) = self.state.recheck() {
                recheck.is_repeated = true;
            }
        }
        true
    }

    /// Takes a provider's answer about the topic of the next entry.
    pub(crate) fn topic_reviewed(&mut self, topic: Topic, access: Access) {
        let is_granted = self.may_send_queued(access);
        if let Some(recheck) = self.state.recheck()
            && std::mem::take(&mut recheck.is_asking)
        {
            recheck.answer = is_granted.map(|is_granted| (topic, is_granted));
        }
        self.end_awaiting();
    }

    /// An answer for which the session's messages have waited has arrived.
    pub(crate) fn end_awaiting(&mut self) {
        let Some(persistent) = &mut self.state.persistent else {
            return;
        };
        let Some(recheck) = &mut persistent.recheck else {
            return;
        };
        recheck.awaited = recheck.awaited.saturating_sub(1);
        if recheck.is_outdated {
            self.review_stored();
        } else if recheck.awaited == 0 {
            let services = &self.cx.edge.services;
            if recheck.until.is_none() && !recheck.is_repeated {
                persistent.judged_ms = services.clock.now_ms();
            }
            let queue_end = || services.inbox.queue_end_at_most(&persistent.session);
            recheck.until.get_or_insert_with(queue_end);
            self.mark_dirty();
        }
    }

    /// `None` if the check has failed. The message then stays in the queue, for the next connection.
    fn may_send_queued(&mut self, access: Access) -> Option<bool> {
        let bypass = self.state.tenant.settings.load().by_pass_perm_check_error;
        let has_failed = access.is_err() && !bypass;
        let is_granted = self.is_granted(access, bypass);
        if !has_failed {
            return Some(is_granted);
        }
        let why = "a queued message could not be checked against the client's rules";
        self.close_later(Ending::of(
            EventKind::ServerBusy,
            ReasonCode::SERVER_BUSY,
            why,
        ));
        self.state.recheck()?.awaited += 1;
        None
    }

    /// Returns a message from the queue in memory if one of the remaining subscriptions matches it. That of a group goes
    /// to another member otherwise.
    #[cold]
    pub(super) fn recheck_queued(&mut self, item: Outgoing) -> Option<Outgoing> {
        let is_subscribed = match &item.body {
            Body::Shared(shared) => self.state.subscriptions.get(&shared.filter).is_some(),
            body if self.state.persistent.is_some() => {
                let (is_covered, steps) = self
                    .state
                    .recheck()
                    .map_or((true, 0), |it| it.covers(&body.topic));
                self.cx.work += MATCH_WORK * steps as u64;
                is_covered
            }
            body => {
                let local = self.cx.match_locally(self.state.tenant.number, &body.topic);
                local.targets.iter().any(|it| it.slot == self.id.slot)
            }
        };
        match item.body {
            _ if is_subscribed => return Some(item),
            Body::Shared(mut shared) => {
                let member = self.cx.member(self.id);
                shared.avoid.push(member);
                (self.cx.edge.mailboxes)
                    .post(self.cx.shard.into(), Handoff::refused(member, *shared));
            }
            body => self.report_forbidden(&body, item.qos),
        }
        None
    }

    pub(super) fn report_forbidden(&mut self, message: &Message, qos: Qos) {
        self.cx.metrics.withheld();
        self.emit_drop(dropped_kind(qos), Drop::Withheld, |event| {
            let why = "the client's rules have changed since the message was queued, and forbid it";
            event.topic(&message.topic).detail(why)
        });
    }
}
