//! The part of a listener's configuration that concerns the layers below MQTT.

use crate::network::Network;
use crate::tls::Tls;

/// The protocol below MQTT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ListenerKind {
    /// Plain TCP.
    Tcp,
    /// TLS over TCP.
    Tls,
    /// WebSocket over TCP, on `/mqtt` and `/`.
    Ws,
    /// WebSocket over TLS, on the same paths.
    Wss,
}

impl ListenerKind {
    /// Whether the listener uses TLS.
    pub fn has_tls(self) -> bool {
        matches!(self, Self::Tls | Self::Wss)
    }

    /// Whether the listener uses WebSocket.
    pub fn is_websocket(self) -> bool {
        matches!(self, Self::Ws | Self::Wss)
    }
}

/// Proxies in front of a listener.
#[derive(Clone, Debug, Default)]
pub struct Proxies {
    /// Addresses of the proxies. Headers from any other address are not trusted.
    pub trusted: Vec<Network>,
    /// Whether each connection begins with a PROXY protocol header. Connections that do not come
    /// from a trusted proxy are closed.
    pub has_header: bool,
    /// Whether the `X-Forwarded-For` header of a WebSocket request gives the client's address.
    /// Requests that have the header and do not come from a trusted proxy are refused.
    pub has_forwarded_for: bool,
}

/// Which WebSocket requests are accepted.
#[derive(Clone, Debug)]
pub struct WebSocketRules {
    /// Allowed values of the `Origin` header, such as `https://app.example.com`; `*` allows all. An empty list allows
    /// all, but only local pages if the listener needs no password or the client shows a certificate.
    /// Requests without the header, which do not come from a web page, are always accepted.
    pub allowed_origins: Vec<String>,
    /// Whether a request without a sub-protocol is refused.
    pub needs_protocol: bool,
}

impl Default for WebSocketRules {
    fn default() -> Self {
        Self {
            allowed_origins: Vec::new(),
            needs_protocol: true,
        }
    }
}

/// The layers that the connections of a listener have.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// The protocol below MQTT.
    pub kind: ListenerKind,
    /// TLS certificates and client authentication; ignored if `kind` has no TLS.
    pub tls: Option<Tls>,
    /// Proxies in front of the listener.
    pub proxies: Proxies,
    /// Which WebSocket requests are accepted.
    pub websocket: WebSocketRules,
    /// Whether a client can log in without any credentials.
    pub needs_no_password: bool,
}

impl TransportConfig {
    /// Without certificates and proxies, and with the default rules for WebSocket.
    pub fn new(kind: ListenerKind) -> Self {
        Self {
            kind,
            tls: None,
            proxies: Proxies::default(),
            websocket: WebSocketRules::default(),
            needs_no_password: false,
        }
    }
}
