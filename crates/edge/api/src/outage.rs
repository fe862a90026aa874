//! Ends a request's wait for a service that cannot answer, and tells the caller the cause.
//!
//! The time limits of requests are long enough for a leader election. Without a majority no election can succeed, so the
//! caller would wait for nothing.

use std::cell::RefCell;
use std::pin::pin;
use std::time::Duration;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::future::{BoxFuture, Either, select};

use crate::cluster::ClusterSlot;
use crate::problem::{MEDIA_TYPE, Problem};
use crate::v1::cluster::membership;

/// The services that a wait depends on, by the names of their ranges.
pub(crate) type Needs = &'static [&'static str];

pub(crate) const REGISTRY: Needs = &["registry"];
pub(crate) const SESSIONS: Needs = &["inbox"];
pub(crate) const ROUTES: Needs = &["dist"];
pub(crate) const RETAINED: Needs = &["retain"];
pub(crate) const DELIVERY: Needs = &["dist", "inbox"];

/// Time before each look at the cluster. A call that is answered sooner causes no look.
const LOOK_EVERY: Duration = Duration::from_millis(500);

struct Watched {
    slot: ClusterSlot,
    /// Why a wait of this request was ended.
    cause: RefCell<Option<String>>,
}

tokio::task_local! {
    static REQUEST: Watched;
}

/// Runs an operation. If it fails after an outage has ended one of its waits, the error gets the cause. Tenants do not
/// learn the names of nodes, which may reveal the operator's hosts.
pub(crate) async fn watch(
    slot: ClusterSlot,
    is_operator: bool,
    operation: impl Future<Output = Response>,
) -> Response {
    let explained = async {
        let response = operation.await;
        match REQUEST.with(|request| request.cause.take()) {
            Some(cause) if is_operator => with_cause(response, &cause),
            Some(_) => with_cause(response, "the broker has an outage; contact its operator"),
            None => response,
        }
    };
    let cause = RefCell::default();
    REQUEST.scope(Watched { slot, cause }, explained).await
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

/// The result of `work`; `None` after the time limit, or as soon as a needed service is known to be out of work.
/// Outside of [`watch`], only the time limit applies.
pub(crate) async fn wait<T>(
    needs: Needs,
    within: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    match select(pin!(tokio::time::timeout(within, work)), until_lost(needs)).await {
        Either::Left((result, _)) => result.ok(),
        Either::Right(_) => None,
    }
}

fn until_lost(needs: Needs) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let slot = REQUEST.try_with(|request| request.slot.clone());
        let Some(slot) = slot.ok().filter(|_| !needs.is_empty()) else {
            return std::future::pending().await;
        };
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            // The membership is read anew, so that a request waits for the election once the nodes are back.
            if let Ok(cluster) = membership(&slot).await
                && let Some(cause) = slot.findings().outage_of(&cluster, needs)
            {
                REQUEST.with(|request| request.cause.replace(Some(cause)));
                return;
            }
        }
    })
}
