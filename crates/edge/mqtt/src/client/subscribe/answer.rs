//! SUBACK and UNSUBACK, with their events.

use bifrust_model::{EventKind, Hlc};
use bifrust_mqtt_codec::ReasonCode;
use bifrust_planted::planted;
use bifrust_planted::protocol::Fault;

use super::operator::outcome;
use crate::client::explain;
use crate::client::{Client, Connected};
use crate::connection::Pause;
use crate::connection::ending::Ending;
use crate::diagnosis::Step;
use crate::exports::Activity;
use crate::operator::BY_OPERATOR;
use crate::session::acks::AckKind;
use crate::session::request::{Asker, Item, Operation};
use crate::session::seats::Seats;

impl Client<'_, Connected> {
    /// Prepares the acknowledgement, now that every filter has its reason code.
    pub(super) fn finish_filters(&mut self) -> Result<(), Ending> {
        if (self.filter_request()).is_some_and(|it| it.operation == Operation::Unsubscribe) {
            return self.quit_groups();
        }
        self.drop_outdated_reading();
        let has_others = self.cx.edge.services.others.is_some();
        // The other nodes need a stamp only to tell retained messages from live ones, so only if some may follow.
        let is_racing = self.filter_request().is_some_and(|request| {
            request.reading.is_some()
                || has_others
                    && !matches!(request.asker, Asker::Waking { .. })
                    && request.items.iter().any(Item::wants_retained)
        });
        if is_racing {
            return self.race_round();
        }
        // Taken before SUBACK is sent: messages published after it get a later stamp.
        self.acknowledge_filters(self.cx.edge.services.clock.stamp())
    }

    /// Leaves the groups of an UNSUBSCRIBE. A persistent session gets its UNSUBACK only when their queues know that. If
    /// its node failed before, they would go on lending to it, and it would get the loans of QoS 2 when it resumes.
    fn quit_groups(&mut self) -> Result<(), Ending> {
        let Some(mut request) = self.state.filter_request.take() else {
            return Ok(());
        };
        let is_persistent = self.state.persistent.is_some();
        for (filter, _) in request.groups() {
            self.quit_group(filter);
            if let Some(seats) = self.state.seats_mut().filter(|_| is_persistent) {
                seats.withdraw(filter);
            }
        }
        request.awaits_seats = true;
        self.state.filter_request = Some(request);
        self.acknowledge_if_withdrawn()
    }

    /// Sends the UNSUBACK that waits for seats, if none of them may get loans any more.
    pub(crate) fn acknowledge_if_withdrawn(&mut self) -> Result<(), Ending> {
        let request = self.state.filter_request.as_ref();
        let Some(request) = request.filter(|it| it.awaits_seats) else {
            return Ok(());
        };
        let is_awaited = |seats: &Seats| request.groups().any(|(it, _)| seats.is_withdrawing(it));
        if self.state.seats().is_some_and(is_awaited) {
            return Ok(());
        }
        self.acknowledge_filters(self.cx.edge.services.clock.stamp())
    }

    /// Sends the acknowledgement. Unless the request's scans have ended, every message that is published from now on has a
    /// stamp later than `begun`.
    pub(super) fn acknowledge_filters(&mut self, begun: Hlc) -> Result<(), Ending> {
        let Some(request) = self.state.filter_request.take() else {
            return Ok(());
        };
        self.note_changed_filters(&request.items);
        for (filter, options) in request.groups() {
            if request.operation == Operation::Subscribe {
                self.enter_group(filter, options);
            } else if let Some(seats) = self.state.seats_mut() {
                seats.end_withdrawal(filter);
            }
        }
        let reasons = answers(&request.items, self.connection.is_v5());
        let (kind, event) = match request.operation {
            Operation::Subscribe => (AckKind::Suback(reasons), EventKind::SubAcked),
            Operation::Unsubscribe => (AckKind::Unsuback(reasons), EventKind::UnsubAcked),
        };
        let is_operator = request.operator_since_ms().is_some();
        match request.asker {
            Asker::Client { token } => self.state.acks.ready_with(token, kind),
            Asker::Waking { .. } => {
                self.resume(Pause::Filters);
                return self.review_after_request(request.has_new_rules, request.forbidden);
            }
            Asker::Operator { tell, .. } => tell(outcome(request.operation, &request.items)),
        }
        for item in &request.items {
            if self.cx.observers.is_tracing() {
                let step = match request.operation {
                    Operation::Subscribe => Step::Subscribed,
                    Operation::Unsubscribe => Step::Unsubscribed,
                };
                self.trace_filter(step, item.filter.as_ref(), item.reason);
            }
            // A filter that was refused before its permission was asked has its line already.
            if let (Some(filter), Some(reason)) = (&item.filter, item.reason)
                && reason.is_error()
                && request.operation == Operation::Subscribe
            {
                // The route of a group answers only with a reason code.
                let is_full = reason == ReasonCode::QUOTA_EXCEEDED;
                let of_group = is_full.then_some("MaxSharedGroupMembers");
                let limit = item.limit.or(of_group);
                self.log_refused_filter(filter.as_str(), reason, explain::filter(reason), limit);
            }
            if item.reason == Some(ReasonCode::TOPIC_FILTER_INVALID) {
                let reason = ReasonCode::TOPIC_FILTER_INVALID.0;
                self.emit(EventKind::InvalidTopicFilter, |event| event.reason(reason));
            }
        }
        self.report_filters(&request.items, request.operation, is_operator);
        let count = request.items.len();
        self.emit(event, |event| {
            if is_operator {
                return event.detail(BY_OPERATOR);
            }
            event.detail(format!("answered a request with {count} topic filters"))
        });
        self.release_acks();
        if request.operation == Operation::Subscribe && request.reading.is_none() {
            self.scan_granted(request.items, begun);
        }
        self.resume(Pause::Filters);
        self.review_after_request(request.has_new_rules, request.forbidden)?;
        // After the review, which drops the messages of filters that have been forbidden meanwhile.
        if let Some(reading) = &request.reading {
            self.end_reading(reading);
        }
        self.end_deferral_if_due();
        Ok(())
    }

    /// Reports each subscription that was granted or removed.
    fn report_filters(&mut self, items: &[Item], operation: Operation, is_operator: bool) {
        let detail = if is_operator { BY_OPERATOR } else { "" };
        for item in items {
            let activity = match (operation, &item.filter, item.reason) {
                (Operation::Subscribe, Some(filter), Some(reason)) if !reason.is_error() => {
                    Activity::Subscribed(filter, item.options.qos)
                }
                (Operation::Unsubscribe, Some(filter), Some(ReasonCode::SUCCESS)) => {
                    Activity::Unsubscribed(filter)
                }
                _ => continue,
            };
            (self.cx.edge.services).report_filter(
                activity,
                &self.state.client,
                Some(self.state.epoch),
                detail,
            );
        }
    }
}

/// The reason codes of SUBACK or UNSUBACK.
fn answers(items: &[Item], is_v5: bool) -> Vec<ReasonCode> {
    let reasons = items.iter().map(|item| {
        let reason = item.reason.unwrap_or(ReasonCode::UNSPECIFIED_ERROR);
        match reason.is_error() && !is_v5 {
            // MQTT-3.9.3-2: v3 has a single failure code.
            true => ReasonCode::UNSPECIFIED_ERROR,
            false => reason,
        }
    });
    if planted(Fault::CodesReversed) {
        reasons.rev().collect()
    } else {
        reasons.collect()
    }
}
