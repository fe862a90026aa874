//! Applies changed users and rules to connected clients: disconnects clients that lost their
//! access, and makes forbidden subscriptions [dormant](super::dormant). A session that refuses publishers must lose no
//! message, so it keeps its subscriptions and its queue, and loses its connection instead.

use std::collections::BTreeSet;

use bifrust_inbox::{InboxError, ListedSubscription, SessionLimits};
use bifrust_model::{EventKind, Subscription, TopicFilter};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_planted::{planted, ranges::Fault};
use bifrust_plugin_api::{Access, Action, Answer, AuthError, Review};

use crate::client::{Client, Connected};
use crate::connection::ending::Ending;
use crate::join_rules::NEEDS_QOS;
use crate::mailbox::Completion;
use crate::session::grant::JudgedBy;
use crate::session::recheck::Recheck;
use crate::session::request::Operation;

impl Client<'_, Connected> {
    /// Applies to a client what has changed since its last check. Returns the number of filters
    /// checked.
    pub(crate) fn review(&mut self) -> Result<usize, Ending> {
        self.review_since(u64::MAX)
    }

    /// Like [`Self::review`], and also applies the join rules that have changed after this version.
    pub(crate) fn review_since(&mut self, join_version: u64) -> Result<usize, Ending> {
        let auth = self.cx.edge.services.auth.clone();
        let version = auth.version();
        let before = self.state.judged_by.version(version);
        self.state.judged_by = JudgedBy::new(version);
        let review = match self.state.review_grant() {
            Some(review) => review,
            None if before == version => Review::Same,
            None => auth.review(&self.state.client, before),
        };
        let may_be_member = self.state.seats().is_some() || self.state.filter_request.is_some();
        let join_rules = &self.cx.edge.services.join_rules;
        let has_new_join_rule = may_be_member
            && join_rules.have_changed(&self.state.client.tenant, join_version)
            && !planted(Fault::JoinRulesUnreviewed);
        let review = match review {
            Review::Same if has_new_join_rule => Review::NewRules,
            review => review,
        };
        if let (Review::NewRules, Some(last_topic)) = (&review, &mut self.state.last_topic) {
            last_topic.access = (0, 0);
        }
        if let Some(seats) = self.state.seats_mut().filter(|_| has_new_join_rule) {
            seats.join_rule_changes = seats.join_rule_changes.wrapping_add(1);
        }
        if (self.state.has_acl || has_new_join_rule)
            && self.state.seats().is_some_and(|seats| !seats.is_idle())
        {
            // The groups have to learn that the client may now be allowed their withheld messages.
            self.mark_dirty();
        }
        match review {
            Review::Same => {
                if self.state.recheck().is_some_and(|it| it.is_outdated) {
                    self.review_stored();
                }
                Ok(0)
            }
            Review::NewRules if self.state.persistent.is_some() => {
                self.review_stored();
                Ok(1)
            }
            Review::NewRules => self.review_transient(),
            Review::Revoked => Err(Ending::of(
                EventKind::NotAuthorizedClient,
                ReasonCode::NOT_AUTHORIZED,
                if self.state.grant().is_some() {
                    "the credentials are no longer accepted"
                } else {
                    "the user is gone or has another password"
                },
            )),
        }
    }

    /// Judges the subscriptions of a transient session, including those that a SUBSCRIBE is about to add.
    fn review_transient(&mut self) -> Result<usize, Ending> {
        let mut active = self.state.subscriptions.all();
        if let Some(request) = &mut self.state.filter_request {
            request.has_new_rules = true;
            if request.operation == Operation::Subscribe {
                active.extend(request.items.iter().filter_map(|item| {
                    let (filter, options) = (item.undecided()?.clone(), item.options);
                    Some(Subscription { filter, options })
                }));
            }
        }
        let dormant: Vec<_> = self.state.dormant_subscriptions().collect();
        let count = active.len() + dormant.len();
        self.judge_again(active.into_iter().map(Into::into).collect())?;
        self.wake_transient(dormant)?;
        Ok(count)
    }

    /// Applies what has waited for the end of a SUBSCRIBE or UNSUBSCRIBE.
    pub(super) fn review_after_request(
        &mut self,
        has_new_rules: bool,
        forbidden: BTreeSet<TopicFilter>,
    ) -> Result<(), Ending> {
        if has_new_rules || !forbidden.is_empty() {
            let refused = forbidden.into_iter().filter_map(|filter| {
                let options = self.state.subscriptions.get(&filter)?;
                Some(Subscription { filter, options })
            });
            self.take_away(refused.collect());
            self.mark_dirty();
            self.review_transient()?;
        }
        self.review().map(drop)
    }

    /// Judges the subscriptions of a persistent session. Only one review runs at a time, so that a late answer under
    /// earlier rules wakes no subscription.
    pub(crate) fn review_stored(&mut self) {
        let Some(persistent) = &mut self.state.persistent else {
            return;
        };
        let recheck = persistent.recheck.get_or_insert_default();
        recheck.is_outdated = recheck.awaited > 0 || self.state.filter_request.is_some();
        if !recheck.is_outdated {
            self.await_for_recheck(Recheck::restart);
            let done = self.cx.reply(self.id, Completion::Subscriptions);
            self.cx
                .edge
                .services
                .inbox
                .subscriptions(&self.state.reference(), done);
        }
    }

    /// The subscriptions of a persistent session have been read.
    pub(crate) fn subscriptions_read(
        &mut self,
        result: Result<Vec<ListedSubscription>, InboxError>,
    ) -> Result<(), Ending> {
        let subscriptions = result.map_err(review_failed)?;
        self.load_dormant(&subscriptions);
        self.judge_again(subscriptions)?;
        self.end_awaiting();
        Ok(())
    }

    /// Lets the messages of a persistent session wait for one more answer.
    pub(super) fn await_for_recheck(&mut self, prepare: impl FnOnce(&mut Recheck)) {
        if let Some(persistent) = self.state.persistent.as_mut() {
            let recheck = persistent.recheck.get_or_insert_default();
            prepare(recheck);
            recheck.awaited += 1;
        }
    }

    /// Notes a subscription whose queued messages the client may get.
    pub(super) fn permit_queued(&mut self, filter: TopicFilter) {
        if let Some(recheck) = self.state.recheck() {
            recheck.permit(filter);
        }
    }

    /// Checks which subscriptions the client may have. What is queued by then is checked before it is sent.
    pub(crate) fn judge_again(
        &mut self,
        subscriptions: Vec<ListedSubscription>,
    ) -> Result<(), Ending> {
        self.await_for_recheck(|_| {});
        let mut answers = Vec::new();
        for ListedSubscription { subscription, .. } in subscriptions {
            match self.ask_about(&subscription) {
                Answer::Now(access) => answers.push((subscription, access)),
                Answer::Later(answer) => {
                    self.await_for_recheck(|_| {});
                    self.cx.ask(self.id, answer, move |access| {
                        Completion::FilterReviewed(subscription, access)
                    });
                }
            }
        }
        self.filters_reviewed(answers)
    }

    pub(super) fn ask_about(&self, subscription: &Subscription) -> Answer<Access> {
        let (filter, qos) = (subscription.filter.plain(), subscription.options.qos);
        if !self
            .cx
            .edge
            .services
            .session_may_join(self.state, &subscription.filter, qos)
        {
            return Answer::Now(Ok(false));
        }
        let (services, tenant) = (&self.cx.edge.services, self.state.tenant.number);
        let access = || services.session_access(self.state, Action::Subscribe { filter, qos });
        match services.has_qos_for_group(tenant, &subscription.filter, qos) {
            Answer::Now(Ok(true)) => access(),
            refused @ Answer::Now(_) => refused,
            Answer::Later(has_qos) => {
                let access = access();
                Answer::Later(Box::pin(async move {
                    match (has_qos.await, access) {
                        (Ok(false), _) => Ok(false),
                        (_, Answer::Now(access)) => access,
                        (_, Answer::Later(access)) => access.await,
                    }
                }))
            }
        }
    }

    /// Judges the subscriptions again, because the client is in a declared group with QoS 0.
    pub(crate) fn review_groups(&mut self) -> Result<(), Ending> {
        if self.state.persistent.is_none() {
            return self.review_transient().map(drop);
        }
        self.review_stored();
        Ok(())
    }

    pub(crate) fn filters_reviewed(
        &mut self,
        answers: Vec<(Subscription, Access)>,
    ) -> Result<(), Ending> {
        let (mut woken, mut refused, mut failure) = (Vec::new(), Vec::new(), None);
        for (subscription, access) in answers {
            let is_dormant = self.state.is_dormant(&subscription.filter);
            match access {
                Ok(false) => refused.push(subscription),
                Ok(true) if is_dormant => woken.push(subscription.filter),
                Err(_) if is_dormant => {}
                _ => {
                    failure = access.err().or(failure);
                    self.permit_queued(subscription.filter);
                }
            }
        }
        self.wake_persistent(woken);
        self.take_away(refused);
        if let Some(error) = failure {
            self.filter_check_failed(error)?;
        }
        self.end_awaiting();
        Ok(())
    }

    /// A failed check removes no subscription. But a grant may permit less than the one under which the subscription was
    /// made, so its connection ends, and the check is repeated when the client comes back.
    fn filter_check_failed(&mut self, error: AuthError) -> Result<(), Ending> {
        if self.state.grant().is_none() {
            return Ok(());
        }
        let bypass = self.state.tenant.settings.load().by_pass_perm_check_error;
        if !self.is_granted(Err(error), bypass) {
            return Err(Ending::of(
                EventKind::ServerBusy,
                ReasonCode::SERVER_BUSY,
                "the subscriptions of the session could not be checked",
            ));
        }
        Ok(())
    }

    fn take_away(&mut self, mut refused: Vec<Subscription>) {
        if self.state.persistent.is_none() {
            if let Some(request) = &mut self.state.filter_request {
                return request
                    .forbidden
                    .extend(refused.into_iter().map(|it| it.filter));
            }
            refused.retain(|it| self.state.subscriptions.get(&it.filter).is_some());
        }
        if refused.is_empty() {
            return;
        }
        for Subscription { filter, .. } in &refused {
            if !self.state.is_dormant(filter) {
                let lacks_qos = self.state.seats().is_some_and(|it| it.lacks_qos(filter));
                self.emit(EventKind::SubActionDisallow, |event| {
                    event.detail(match lacks_qos {
                        true => format!("{filter} is no longer allowed: {NEEDS_QOS}"),
                        false => format!("{filter} is no longer allowed"),
                    })
                });
            }
            if let Some(scans) = &mut self.state.scans {
                scans.cancel(filter);
            }
        }
        self.state.queue.doubt_all();
        if self.state.persistent.is_none() {
            return self.suspend_transient(refused);
        }
        self.state.doubt_subscriptions();
        // From now on, each message is checked.
        self.state.dormancy_slot().get_or_insert_default().is_idle = false;
        self.await_for_recheck(|it| it.forbid(refused.iter().map(|it| it.filter.clone())));
        let read = move |limits| Completion::LimitsRead(refused, limits);
        let done = self.cx.reply(self.id, read);
        self.cx.edge.services.inbox.limits(&self.state.key(), done);
    }

    /// The limits of a persistent session have been read, because its rules forbid these filters.
    pub(crate) fn limits_read(
        &mut self,
        refused: Vec<Subscription>,
        limits: Result<SessionLimits, InboxError>,
    ) -> Result<(), Ending> {
        if limits.map_err(review_failed)?.refuses_publishers {
            return Err(Ending::of(
                EventKind::NotAuthorizedClient,
                ReasonCode::NOT_AUTHORIZED,
                "the user's rules forbid a subscription of this session, which keeps its queue; correct the rules or \
                 remove the subscription",
            ));
        }
        self.suspend_persistent(refused);
        Ok(())
    }

    pub(crate) fn review_was_stored(
        &mut self,
        result: Result<(), InboxError>,
    ) -> Result<(), Ending> {
        result.map_err(review_failed)?;
        self.end_awaiting();
        Ok(())
    }
}

/// What cannot be checked or removed now is checked when the client comes back.
pub(crate) fn review_failed(error: InboxError) -> Ending {
    match error {
        InboxError::Fenced | InboxError::OtherUser => Ending::taken_over(),
        InboxError::Refused | InboxError::Unknown => Ending::of(
            EventKind::InboxTransientError,
            ReasonCode::SERVER_BUSY,
            "changed rules could not be applied",
        ),
    }
}
