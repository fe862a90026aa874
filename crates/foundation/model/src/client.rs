//! Clients and their sessions.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::{TenantName, TenantNumber};

/// A client identifier: 1 to 65,535 bytes of UTF-8 without U+0000 (MQTT-1.5.4-2).
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClientId(Arc<str>);

/// Why a text is not a valid client identifier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ClientIdError {
    /// An empty identifier must be replaced by an assigned one first.
    #[error("client identifier is empty")]
    Empty,
    /// The identifier does not fit into the length field of the protocol.
    #[error("client identifier is longer than 65535 bytes")]
    TooLong,
    /// The identifier contains U+0000.
    #[error("client identifier contains U+0000")]
    Nul,
}

impl ClientId {
    /// Checks `id`.
    pub fn new(id: &str) -> Result<Self, ClientIdError> {
        if id.is_empty() {
            return Err(ClientIdError::Empty);
        }
        if id.len() > usize::from(u16::MAX) {
            return Err(ClientIdError::TooLong);
        }
        if id.contains('\0') {
            return Err(ClientIdError::Nul);
        }
        Ok(Self(id.into()))
    }

    /// The identifier as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

/// Identifies a session in the whole cluster (guarantee C4).
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionKey {
    /// The session's tenant.
    pub tenant: TenantNumber,
    /// The session's client.
    pub client: ClientId,
}

/// The protocol version of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    /// MQTT 3.1.
    V31,
    /// MQTT 3.1.1.
    V311,
    /// MQTT 5.0.
    V5,
}

/// The identity of a client after authentication. It does not change during a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientInfo {
    /// The name of the client's tenant.
    pub tenant: TenantName,
    /// The authenticated user; `None` for anonymous clients.
    pub user: Option<Arc<str>>,
    /// The client identifier.
    pub client: ClientId,
    /// The client's address; `None` for the will of a disconnected client.
    pub peer: Option<SocketAddr>,
    /// The protocol version.
    pub protocol: Protocol,
}

impl ClientInfo {
    /// A client with this identity.
    pub fn new(
        tenant: TenantName,
        user: Option<Arc<str>>,
        client: ClientId,
        peer: Option<SocketAddr>,
        protocol: Protocol,
    ) -> Self {
        Self {
            tenant,
            user,
            client,
            peer,
            protocol,
        }
    }
}
