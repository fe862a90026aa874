//! The common part of SUBSCRIBE and UNSUBSCRIBE. A session handles one such packet at a time: it
//! checks the filters and their permissions, waits until the client's earlier publishes are routed,
//! adds or removes the filters, and only then answers, so that SUBACK and UNSUBACK hold (guarantee C2).

pub(crate) mod add;
mod answer;
mod dormant;
mod filters;
mod operator;
mod quotas;
mod reading;
mod remove;
pub(super) mod review;

use bifrust_inbox::InboxError;
use bifrust_model::{EventKind, Qos, TenantNumber, TopicFilter};
use bifrust_mqtt_codec::{PacketId, ReasonCode};
use bifrust_plugin_api::{Access, Action, Answer, Later};

use super::{Client, Connected, explain};
use crate::connection::Pause;
use crate::connection::ending::Ending;
use crate::context::scheduler::FILTER_WORK;
use crate::join_rules::{NEEDS_QOS, NOT_ADMITTED};
use crate::mailbox::backlogs::Work;
use crate::mailbox::{Completion, Then};
use crate::refusals::Sender;
use crate::session::acks::AckKind;
use crate::session::request::{Asker, FilterRequest, Item, Operation};
use crate::subscriptions::RouteStep;
use add::granted;

/// Rows that a request counts in its tenant's backlog besides its filters. In a cluster, each one is followed by
/// messages to all nodes, in which tenants take no turns.
const REQUEST_ROWS: usize = 16;
const REQUEST_ROWS_IN_CLUSTER: usize = 128;

impl Client<'_, Connected> {
    /// Reserves the place of the acknowledgement and asks for the permission of each filter. The
    /// caller has already refused all filters beyond `max`.
    fn begin_filters(
        &mut self,
        packet_id: PacketId,
        operation: Operation,
        items: Vec<Item>,
        max: usize,
    ) -> Result<(), Ending> {
        let answer = match operation {
            Operation::Subscribe => AckKind::Suback(Vec::new()),
            Operation::Unsubscribe => AckKind::Unsuback(Vec::new()),
        };
        let token = self
            .state
            .acks
            .wait(packet_id.get(), answer, self.cx.now_ms);
        let count = items.len();
        (self
            .cx
            .edge
            .services
            .usage
            .account(self.state.tenant.number))
        .note_work(count);
        if count > max {
            self.emit(operation.too_large(), |event| {
                event.detail(format!(
                    "the request has {count} topic filters, {max} are allowed"
                ))
            });
        }
        self.check_filters(Asker::Client { token }, operation, items)
    }

    /// Stops reading from the client, and asks for the permission of each filter.
    fn check_filters(
        &mut self,
        asker: Asker,
        operation: Operation,
        mut items: Vec<Item>,
    ) -> Result<(), Ending> {
        self.cx.work += FILTER_WORK * items.len() as u64;
        let mut later_groups = Vec::new();
        if operation == Operation::Subscribe {
            for (at, item) in items.iter_mut().enumerate() {
                self.check_join_rule(&asker, item);
                later_groups.extend(self.check_qos(&asker, item).map(|answer| (at, answer)));
            }
        }
        let (mut known, mut later) = (Vec::new(), Vec::new());
        for (at, item) in items.iter().enumerate() {
            let Some(action) = operation.action(item) else {
                continue;
            };
            match self.cx.edge.services.session_access(self.state, action) {
                Answer::Now(Ok(true)) => {}
                Answer::Now(access) => known.push((at, access)),
                Answer::Later(answer) => later.push((at, answer)),
            }
        }
        self.pause(Pause::Filters);
        self.state.filter_request = Some(Box::new(FilterRequest {
            asker,
            operation,
            items,
            waiting: later.len() + later_groups.len(),
            is_delayed: false,
            awaits_seats: false,
            first_open: 0,
            reserved: Vec::new(),
            has_new_rules: false,
            forbidden: Default::default(),
            reading: None,
        }));
        // A filter may have been granted by rules that are newer than the session's last review.
        self.note_acl();
        for (at, access) in known {
            self.decide_filter(at, access);
        }
        if later.is_empty() && later_groups.is_empty() {
            self.permitted_filters()?;
        }
        for (at, answer) in later {
            self.cx.ask(self.id, answer, move |access| {
                Completion::FilterAccess(at, access)
            });
        }
        for (at, answer) in later_groups {
            self.cx.ask(self.id, answer, move |access| {
                Completion::FilterQos(at, access)
            });
        }
        Ok(())
    }

    fn check_join_rule(&self, asker: &Asker, item: &mut Item) {
        let may_join = |filter: &&_| {
            self.cx
                .edge
                .services
                .session_may_join(self.state, filter, item.options.qos)
        };
        let Some(filter) = item.undecided().filter(|it| !may_join(it)) else {
            return;
        };
        let code = ReasonCode::NOT_AUTHORIZED;
        if !matches!(asker, Asker::Waking { .. }) {
            self.emit(EventKind::SubActionDisallow, |event| {
                event.detail(format!("{filter}: {NOT_ADMITTED}"))
            });
            self.log_refused_filter(filter.as_str(), code, NOT_ADMITTED, None);
        }
        *item = Item::refused(code);
    }

    /// Refuses a subscription with QoS 0 to a declared group, or returns the answer that is still to come.
    fn check_qos(&self, asker: &Asker, item: &mut Item) -> Option<Later<Access>> {
        let (services, tenant) = (&self.cx.edge.services, self.state.tenant.number);
        match services.has_qos_for_group(tenant, item.undecided()?, item.options.qos) {
            Answer::Later(answer) => return Some(answer),
            Answer::Now(Ok(false)) => self.refuse_qos(asker, item),
            Answer::Now(_) => {}
        }
        None
    }

    fn refuse_qos(&self, asker: &Asker, item: &mut Item) {
        let code = ReasonCode::NOT_AUTHORIZED;
        let filter = std::mem::replace(item, Item::refused(code)).filter;
        let Some(filter) = filter.filter(|_| !matches!(asker, Asker::Waking { .. })) else {
            return;
        };
        self.emit(EventKind::SubActionDisallow, |event| {
            event.detail(format!("{filter}: {NEEDS_QOS}"))
        });
        self.log_refused_filter(filter.as_str(), code, NEEDS_QOS, None);
    }

    fn log_refused_filter(&self, filter: &str, code: ReasonCode, why: &str, limit: Option<&str>) {
        let sender = Sender::of(&self.state.client);
        (self.cx.edge.refusals).filter(self.cx.now_ms, sender, filter, code, why, limit);
    }

    pub(super) fn filter_qos(&mut self, at: usize, access: &Access) -> Result<(), Ending> {
        if matches!(access, Ok(false))
            && let Some(mut request) = self.state.filter_request.take()
        {
            let FilterRequest { asker, items, .. } = &mut *request;
            if let Some(item) = items.get_mut(at) {
                self.refuse_qos(asker, item);
            }
            self.state.filter_request = Some(request);
        }
        self.count_answer()
    }

    pub(super) fn filter_access(&mut self, at: usize, access: Access) -> Result<(), Ending> {
        self.decide_filter(at, access);
        self.count_answer()
    }

    fn count_answer(&mut self) -> Result<(), Ending> {
        let Some(request) = self.filter_request() else {
            return Ok(());
        };
        request.waiting = request.waiting.saturating_sub(1);
        if request.waiting == 0 {
            self.permitted_filters()?;
        }
        Ok(())
    }

    fn decide_filter(&mut self, at: usize, access: Access) {
        let bypass = self.state.tenant.settings.load().by_pass_perm_check_error;
        if self.is_granted(access, bypass) {
            return;
        }
        let Some(request) = self.filter_request() else {
            return;
        };
        let operation = request.operation;
        let Some(item) = request.items.get_mut(at) else {
            return;
        };
        item.reason = Some(ReasonCode::NOT_AUTHORIZED);
        let (filter, qos) = (item.filter.take(), item.options.qos);
        let is_asked = !matches!(request.asker, Asker::Waking { .. });
        if let Some(filter) = filter.filter(|_| operation == Operation::Subscribe && is_asked) {
            self.report_forbidden_filter(&filter, qos);
        }
    }

    #[cold]
    fn report_forbidden_filter(&self, filter: &TopicFilter, qos: Qos) {
        let (edge, client) = (&self.cx.edge, &self.state.client);
        let action = Action::Subscribe {
            filter: filter.plain(),
            qos,
        };
        let missing = (edge.services).missing_rule(client, self.state.grant(), action);
        self.emit(EventKind::SubActionDisallow, |event| {
            event.detail(
                missing.map_or_else(|| filter.to_string(), |why| format!("{filter}: {why}")),
            )
        });
        let code = ReasonCode::NOT_AUTHORIZED;
        let why = missing.unwrap_or_else(|| explain::filter(code));
        self.log_refused_filter(filter.as_str(), code, why, None);
    }

    fn filter_request(&mut self) -> Option<&mut FilterRequest> {
        self.state.filter_request.as_deref_mut()
    }

    /// All permission answers have arrived. Called again if the request has waited for the client's earlier publishes,
    /// which must match the subscriptions as they were. These need no further packet of the client to be routed.
    /// The request of a persistent session then waits for room in its tenant's backlog.
    pub(crate) fn permitted_filters(&mut self) -> Result<(), Ending> {
        let awaits_retained = self.delays_unsubscribe();
        if let Some(request) = &mut self.state.filter_request {
            let (tenant, backlogs) = (self.state.tenant.number, &mut self.cx.stores.backlogs);
            request.is_delayed = matches!(request.asker, Asker::Client { .. })
                && (!self.state.inbound.is_clear()
                    || awaits_retained
                    || self.state.persistent.is_some()
                        && !backlogs.admits(tenant, Work::Filters, self.id));
            if request.is_delayed {
                self.watch_answers();
                return Ok(());
            }
            // A repeated SUBSCRIBE that has to be stored after all. Its quotas were applied before its scans.
            if request.reading.is_some() {
                return self.subscribe_persistent();
            }
        }
        match self.limited() {
            Some(limited) => self.limit_filters(&limited),
            None => self.change_filters(),
        }
    }

    /// Adds or removes the filters. A transient session keeps its
    /// subscriptions in the shard, a persistent one in the rows of its inbox.
    fn change_filters(&mut self) -> Result<(), Ending> {
        let is_persistent = self.state.persistent.is_some();
        let Some(request) = &self.state.filter_request else {
            return Ok(());
        };
        if let Some(others) = &self.cx.edge.services.others {
            others.expect_filter_change();
        }
        match (request.operation, is_persistent) {
            (Operation::Subscribe, false) => self.subscribe_transient(),
            (Operation::Unsubscribe, false) => self.unsubscribe_transient(),
            (Operation::Subscribe, true) => self.subscribe_persistent(),
            (Operation::Unsubscribe, true) => self.unsubscribe_persistent(),
        }
    }

    /// A callback for the change of a persistent session's filters, which counts in the tenant's backlog until then.
    fn stored_reply<T: Send + 'static>(
        &mut self,
        tenant: TenantNumber,
        filters: usize,
        wrap: impl FnOnce(T) -> Completion + Send + 'static,
    ) -> Then<T> {
        let services = &self.cx.edge.services;
        let request_rows = if services.others.is_some() {
            REQUEST_ROWS_IN_CLUSTER
        } else {
            REQUEST_ROWS
        };
        // The inbox stores one window of filters at a time, each as a subscription and as a route.
        let step = filters.min(bifrust_kv::admission_window(services.registry.weights()));
        let rows = request_rows + 2 * step;
        let ticket = (self.cx.stores).begin_admitted(tenant, 0, Work::Filters, rows);
        self.cx.reply_with(self.id, ticket, wrap)
    }

    /// Changes the routes of a transient session's filters. The answer may have to wait for them.
    fn await_routes(
        &mut self,
        request: Box<FilterRequest>,
        steps: Vec<(usize, RouteStep)>,
    ) -> Result<(), Ending> {
        let is_done = request.waiting == 0;
        self.state.filter_request = Some(request);
        self.cx.step_routes(steps);
        if is_done {
            return self.finish_filters();
        }
        self.watch_answers();
        Ok(())
    }

    /// A route that an acknowledgement waits for has been added or removed, or the change failed.
    pub(crate) fn filter_routed(
        &mut self,
        at: usize,
        failure: Option<ReasonCode>,
    ) -> Result<(), Ending> {
        let tenant = self.state.tenant.number;
        let Some(request) = self.state.filter_request.as_deref_mut() else {
            return Ok(());
        };
        let rest = request.items[request.first_open..].iter();
        request.first_open += rest.take_while(|item| item.route.is_none()).count();
        let mut rest = request.items[request.first_open..].iter_mut();
        let Some(item) = rest.find(|item| item.route == Some(at)) else {
            return Ok(());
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
                self.take_back(tenant, &filter);
            }
        }
        if is_last {
            self.finish_filters()?;
        }
        Ok(())
    }

    /// The inbox service has answered for each filter that had no reason code yet.
    fn filters_changed<T>(
        &mut self,
        result: Result<Vec<T>, InboxError>,
        answer: impl Fn(&mut Item, T),
    ) -> Result<(), Ending> {
        let outcomes = match result {
            Ok(outcomes) => outcomes,
            Err(error) => return self.filters_failed(error),
        };
        let Some(request) = self.filter_request() else {
            return Ok(());
        };
        request.reserved.clear();
        let undecided = (request.items.iter_mut()).filter(|item| item.reason.is_none());
        for (item, outcome) in undecided.zip(outcomes) {
            answer(item, outcome);
        }
        self.finish_filters()
    }

    fn filters_failed(&mut self, error: InboxError) -> Result<(), Ending> {
        self.report().error(EventKind::InboxTransientError, &error);
        // An UNSUBACK of v3 has no reason codes: it can only report success for all filters.
        let can_be_told = self.connection.is_v5()
            || self.filter_request().is_some_and(|request| {
                request.operation == Operation::Subscribe || request.operator_since_ms().is_some()
            });
        match error {
            InboxError::Fenced | InboxError::OtherUser => return Err(Ending::taken_over()),
            InboxError::Refused if can_be_told => {
                if let Some(request) = self.filter_request() {
                    for item in request.items.iter_mut().filter(|i| i.reason.is_none()) {
                        item.reason = Some(ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR);
                    }
                }
                self.finish_filters()?;
            }
            // No acknowledgement: the client repeats the request on its next connection.
            InboxError::Unknown | InboxError::Refused => self.leave_unanswered(),
        }
        Ok(())
    }
}
