//! Applies changed users and rules to connected clients: disconnects clients that lost their
//! access, and removes subscriptions that are no longer allowed. A session that refuses publishers must lose no
//! message, so it keeps its subscriptions and its queue, and loses its connection instead.

use bifrust_inbox::{InboxError, SessionLimits};
use bifrust_model::{EventKind, Subscription, TopicFilter};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::{Access, Action, Answer, AuthError, Review};

use crate::client::{Client, Connected};
use crate::connection::ending::Ending;
use crate::mailbox::Completion;
use crate::session::grant::JudgedBy;
use crate::session::recheck::Recheck;

impl Client<'_, Connected> {
    /// Applies to a client what has changed since its last check. Returns the number of filters
    /// checked.
    pub(crate) fn review(&mut self) -> Result<usize, Ending> {
        let auth = self.cx.edge.services.auth.clone();
        let version = auth.version();
        // While a SUBSCRIBE is being processed, the list of filters is not final. The end of that
        // request calls this function again.
        if self.state.filter_request.is_some() {
            return Ok(0);
        }
        let before = self.state.judged_by.version(version);
        self.state.judged_by = JudgedBy::new(version);
        let review = match self.state.review_grant() {
            Some(review) => review,
            None if before == version => Review::Same,
            None => auth.review(&self.state.client, before),
        };
        let is_stricter = self.state.follow_denial(&self.cx.edge.services.registry);
        let review = match review {
            Review::Same if is_stricter => Review::NewRules,
            review => review,
        };
        if let (Review::NewRules, Some(last_topic)) = (&review, &mut self.state.last_topic) {
            last_topic.access = (0, 0);
        }
        match review {
            Review::Same => Ok(0),
            Review::NewRules if self.state.persistent.is_some() => {
                let reference = self.state.reference();
                self.await_for_recheck(Recheck::restart);
                let done = self.cx.reply(self.id, Completion::Subscriptions);
                self.cx.edge.services.inbox.subscriptions(&reference, done);
                Ok(1)
            }
            Review::NewRules => {
                let subscriptions = self.state.subscriptions.all();
                let count = subscriptions.len();
                self.judge_again(subscriptions)?;
                Ok(count)
            }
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

    /// The subscriptions of a persistent session have been read.
    pub(crate) fn subscriptions_read(
        &mut self,
        result: Result<Vec<Subscription>, InboxError>,
    ) -> Result<(), Ending> {
        self.judge_again(result.map_err(review_failed)?)?;
        self.end_awaiting();
        Ok(())
    }

    /// Lets the messages of a persistent session wait for one more answer.
    fn await_for_recheck(&mut self, prepare: impl FnOnce(&mut Recheck)) {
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

    /// Removes the subscriptions that the client may no longer have. What is queued by then is checked before it is sent.
    pub(crate) fn judge_again(&mut self, subscriptions: Vec<Subscription>) -> Result<(), Ending> {
        self.await_for_recheck(|_| {});
        let mut kept = Vec::new();
        let (mut refused, mut later, mut failure) = (Vec::new(), Vec::new(), None);
        for Subscription { filter, options } in subscriptions {
            let action = Action::Subscribe {
                filter: filter.plain(),
                qos: options.qos,
            };
            match self.cx.edge.services.session_access(self.state, action) {
                Answer::Now(Ok(true)) => kept.push(filter),
                Answer::Now(Ok(false)) => refused.push(filter),
                Answer::Now(Err(error)) => {
                    failure = Some(error);
                    kept.push(filter);
                }
                Answer::Later(answer) => later.push((filter, answer)),
            }
        }
        kept.into_iter()
            .for_each(|filter| self.permit_queued(filter));
        for (filter, answer) in later {
            self.await_for_recheck(|_| {});
            self.cx.ask(self.id, answer, move |access| {
                Completion::FilterReviewed(filter, access)
            });
        }
        self.take_away(refused);
        if let Some(error) = failure {
            self.filter_check_failed(error)?;
        }
        self.end_awaiting();
        Ok(())
    }

    pub(crate) fn filter_reviewed(
        &mut self,
        filter: TopicFilter,
        access: &Access,
    ) -> Result<(), Ending> {
        match access {
            Ok(true) => self.permit_queued(filter),
            Ok(false) => self.take_away(vec![filter]),
            Err(error) => {
                self.filter_check_failed(error.clone())?;
                self.permit_queued(filter);
            }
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

    fn take_away(&mut self, filters: Vec<TopicFilter>) {
        if filters.is_empty() {
            return;
        }
        for filter in &filters {
            self.emit(EventKind::SubActionDisallow, |event| {
                event.detail(format!("{filter} is no longer allowed"))
            });
        }
        if let Some(scans) = &mut self.state.scans {
            filters.iter().for_each(|filter| scans.cancel(filter));
        }
        self.state.queue.doubt_all();
        if self.state.persistent.is_some() {
            let key = self.state.reference().key();
            self.await_for_recheck(|recheck| recheck.forbid(&filters));
            if self.cx.edge.services.registry.cluster_version() < bifrust_versions::SESSION_LIMITS {
                return self.unsubscribe_forbidden(filters);
            }
            let read = move |limits| Completion::LimitsRead(filters, limits);
            let done = self.cx.reply(self.id, read);
            return self.cx.edge.services.inbox.limits(&key, done);
        }
        let tenant = self.state.tenant.number;
        for filter in filters {
            self.state.subscriptions.remove(&filter);
            if let Some((at, step)) = self.remove_filter(tenant, &filter) {
                self.cx.step_route(at, step);
            }
        }
    }

    /// The limits of a persistent session have been read, because its rules forbid these filters.
    pub(crate) fn limits_read(
        &mut self,
        filters: Vec<TopicFilter>,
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
        self.unsubscribe_forbidden(filters);
        Ok(())
    }

    fn unsubscribe_forbidden(&mut self, filters: Vec<TopicFilter>) {
        let reference = self.state.reference();
        let done = self.cx.reply(self.id, Completion::TakenAway);
        let inbox = &self.cx.edge.services.inbox;
        inbox.unsubscribe(&reference, filters, done);
    }

    pub(crate) fn taken_away(
        &mut self,
        result: Result<Vec<bool>, InboxError>,
    ) -> Result<(), Ending> {
        result.map_err(review_failed)?;
        self.end_awaiting();
        Ok(())
    }
}

/// What cannot be checked or removed now is checked when the client comes back.
fn review_failed(error: InboxError) -> Ending {
    match error {
        InboxError::Fenced | InboxError::OtherUser => Ending::taken_over(),
        InboxError::Refused | InboxError::Unknown => Ending::of(
            EventKind::InboxTransientError,
            ReasonCode::SERVER_BUSY,
            "changed rules could not be applied",
        ),
    }
}
