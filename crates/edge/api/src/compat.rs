//! BifroMQ's operations under `/bifromq`, for programs that were written for them.
//!
//! Parameters are request headers. The guard takes the tenant from `tenant_id`, if the operation lists that header.
//! [`as_in_bifromq`] turns a [`Problem`] into BifroMQ's form of errors, so handlers return problems like those of `/v1`.

mod cluster;
mod headers;
mod messages;
mod sessions;
mod unsupported;

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, header};
use axum::middleware::Next;
use axum::response::Response;

use crate::handler::Routes;
use crate::problem::Problem;

/// The beginning of all paths.
pub(crate) const PREFIX: &str = "/bifromq/";

/// A number that the caller may send to recognise the response.
const REQUEST_ID: HeaderName = HeaderName::from_static("req_id");

pub(crate) fn routes() -> Routes {
    Routes::new()
        .merge(cluster::routes())
        .merge(messages::routes())
        .merge(sessions::routes())
        .merge(unsupported::routes())
}

/// Returns `req_id` in the response, and sends errors as plain text.
pub(crate) async fn as_in_bifromq(request: Request, next: Next) -> Response {
    if !request.uri().path().starts_with(PREFIX) {
        return next.run(request).await;
    }
    let id = request.headers().get(REQUEST_ID).cloned();
    let mut response = next.run(request).await;
    if let Some(problem) = response.extensions_mut().remove::<Problem>() {
        let text = HeaderValue::from_static("text/plain; charset=utf-8");
        response.headers_mut().insert(header::CONTENT_TYPE, text);
        response.headers_mut().remove(header::CONTENT_LENGTH);
        *response.body_mut() = problem.detail.into();
    }
    let generated = || {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        HeaderValue::from(now.as_micros() as u64)
    };
    (response.headers_mut()).insert(REQUEST_ID, id.unwrap_or_else(generated));
    response
}
