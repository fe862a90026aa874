//! Reasons to refuse a connection before it speaks MQTT.

use std::borrow::Cow;

use bifrust_model::EventKind;

/// Why a connection was refused below MQTT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The listener has reached its maximum number of connections.
    Full,
    /// The listener requires a PROXY header, and the peer is not a trusted proxy.
    UntrustedProxy,
    /// The PROXY header is invalid.
    ProxyHeader,
    /// The TLS handshake failed, or a TLS record is invalid.
    Tls,
    /// The HTTP request does not ask for a WebSocket that the broker serves.
    Http,
    /// The origin or the proxy of the request is not allowed.
    Forbidden,
    /// The client violated the WebSocket protocol.
    WebSocket,
}

/// Why a layer refuses a connection.
#[derive(Debug)]
pub struct Refusal {
    /// The reason for the metrics.
    pub why: Refused,
    /// The event to report.
    pub event: EventKind,
    /// The reason in words.
    pub detail: Cow<'static, str>,
}
