//! Authentication and permissions of clients.

use std::net::SocketAddr;
use std::sync::Arc;

use bifrust_model::{ClientId, ClientInfo, Protocol, Qos, TenantName};
use bytes::Bytes;

use crate::{Answer, ExchangeAnswer, ExchangeRequest};

/// The credentials in a CONNECT packet.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// The user name field of CONNECT.
    pub user_name: Option<String>,
    /// The password field of CONNECT.
    pub password: Option<Bytes>,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The password must not appear in logs.
        f.debug_struct("Credentials")
            .field("user_name", &self.user_name)
            .finish_non_exhaustive()
    }
}

/// An authentication method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthMethod {
    /// The client certificate, verified by TLS.
    Certificate,
    /// User name and password, or enhanced authentication with a password.
    Password,
    /// No proof of identity.
    Anonymous,
}

/// A CONNECT to authenticate.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AuthRequest {
    /// The client's credentials.
    pub credentials: Credentials,
    /// The client identifier in CONNECT; empty if the server has to assign one.
    pub client_id: String,
    /// The client's address.
    pub peer: SocketAddr,
    /// The protocol version.
    pub protocol: Protocol,
    /// The tenant, if the listener, the client certificate or the host name in the TLS handshake
    /// determines it.
    pub listener_tenant: Option<TenantName>,
    /// Facts from the TLS handshake; `None` without TLS.
    pub tls: Option<PeerTls>,
    /// Methods that the listener accepts, in order. The first one for which the client gives
    /// credentials decides.
    pub methods: Vec<AuthMethod>,
}

impl AuthRequest {
    /// A CONNECT without TLS, at a listener that has no tenant and no methods.
    pub fn new(
        credentials: Credentials,
        client_id: String,
        peer: SocketAddr,
        protocol: Protocol,
    ) -> Self {
        Self {
            credentials,
            client_id,
            peer,
            protocol,
            listener_tenant: None,
            tls: None,
            methods: Vec::new(),
        }
    }
}

/// Facts about a client from its TLS handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerTls {
    /// The host name that the client sent (SNI).
    pub server_name: Option<String>,
    /// The TLS version, such as `TLSv1_3`.
    pub version: String,
    /// The standard name of the cipher suite.
    pub cipher: String,
    /// The client certificate, verified against the listener's certificate authorities; `None` if
    /// the client sent none.
    pub certificate: Option<PeerCertificate>,
}

/// A verified client certificate. Names are unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerCertificate {
    /// CN of the subject. For this and the next two fields, the last value counts if there are
    /// several.
    pub common_name: Option<String>,
    /// O of the subject.
    pub organization: Option<String>,
    /// OU of the subject.
    pub organizational_unit: Option<String>,
    /// Subject alternative names: host names.
    pub dns_names: Vec<String>,
    /// Subject alternative names: mail addresses.
    pub emails: Vec<String>,
    /// Subject alternative names: URIs.
    pub uris: Vec<String>,
    /// The complete certificate in DER.
    pub der: Bytes,
}

/// The identity of an accepted client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Granted {
    /// The client's tenant.
    pub tenant: TenantName,
    /// The authenticated user; `None` for anonymous clients.
    pub user: Option<Arc<str>>,
}

/// Why a client is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Reason code 0x86 in v5, 0x04 in v3.
    #[error("user name or password is wrong or missing")]
    BadUserOrPassword,
    /// Reason code 0x87 in v5, 0x05 in v3.
    #[error("the client is not authorised")]
    NotAuthorized,
    /// Reason code 0x8A in v5, 0x05 in v3.
    #[error("the client is banned")]
    Banned,
    /// Reason code 0x8C in v5. The method for enhanced authentication is not supported.
    #[error("the authentication method is not supported")]
    BadMethod,
}

/// The check itself failed, so the client is refused (reason code 0x80, 0x88 or 0x89 in v5, 0x03 in v3).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// Too many checks are waiting.
    #[error("too many authentications are waiting")]
    Busy,
    /// Any other error, as text.
    #[error("authentication failed: {0}")]
    Failed(String),
}

/// The result of authenticating a CONNECT.
pub type AuthAnswer = Result<Result<Granted, Refusal>, AuthError>;

/// An action that needs permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action<'a> {
    /// Publish to this topic.
    Publish {
        /// The topic name.
        topic: &'a str,
        /// With this QoS.
        qos: Qos,
        /// With RETAIN.
        retain: bool,
    },
    /// Subscribe to this filter, given without its shared prefix.
    Subscribe {
        /// The topic filter.
        filter: &'a str,
        /// With this QoS.
        qos: Qos,
    },
    /// Unsubscribe from this filter.
    Unsubscribe {
        /// The topic filter.
        filter: &'a str,
    },
}

/// Whether the action is permitted.
pub type Access = Result<bool, AuthError>;

/// How changed users and rules affect a connected client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Review {
    /// Not at all.
    Same,
    /// The client may stay, but its subscriptions must be checked again.
    NewRules,
    /// The client must be disconnected: its user was removed or has new credentials.
    Revoked,
}

/// Authenticates clients and checks permissions. An error counts as a refusal.
pub trait Auth: Send + Sync {
    /// Authenticates a client.
    fn authenticate(&self, request: AuthRequest) -> Answer<AuthAnswer>;

    /// One step of enhanced authentication (MQTT-5 4.12).
    fn exchange(&self, _request: ExchangeRequest) -> Answer<ExchangeAnswer> {
        Answer::Now(Ok(Err(Refusal::BadMethod)))
    }

    /// Whether the client may perform the action. Called for each publish without a cached answer,
    /// so the provider should answer without waiting.
    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access>;

    /// Changes whenever users or rules change. Answers of [`Auth::access`] may be cached until
    /// then.
    fn version(&self) -> u64;

    /// What has changed for a client since `version`, the version at its authentication or last
    /// review. Called once for each connected client after the version has changed. Must not block.
    fn review(&self, _client: &Arc<ClientInfo>, _version: u64) -> Review {
        Review::NewRules
    }

    /// Whether the user may use this client identifier.
    fn accepts_client_id(&self, _granted: &Granted, _client: &ClientId) -> bool {
        true
    }
}
