//! What a listener needs from a chain of authentication methods.
//!
//! [`Auth`](bifrust_plugin_api::Auth) gives permissions to a user. A token gives them to one connection, and for a limited
//! time, so a chain answers with a [`Grant`] that the connection keeps.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use bifrust_model::{ClientId, ClientInfo};
use bifrust_mqtt_codec::UserProperties;
use bifrust_plugin_api::{
    Access, Action, Answer, AuthError, AuthRequest, ExchangeRequest, Exchanged, Granted, Later,
    Refusal, Review,
};
use bifrust_registry::Registry;
use bifrust_transport::Offered;

/// Authenticates the clients of a listener in place of [`Services::auth`](crate::Services::auth).
pub trait AuthChain: fmt::Debug + Send + Sync {
    /// Authenticates a CONNECT without an authentication method.
    fn authenticate(
        &self,
        request: AuthRequest,
        user_properties: UserProperties,
        offered: Offered,
        registry: &Registry,
    ) -> Later<ChainAnswer>;

    /// One step of enhanced authentication (MQTT-5 4.12).
    fn exchange(
        &self,
        request: ExchangeRequest,
        offered: Offered,
        registry: &Registry,
    ) -> Later<ChainAnswer>;

    /// Changes whenever [`Permissions::review`] may have news for a connected client.
    fn version(&self) -> u64;
}

/// The result of a chain. After an error, the client is refused with 0x88.
pub type ChainAnswer = Result<Result<(Exchanged, Option<Grant>), Denial>, AuthError>;

/// Why a chain refuses a client.
#[derive(Debug)]
pub struct Denial {
    /// What the client is told.
    pub refusal: Refusal,
    /// What only the operator is told, because it may reveal which users exist.
    pub why: String,
    /// The identity that the credentials prove, if they do. The refusal is reported for this tenant.
    pub identity: Option<Granted>,
    /// Why the tenant's authorities do not accept the client's certificate. The tenant is told, and the client is not.
    pub certificate: Option<String>,
}

/// What one connection may do. A connection without a grant has the permissions of its user.
pub struct Grant {
    /// The only client identifier that the client may use. A client that sends none gets this one.
    pub client_id: Option<ClientId>,
    /// When the connection ends, unless the client has reauthenticated.
    pub expires: Option<SystemTime>,
    /// The permissions of the connection.
    pub permissions: Box<dyn Permissions>,
}

/// Why a client that has no rule for publishing, and one that has none for subscribing, is refused.
pub const NO_RULE: [&str; 2] = [
    "the client has no rule for publishing",
    "the client has no rule for subscribing",
];

/// What the topic roles of a client say about an action, or that the client has no rule for it.
#[derive(Clone, Debug)]
pub struct RoleVerdict {
    /// Whether the client may perform the action.
    pub is_allowed: bool,
    /// The role and the rule that decide, for people.
    pub reason: String,
}

/// The permissions of one connection.
pub trait Permissions: Send {
    /// Whether the client may perform the action. Must not block.
    fn access(&self, client: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access>;

    /// Whether the client has no rule and no role for the direction of the action. This only explains a refusal.
    fn lacks_direction(&self, _action: Action<'_>) -> bool {
        false
    }

    /// Explains [`access`](Self::access); `None` if no topic role applies to the client.
    fn role_verdict(&self, _client: &ClientInfo, _action: Action<'_>) -> Option<RoleVerdict> {
        None
    }

    /// Whether a topic role or the authenticator demands a client id that is made of the user name.
    fn binds_client_id(&self) -> bool {
        false
    }

    /// Whether the client has this topic role, which the join rule of a group can demand.
    fn has_role(&self, _role: &str) -> bool {
        false
    }

    /// Whether [`access`](Self::access) gives the same answer to the same question until a review has news.
    fn are_fixed(&self) -> bool {
        false
    }

    /// The memory of the rules that only this connection has, in bytes.
    fn bytes(&self) -> usize {
        0
    }

    /// Identifies the certificates that have authenticated the client. Its persistent session records them.
    fn certificates(&self) -> Vec<u128> {
        Vec::new()
    }

    /// What has changed for the client since its authentication or last review. Must not block.
    fn review(&mut self, _client: &Arc<ClientInfo>) -> Review {
        Review::Same
    }

    /// Whether the user may use this client identifier.
    fn accepts_client_id(&self, _granted: &Granted, _client: &ClientId) -> bool {
        true
    }
}

impl Grant {
    pub(crate) fn accepts_client_id(&self, granted: &Granted, client: &ClientId) -> bool {
        self.client_id.as_ref().is_none_or(|only| only == client)
            && self.permissions.accepts_client_id(granted, client)
    }
}
