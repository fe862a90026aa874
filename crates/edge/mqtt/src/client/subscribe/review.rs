//! Applies changed users and rules to connected clients: disconnects clients that lost their
//! access, and removes subscriptions that are no longer allowed.

use bifrust_inbox::InboxError;
use bifrust_model::{EventKind, Subscription, TopicFilter};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_plugin_api::{Access, Action, Answer, AuthError, Review};

use crate::connection::ending::Ending;
use crate::id::Seat;
use crate::mailbox::Completion;
use crate::session::grant::JudgedBy;
use crate::shard::Shard;

impl Shard {
    /// Applies to a client what has changed since its last check. Returns the number of filters
    /// checked.
    pub(crate) fn review(&mut self, seat: Seat) -> usize {
        let auth = self.edge.services.auth.clone();
        let version = auth.version();
        let Some(session) = self.session(seat) else {
            return 0;
        };
        // While a SUBSCRIBE is being processed, the list of filters is not final. The end of that
        // request calls this function again.
        if session.filter_request.is_some() {
            return 0;
        }
        let before = session.judged_by.version(version);
        session.judged_by = JudgedBy::new(version);
        let review = match session.review_grant() {
            Some(review) => review,
            None if before == version => Review::Same,
            None => auth.review(&session.client, before),
        };
        match review {
            Review::Same => 0,
            Review::NewRules if session.durable.is_some() => {
                let reference = session.reference();
                let done = self.reply(seat, Completion::Subscriptions);
                self.edge.services.inbox.subscriptions(&reference, done);
                1
            }
            Review::NewRules => {
                let subscriptions = session.subscriptions.all();
                let count = subscriptions.len();
                self.judge_again(seat, subscriptions);
                count
            }
            Review::Revoked => {
                let ending = Ending::of(
                    EventKind::NotAuthorizedClient,
                    ReasonCode::NOT_AUTHORIZED,
                    "the user is gone or has another password",
                );
                self.end(seat, ending);
                0
            }
        }
    }

    /// The subscriptions of a persistent session have been read.
    pub(crate) fn subscriptions_read(
        &mut self,
        seat: Seat,
        result: Result<Vec<Subscription>, InboxError>,
    ) {
        match result {
            Ok(subscriptions) => self.judge_again(seat, subscriptions),
            Err(error) => self.review_failed(seat, error),
        }
    }

    /// Removes the subscriptions that the client may no longer have.
    pub(crate) fn judge_again(&mut self, seat: Seat, subscriptions: Vec<Subscription>) {
        let auth = self.edge.services.auth.clone();
        let Some(session) = self.session(seat) else {
            return;
        };
        let (mut refused, mut later, mut failure) = (Vec::new(), Vec::new(), None);
        for Subscription { filter, options } in subscriptions {
            let action = Action::Subscribe {
                filter: filter.plain(),
                qos: options.qos,
            };
            match session.access(&*auth, action) {
                Answer::Now(Ok(true)) => {}
                Answer::Now(Ok(false)) => refused.push(filter),
                Answer::Now(Err(error)) => failure = Some(error),
                Answer::Later(answer) => later.push((filter, answer)),
            }
        }
        for (filter, answer) in later {
            self.ask(seat, answer, move |access| {
                Completion::FilterReviewed(filter, access)
            });
        }
        self.take_away(seat, refused);
        if let Some(error) = failure {
            self.filter_check_failed(seat, error);
        }
    }

    pub(crate) fn filter_reviewed(&mut self, seat: Seat, filter: TopicFilter, access: &Access) {
        match access {
            Ok(true) => {}
            Ok(false) => self.take_away(seat, vec![filter]),
            Err(error) => self.filter_check_failed(seat, error.clone()),
        }
    }

    /// A failed check removes no subscription. But a grant may permit less than the one under which the subscription was
    /// made, so its connection ends, and the check is repeated when the client comes back.
    fn filter_check_failed(&mut self, seat: Seat, error: AuthError) {
        let Some(session) = self.session(seat).filter(|it| it.grant().is_some()) else {
            return;
        };
        let bypass = session.tenant.settings.load().by_pass_perm_check_error;
        if !self.is_granted(seat, Err(error), bypass) {
            let ending = Ending::of(
                EventKind::ServerBusy,
                ReasonCode::SERVER_BUSY,
                "the subscriptions of the session could not be checked",
            );
            self.end(seat, ending);
        }
    }

    fn take_away(&mut self, seat: Seat, filters: Vec<TopicFilter>) {
        for filter in &filters {
            self.emit(seat, EventKind::SubActionDisallow, |event| {
                event.detail(format!("{filter} is no longer allowed"))
            });
        }
        let Some(session) = self.session(seat) else {
            return;
        };
        if let Some(scans) = &mut session.scans {
            filters.iter().for_each(|filter| scans.cancel(filter));
        }
        if session.durable.is_some() {
            if !filters.is_empty() {
                let reference = session.reference();
                let done = self.reply(seat, Completion::TakenAway);
                self.edge
                    .services
                    .inbox
                    .unsubscribe(&reference, filters, done);
            }
            return;
        }
        let tenant = session.tenant.number;
        for filter in filters {
            if let Some(session) = self.session(seat) {
                session.subscriptions.remove(&filter);
            }
            if let Some((at, step)) = self.remove_filter(seat, tenant, &filter) {
                self.step_route(at, step);
            }
        }
    }

    pub(crate) fn taken_away(&mut self, seat: Seat, result: Result<Vec<bool>, InboxError>) {
        if let Err(error) = result {
            self.review_failed(seat, error);
        }
    }

    /// What cannot be judged or ended now is when the client comes back.
    fn review_failed(&mut self, seat: Seat, error: InboxError) {
        let ending = match error {
            InboxError::Fenced | InboxError::OtherUser => Ending::taken_over(),
            InboxError::Refused | InboxError::Unknown => Ending::of(
                EventKind::InboxTransientError,
                ReasonCode::SERVER_BUSY,
                "changed rules could not be applied",
            ),
        };
        self.end(seat, ending);
    }
}
