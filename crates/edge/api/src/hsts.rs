//! Tells browsers to reach the node's host name only by HTTPS (HTTP Strict Transport Security, RFC 6797).

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::middleware::Next;
use axum::response::Response;

use crate::handler::ApiState;

/// One day, which each response renews. The policy covers all ports of the host name, also a `ws` listener, so it must end
/// soon when an operator moves the console. Subdomains are left out, because they may be the host names of tenants.
const POLICY: HeaderValue = HeaderValue::from_static("max-age=86400");

/// Adds the header if this node has TLS. A proxy that ends TLS sets its own policy.
pub(crate) async fn announce(
    State(api): State<ApiState>,
    request: Request,
    next: Next,
) -> Response {
    let applies = api.tls.is_some() && has_own_name(request.headers());
    let mut response = next.run(request).await;
    if applies {
        (response.headers_mut()).insert(header::STRICT_TRANSPORT_SECURITY, POLICY);
    }
    response
}

/// Browsers ignore the header for addresses, and a policy for `localhost` would break all other servers of a developer.
fn has_own_name(headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST);
    let host = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    host.is_some_and(|host| {
        let name = host.host().trim_matches(['[', ']']).trim_end_matches('.');
        name.parse::<IpAddr>().is_err() && !name.eq_ignore_ascii_case("localhost")
    })
}
