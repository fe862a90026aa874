//! Answers and messages that a connection does not wait for, mostly because it has ended. They may still have to be counted,
//! reported or passed on (guarantee C7).

use std::sync::Arc;

use bifrust_inbox::Delivery;
use bifrust_model::{ClientInfo, EventKind, Qos};

use super::events::Reporter;
use crate::connection::Phase;
use crate::context::Context;
use crate::diagnosis::Subject;
use crate::id::ConnectionId;
use crate::mailbox::{Completion, PublishStep};
use crate::metrics::Drop;
use crate::reports::{UNSENT, retained_kind, undelivered_kind};

/// Handles the answer of a service. `client` is `None` if the connection has no session any more.
pub(crate) fn complete(
    cx: &mut Context,
    id: ConnectionId,
    client: Option<&Arc<ClientInfo>>,
    what: Completion,
) {
    let services = &cx.edge.services;
    let reporter = Reporter { services, client };
    match what {
        // A publish of QoS 0 has no acknowledgement that could wait for these results.
        Completion::RetainedQos0(publisher, topic, is_cleared, result) => {
            let client = Some(&publisher);
            let reporter = Reporter { services, client };
            match result {
                Ok(_) => {
                    reporter.emit(retained_kind(is_cleared), None, |event| event.topic(&topic))
                }
                Err(error) => reporter.unretained(&topic, error),
            }
        }
        Completion::DeliveredQos0 {
            publisher,
            result: Err(error),
            ..
        } => {
            let client = Some(&publisher);
            let reporter = Reporter { services, client };
            reporter.error(EventKind::DeliverError, &error);
            cx.metrics.dropped(Drop::Undelivered);
            let dropped = Some(Drop::Undelivered.of(1));
            reporter.emit(undelivered_kind(Qos::AtMostOnce), dropped, |event| event);
        }

        Completion::Step(_, PublishStep::Picked(Some(mut orphan), result)) => {
            cx.keep_stored_picks(&mut orphan, result);
            cx.orphans.add(*orphan);
        }
        Completion::Released(token, .., result) => {
            cx.orphans.finish_refusal(id, token, result.is_ok())
        }
        Completion::HoldEnded(_, epoch) => {
            cx.holds.end(id, epoch);
        }
        Completion::Subscribed(Err(error))
        | Completion::Unsubscribed(Err(error))
        | Completion::HeldRead(Err(error)) => {
            reporter.error(EventKind::InboxTransientError, &error)
        }
        Completion::TopicReviewed(_, Err(error)) => {
            reporter.error(EventKind::AccessControlError, &error)
        }
        // The client's next connection asks again for what it needs.
        _ => {}
    }
}

/// Counts the QoS 0 messages that were pushed to a connection after its end. The next connection finds the other messages
/// in the session's queue. `phase` is `None` if the slot is freed.
pub(crate) fn drop_pushed(
    cx: &mut Context,
    mut phase: Option<&mut Phase>,
    deliveries: &[Delivery],
) {
    for unqueued in deliveries.iter().filter(|it| it.seq == 0) {
        let topic = unqueued.message.topic.as_str();
        if let Some(session) = phase.as_mut().and_then(|it| it.publisher()) {
            cx.count_drop(&session.client, topic, Drop::Disconnected, UNSENT);
            continue;
        }
        cx.metrics.dropped(Drop::Disconnected);
        if let Some(Phase::Closing(closing)) = &phase
            && let Some((session, _)) = &closing.detach
        {
            let subject = Subject {
                tenant: &session.tenant.name,
                client: Some(session.client.as_str()),
                topic: Some(topic),
            };
            let (dropped, why) = (Some(Drop::Disconnected.of(1)), format_args!("{UNSENT}"));
            (cx.edge.services.diagnosis).record_loss(subject, None, dropped, why);
        }
    }
}
