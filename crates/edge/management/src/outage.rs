//! Ends a request's wait for a service that cannot answer, and tells the caller the cause.
//!
//! The time limits of requests are long enough for a leader election. Without a majority no election can succeed, so the
//! caller would wait for nothing.

use std::cell::RefCell;
use std::pin::pin;
use std::time::Duration;

use bifrust_kv::Then;
use futures_util::future::{BoxFuture, Either, select};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The services that a wait depends on, by the names of their ranges.
pub type Needs = &'static [&'static str];

/// Tenants, users, keys and objects.
pub const REGISTRY: Needs = &["registry"];
pub(crate) const SESSIONS: Needs = &["inbox"];
pub(crate) const ROUTES: Needs = &["dist"];
pub(crate) const RETAINED: Needs = &["retain"];
pub(crate) const DELIVERY: Needs = &["dist", "inbox"];

/// Time before each look at the cluster. A call that is answered sooner causes no look.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Says why one of the needed services is out of work; `None` if no outage is known.
pub type FindCause = dyn Fn(Needs) -> BoxFuture<'static, Option<String>> + Send + Sync;

struct Watched {
    find_cause: Arc<FindCause>,
    /// Why a wait of this request was ended.
    cause: RefCell<Option<String>>,
}

tokio::task_local! {
    static REQUEST: Watched;
}

/// Runs an operation. Also returns the cause if an outage has ended one of its waits.
pub async fn watch<T>(
    find_cause: Arc<FindCause>,
    operation: impl Future<Output = T>,
) -> (T, Option<String>) {
    let explained = async {
        (
            operation.await,
            REQUEST.with(|request| request.cause.take()),
        )
    };
    let cause = RefCell::default();
    REQUEST
        .scope(Watched { find_cause, cause }, explained)
        .await
}

/// Calls a service; `None` if it does not answer in time, or cannot answer.
pub async fn answer<T: Send + 'static>(
    needs: Needs,
    within: Duration,
    begin: impl FnOnce(Then<T>),
) -> Option<T> {
    let (tell, told) = oneshot::channel();
    begin(Box::new(move |result| drop(tell.send(result))));
    wait(needs, within, told).await?.ok()
}

/// The result of `work`; `None` after the time limit, or as soon as a needed service is known to be out of work.
/// Outside of [`watch`], only the time limit applies.
pub async fn wait<T>(needs: Needs, within: Duration, work: impl Future<Output = T>) -> Option<T> {
    match select(pin!(tokio::time::timeout(within, work)), until_lost(needs)).await {
        Either::Left((result, _)) => result.ok(),
        Either::Right(_) => None,
    }
}

fn until_lost(needs: Needs) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let find_cause = REQUEST.try_with(|request| request.find_cause.clone());
        let Some(find_cause) = find_cause.ok().filter(|_| !needs.is_empty()) else {
            return std::future::pending().await;
        };
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            if let Some(cause) = find_cause(needs).await {
                REQUEST.with(|request| request.cause.replace(Some(cause)));
                return;
            }
        }
    })
}
