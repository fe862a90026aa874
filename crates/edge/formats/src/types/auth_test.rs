//! A trial of credentials.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a client would send. Nothing is connected.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AuthTest {
    /// The port of the listener. Default: the first listener.
    pub port: Option<u16>,
    pub user_name: Option<String>,
    /// The password or the token.
    pub password: Option<String>,
    /// Default: the id that the credentials or a binding demand, or else `auth-test`.
    pub client_id: Option<String>,
    /// The host name that a TLS client asks for.
    pub host: Option<String>,
    /// The common name of a client certificate, which counts as valid.
    pub common_name: Option<String>,
    /// A topic to check the permission for, if the client is accepted.
    pub publish: Option<String>,
    /// The same for a topic filter.
    pub subscribe: Option<String>,
}

/// What the methods of a chain answer.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct AuthTestReport {
    /// Such as `tls://0.0.0.0:8883`, or `port 8883` for a key of one tenant.
    pub listener: String,
    /// In the order of the chain.
    pub methods: Vec<MethodAnswer>,
    pub accepted: bool,
    /// Present if a method accepts the credentials, but the broker refuses the client id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// Null unless the client is accepted, like the following members.
    pub tenant: Option<String>,
    pub user: Option<String>,
    /// The only client id that the credentials allow. Also set if the client is refused for its id.
    pub client_id: Option<String>,
    /// When the credentials expire, in seconds since 1970.
    pub expires_at: Option<u64>,
    /// Null also if the request names no topic, or the check has failed.
    pub may_publish: Option<bool>,
    pub may_subscribe: Option<bool>,
    /// The topic role and the rule that decide `may_publish`. Present if a role applies to the client, if it has no
    /// rule for publishing, or if it is denied and `%c` or `%u` cannot stand for its names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish_reason: Option<String>,
    /// The topic role and the rule that decide `may_subscribe`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscribe_reason: Option<String>,
}

/// What one method answers.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct MethodAnswer {
    pub method: String,
    pub answer: MethodResult,
    pub reason: Option<String>,
}

/// `passed`: the method does not apply to the client, so the next one is asked. `failed`: it could not check the client.
/// `not_asked`: an earlier method has ended the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MethodResult {
    Accepted,
    Refused,
    Passed,
    Failed,
    NotAsked,
}
