//! Tells requests that a proxy has passed on from those that a program on this machine sent itself. Both come from the
//! loopback interface, so only the request can show the difference, and a forwarder of plain TCP leaves no trace in it.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, Version, header};

/// How the names of headers begin that only proxies add.
const FORWARDING: [&str; 9] = [
    "forwarded",
    "via",
    "x-forwarded-",
    "x-real-ip",
    "x-client-ip",
    "x-original-",
    "x-envoy-",
    "cf-connecting-ip",
    "true-client-ip",
];

/// The name of a header that a proxy has added.
pub(crate) fn forwarding_header(headers: &HeaderMap) -> Option<&str> {
    let mut names = headers.keys().map(|name| name.as_str());
    names.find(|name| FORWARDING.iter().any(|start| name.starts_with(start)))
}

/// What shows a proxy that adds no such header, in a request to this port. The commands of all releases, and curl, send
/// none of it, but some other direct clients do.
pub(crate) fn trace_of_proxy(
    version: Version,
    headers: &HeaderMap,
    port: u16,
) -> Option<&'static str> {
    // nginx replaces `Host`, but speaks HTTP/1.0, or else asks to close or upgrade the connection.
    if version < Version::HTTP_11 {
        return Some("it uses HTTP/1.0");
    }
    let mut options = headers.get_all(header::CONNECTION).iter();
    if options.any(|it| !it.as_bytes().eq_ignore_ascii_case(b"keep-alive")) {
        return Some("its Connection header is not keep-alive");
    }
    // HAProxy leaves the address at which its own client reached it.
    let host = headers.get(header::HOST);
    let host = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let is_own = host.is_some_and(|host| is_own(&host, port));
    (!is_own).then_some("its Host header is not this port on the loopback interface")
}

/// Any name counts, because `--api` takes each one that resolves to the loopback interface.
fn is_own(host: &Authority, port: u16) -> bool {
    let address = host.host().trim_matches(['[', ']']).parse::<IpAddr>().ok();
    let is_here = |ip: IpAddr| ip.to_canonical().is_loopback() || ip.is_unspecified();
    host.port_u16().unwrap_or(80) == port && address.is_none_or(is_here)
}
