//! The common part of SUBSCRIBE and UNSUBSCRIBE. A session handles one such packet at a time: it
//! checks the filters and their permissions, adds or removes them, and only then answers, so that
//! SUBACK and UNSUBACK hold (guarantee C2).

pub(crate) mod add;
mod answer;
mod filters;
mod operator;
mod quotas;
mod remove;
mod review;

use bifrust_inbox::InboxError;
use bifrust_model::EventKind;
use bifrust_mqtt_codec::{PacketId, ReasonCode};
use bifrust_plugin_api::{Access, Answer};

use crate::connection::Pause;
use crate::connection::ending::Ending;
use crate::id::Seat;
use crate::mailbox::Completion;
use crate::session::acks::AckKind;
use crate::session::request::{Asker, FilterRequest, Item, Operation};
use crate::shard::Shard;
use crate::subscriptions::RouteStep;
use add::granted;

impl Shard {
    /// Reserves the place of the acknowledgement and asks for the permission of each filter. The
    /// caller has already refused all filters beyond `max`.
    fn begin_filters(
        &mut self,
        seat: Seat,
        packet_id: PacketId,
        operation: Operation,
        items: Vec<Item>,
        max: usize,
    ) {
        let now_ms = self.now_ms;
        let Some(session) = self.session(seat) else {
            return;
        };
        let answer = match operation {
            Operation::Subscribe => AckKind::Suback(Vec::new()),
            Operation::Unsubscribe => AckKind::Unsuback(Vec::new()),
        };
        let token = session.acks.wait(packet_id.get(), answer, now_ms);
        let count = items.len();
        if count > max {
            self.emit(seat, operation.too_large(), |event| {
                event.detail(format!(
                    "the request has {count} topic filters, {max} are allowed"
                ))
            });
        }
        self.check_filters(seat, Asker::Client { token }, operation, items);
    }

    /// Stops reading from the client, and asks for the permission of each filter.
    fn check_filters(&mut self, seat: Seat, asker: Asker, operation: Operation, items: Vec<Item>) {
        let edge = self.edge.clone();
        let Some(session) = self.session(seat) else {
            return;
        };
        let (mut known, mut later) = (Vec::new(), Vec::new());
        for (at, item) in items.iter().enumerate() {
            let Some(action) = operation.action(item) else {
                continue;
            };
            match session.access(&*edge.services.auth, action) {
                Answer::Now(Ok(true)) => {}
                Answer::Now(access) => known.push((at, access)),
                Answer::Later(answer) => later.push((at, answer)),
            }
        }
        self.pause(seat, Pause::Filters);
        if let Some(session) = self.session(seat) {
            session.filter_request = Some(Box::new(FilterRequest {
                asker,
                operation,
                items,
                waiting: later.len(),
                first_open: 0,
                reserved: Vec::new(),
            }));
        }
        // A filter may have been granted by rules that are newer than the session's last review.
        self.note_acl(seat.slot);
        for (at, access) in known {
            self.decide_filter(seat, at, access);
        }
        if later.is_empty() {
            self.permitted_filters(seat);
        }
        for (at, answer) in later {
            self.ask(seat, answer, move |access| {
                Completion::FilterAccess(at, access)
            });
        }
    }

    pub(super) fn filter_access(&mut self, seat: Seat, at: usize, access: Access) {
        self.decide_filter(seat, at, access);
        let Some(request) = self.filter_request(seat) else {
            return;
        };
        request.waiting = request.waiting.saturating_sub(1);
        if request.waiting == 0 {
            self.permitted_filters(seat);
        }
    }

    fn decide_filter(&mut self, seat: Seat, at: usize, access: Access) {
        let Some(session) = self.session(seat) else {
            return;
        };
        let bypass = session.tenant.settings.load().by_pass_perm_check_error;
        if self.is_granted(seat, access, bypass) {
            return;
        }
        let Some(request) = self.filter_request(seat) else {
            return;
        };
        let operation = request.operation;
        let Some(item) = request.items.get_mut(at) else {
            return;
        };
        item.reason = Some(ReasonCode::NOT_AUTHORIZED);
        let filter = item.filter.take();
        if operation == Operation::Subscribe {
            self.emit(seat, EventKind::SubActionDisallow, |event| {
                event.detail(filter.map(|filter| filter.to_string()).unwrap_or_default())
            });
        }
    }

    fn filter_request(&mut self, seat: Seat) -> Option<&mut FilterRequest> {
        self.session(seat)?.filter_request.as_deref_mut()
    }

    /// All permission answers have arrived.
    fn permitted_filters(&mut self, seat: Seat) {
        match self.limited(seat.slot) {
            Some(limited) => self.limit_filters(seat, &limited),
            None => self.change_filters(seat),
        }
    }

    /// Adds or removes the filters. A transient session keeps its
    /// subscriptions in the shard, a persistent one in the rows of its inbox.
    fn change_filters(&mut self, seat: Seat) {
        let Some(session) = self.session(seat) else {
            return;
        };
        let is_durable = session.durable.is_some();
        let Some(request) = &session.filter_request else {
            return;
        };
        match (request.operation, is_durable) {
            (Operation::Subscribe, false) => self.subscribe_here(seat),
            (Operation::Unsubscribe, false) => self.unsubscribe_here(seat),
            (Operation::Subscribe, true) => self.subscribe_inbox(seat),
            (Operation::Unsubscribe, true) => self.unsubscribe_inbox(seat),
        }
    }

    /// Changes the routes of a transient session's filters. The answer may have to wait for them.
    fn await_routes(
        &mut self,
        seat: Seat,
        request: Box<FilterRequest>,
        steps: Vec<(usize, RouteStep)>,
    ) {
        let is_done = request.waiting == 0;
        if let Some(session) = self.session(seat) {
            session.filter_request = Some(request);
        }
        self.step_routes(steps);
        if is_done {
            self.finish_filters(seat)
        } else {
            self.watch_answers(seat)
        }
    }

    /// A route that an acknowledgement waits for has been added or removed, or the change failed.
    pub(crate) fn filter_routed(&mut self, seat: Seat, at: usize, failure: Option<ReasonCode>) {
        let Some(session) = self.session(seat) else {
            return;
        };
        let tenant = session.tenant.number;
        let Some(request) = session.filter_request.as_deref_mut() else {
            return;
        };
        let rest = request.items[request.first_open..].iter();
        request.first_open += rest.take_while(|item| item.route.is_none()).count();
        let mut rest = request.items[request.first_open..].iter_mut();
        let Some(item) = rest.find(|item| item.route == Some(at)) else {
            return;
        };
        item.route = None;
        request.waiting = request.waiting.saturating_sub(1);
        let is_last = request.waiting == 0;
        // The removal of a route is repeated if it failed. The session has left the filter in any
        // case.
        if request.operation == Operation::Subscribe {
            item.reason = Some(failure.unwrap_or_else(|| granted(item.options.qos)));
            if failure.is_some()
                && let Some(filter) = item.filter.take()
            {
                self.take_back(seat, tenant, &filter);
            }
        }
        if is_last {
            self.finish_filters(seat);
        }
    }

    /// The inbox service has answered for each filter that had no reason code yet.
    fn filters_changed<T>(
        &mut self,
        seat: Seat,
        result: Result<Vec<T>, InboxError>,
        answer: impl Fn(&mut Item, T),
    ) {
        let outcomes = match result {
            Ok(outcomes) => outcomes,
            Err(error) => return self.filters_failed(seat, error),
        };
        let Some(request) = self.filter_request(seat) else {
            return;
        };
        request.reserved.clear();
        let undecided = (request.items.iter_mut()).filter(|item| item.reason.is_none());
        for (item, outcome) in undecided.zip(outcomes) {
            answer(item, outcome);
        }
        self.finish_filters(seat);
    }

    fn filters_failed(&mut self, seat: Seat, error: InboxError) {
        self.emit(seat, EventKind::InboxTransientError, |event| {
            event.detail(error.to_string())
        });
        let is_v5 = (self.connection(seat)).is_some_and(|connection| connection.is_v5());
        // An UNSUBACK of v3 has no reason codes: it can only report success for all filters.
        let can_be_told = is_v5
            || self.filter_request(seat).is_some_and(|request| {
                request.operation == Operation::Subscribe || request.operator_since_ms().is_some()
            });
        match error {
            InboxError::Fenced | InboxError::OtherUser => self.end(seat, Ending::taken_over()),
            InboxError::Refused if can_be_told => {
                if let Some(request) = self.filter_request(seat) {
                    for item in request.items.iter_mut().filter(|i| i.reason.is_none()) {
                        item.reason = Some(ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR);
                    }
                }
                self.finish_filters(seat);
            }
            // No acknowledgement: the client repeats the request on its next connection.
            InboxError::Unknown | InboxError::Refused => self.pause(seat, Pause::Unknown),
        }
    }
}
