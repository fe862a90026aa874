//! SUBACK and UNSUBACK, with their events.

use bifrust_model::{EventKind, Hlc};
use bifrust_mqtt_codec::ReasonCode;

use super::operator::outcome;
use crate::connection::Pause;
use crate::diagnosis::Step;
use crate::exports::Activity;
use crate::fault::{Fault, planted};
use crate::id::Seat;
use crate::mailbox::Completion;
use crate::operator::BY_OPERATOR;
use crate::session::acks::AckKind;
use crate::session::request::{Asker, Item, Operation};
use crate::shard::Shard;

impl Shard {
    /// Prepares the acknowledgement, now that every filter has its reason code.
    pub(super) fn finish_filters(&mut self, seat: Seat) {
        // Taken before SUBACK is sent: messages published after it get a later stamp.
        let begun = self.edge.services.clock.stamp();
        let request = self.filter_request(seat);
        let subscribes = request.is_some_and(|request| request.operation == Operation::Subscribe);
        match self.edge.services.others.clone().filter(|_| subscribes) {
            Some(others) => {
                let done = self.reply(seat, move |()| Completion::ClocksAdvanced(begun));
                others.advance_clocks(begun, done);
            }
            None => self.acknowledge_filters(seat, begun),
        }
    }

    /// Sends the acknowledgement. Every message that is published from now on has a stamp later than `begun`.
    pub(crate) fn acknowledge_filters(&mut self, seat: Seat, begun: Hlc) {
        let Some(connection) = self.connection(seat) else {
            return;
        };
        let is_v5 = connection.is_v5();
        let Some(session) = connection.session() else {
            return;
        };
        let Some(request) = session.filter_request.take() else {
            return;
        };
        let reasons = answers(&request.items, is_v5);
        let (kind, event) = match request.operation {
            Operation::Subscribe => (AckKind::Suback(reasons), EventKind::SubAcked),
            Operation::Unsubscribe => (AckKind::Unsuback(reasons), EventKind::UnsubAcked),
        };
        let is_operator = request.operator_since_ms().is_some();
        match request.asker {
            Asker::Client { token } => session.acks.ready_with(token, kind),
            Asker::Operator { tell, .. } => {
                // The operator may no longer wait.
                let _ = tell.send(outcome(request.operation, &request.items));
            }
        }
        for item in &request.items {
            if self.is_tracing {
                let step = match request.operation {
                    Operation::Subscribe => Step::Subscribed,
                    Operation::Unsubscribe => Step::Unsubscribed,
                };
                self.trace_filter(seat, step, item.filter.as_ref(), item.reason);
            }
            if item.reason == Some(ReasonCode::TOPIC_FILTER_INVALID) {
                let reason = ReasonCode::TOPIC_FILTER_INVALID.0;
                self.emit(seat, EventKind::InvalidTopicFilter, |event| {
                    event.reason(reason)
                });
            }
        }
        self.report_filters(seat, &request.items, request.operation, is_operator);
        let count = request.items.len();
        self.emit(seat, event, |event| {
            if is_operator {
                return event.detail(BY_OPERATOR);
            }
            event.detail(format!("answered a request with {count} topic filters"))
        });
        self.release_acks(seat);
        if request.operation == Operation::Subscribe {
            self.scan_granted(seat, request.items, begun);
        }
        self.resume(seat, Pause::Filters);
        self.review(seat);
    }

    /// Reports each subscription that was granted or removed.
    fn report_filters(
        &mut self,
        seat: Seat,
        items: &[Item],
        operation: Operation,
        is_operator: bool,
    ) {
        let connection = self.connections.get_mut(seat.slot as usize);
        let Some(session) = connection.and_then(|connection| connection.session()) else {
            return;
        };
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
            (self.edge.services).report_filter(
                activity,
                &session.client,
                Some(session.epoch),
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
