//! Adds the cause of an outage to the errors that result from it.

use std::sync::Arc;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bifrust_management::cluster::membership::current_outage;
use bifrust_management::cluster::slot::ClusterSlot;
use bifrust_management::outage::{self, FindCause};

use crate::problem::{MEDIA_TYPE, Problem};

/// Runs an operation. If it fails after an outage has ended one of its waits, the error gets the cause. Tenants do not
/// learn the names of nodes, which may reveal the operator's hosts.
pub(super) async fn watch(
    slot: ClusterSlot,
    is_operator: bool,
    operation: impl Future<Output = Response>,
) -> Response {
    let find_cause: Arc<FindCause> = Arc::new(move |needs| {
        let slot = slot.clone();
        Box::pin(async move { current_outage(&slot, needs).await })
    });
    let (response, cause) = outage::watch(find_cause, operation).await;
    match cause {
        Some(cause) if is_operator => with_cause(response, &cause),
        Some(_) => with_cause(response, "the broker has an outage; contact its operator"),
        None => response,
    }
}

fn with_cause(response: Response, cause: &str) -> Response {
    // The routes of BifroMQ keep their own format of errors.
    let is_document =
        (response.headers().get(header::CONTENT_TYPE)).is_some_and(|it| it == MEDIA_TYPE);
    match response.extensions().get::<Problem>() {
        // The operation's own text stays, because it says whether a change may still take effect.
        Some(Problem {
            status: StatusCode::SERVICE_UNAVAILABLE,
            detail,
        }) if is_document => {
            Problem::unavailable(format!("{detail}. Cause: {cause}")).into_response()
        }
        _ => response,
    }
}
