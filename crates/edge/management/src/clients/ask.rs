//! Asks nodes and the inbox service about clients.

use std::time::Duration;

use bifrust_inbox::{InboxError, Then};
use bifrust_model::NodeId;

use super::requests::Stopping;
use crate::broker::Broker;
use crate::error::Error;
use crate::nodes::{Answers, NoAnswer, NodeRequest};
use crate::outage::{self, answer};

/// Number of sessions whose subscriptions are read at once.
pub(super) const AT_ONCE: usize = 16;

/// Maximum time for an answer of the inbox service.
pub(super) const INBOX_WITHIN: Duration = Duration::from_secs(15);

pub(super) fn no_answer(node: NodeId, why: NoAnswer) -> Error {
    Error::unavailable(format!("node {node} {why}"))
}

/// Asks one node. Fails if it gives no answer or is stopping.
pub async fn ask<R, T>(broker: &Broker, node: NodeId, request: &R) -> Result<T, Error>
where
    R: NodeRequest<Answer = Result<T, Stopping>>,
{
    let answer = broker.nodes.ask(node, request).await;
    let answer = answer.and_then(|answer| answer.map_err(|_| NoAnswer::Unsupported));
    answer.map_err(|why| no_answer(node, why))
}

/// Asks all nodes. Those that are stopping count as missing.
pub(super) async fn ask_all<R, T>(broker: &Broker, request: &R) -> Answers<T>
where
    R: NodeRequest<Answer = Result<T, Stopping>>,
{
    let all = broker.nodes.ask_all(request).await;
    let (mut answered, mut missing) = (Vec::new(), all.missing);
    for (node, answer) in all.answered {
        match answer {
            Ok(answer) => answered.push((node, answer)),
            Err(_) => missing.push((node, NoAnswer::Unsupported)),
        }
    }
    Answers { answered, missing }
}

/// Calls the inbox service. Without an answer in time, the outcome is unknown.
pub(super) async fn call<T: Send + 'static>(
    within: Duration,
    begin: impl FnOnce(Then<Result<T, InboxError>>),
) -> Result<T, InboxError> {
    (answer(outage::SESSIONS, within, begin).await).unwrap_or(Err(InboxError::Unknown))
}

/// Reads from the inbox service, within a time limit.
pub async fn read<T: Send + 'static>(
    begin: impl FnOnce(Then<Result<T, InboxError>>),
) -> Result<T, Error> {
    call(INBOX_WITHIN, begin).await.map_err(|_| {
        Error::unavailable(
            "the persistent sessions cannot be read now: the node that leads them is busy or cannot be reached",
        )
    })
}
