//! Callers, API keys and users.

use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use crate::fields::{self, KeyName, Rule};

/// What a caller may do. Each role includes the ones before it: a `viewer` reads everything except payloads and
/// secrets; an `operator` also acts on clients, sessions and messages; an `admin` also changes tenants, users and keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Viewer,
    Operator,
    Admin,
}

/// The identity and rights of a caller.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = Caller)]
pub struct CallerInfo {
    /// The name of the API key, `oidc:NAME` for single sign-on, or `uid:N` for a local command.
    pub name: String,
    /// With single sign-on: the issuer and the claim `sub`, as `ISSUER#SUB`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub person: Option<String>,
    pub role: Role,
    /// The only tenant that the caller may manage; null for all of them.
    pub tenant: Option<String>,
    /// The tenant that commands use if none is named.
    pub default_tenant: String,
}

/// An API key, without its secret.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Key {
    /// Unique among the keys of its tenant, or among those for all tenants.
    pub name: String,
    pub role: Role,
    /// The only tenant that the key may manage; null for all of them.
    pub tenant: Option<String>,
    /// When the key stops working; null for never.
    #[schema(format = DateTime)]
    pub expires_at: Option<String>,
    /// Who has created the key, as the audit log names the caller. Left out for an old key that was stored without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<String>,
    /// If the creator came by single sign-on: the issuer and the claim `sub`, as `ISSUER#SUB`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator_person: Option<String>,
}

/// The answer to `GET /oidc`: what the console and `bifrust login` need to know before a login.
#[derive(Serialize, Deserialize)]
pub struct OidcInfo {
    /// The issuer's name for people.
    pub name: String,
    /// The issuer's URL.
    pub issuer: String,
    /// `None` if the command line cannot log in.
    pub cli: Option<OidcCli>,
}

/// The public client with which the command line logs in at the issuer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OidcCli {
    /// Its id at the issuer.
    pub client_id: String,
    /// The scopes to ask for, with spaces between them.
    pub scope: String,
    /// Further parameters, in the form of a query.
    pub parameters: String,
}

/// An API key to create.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewKey {
    #[schema(value_type = String, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$", example = "dashboard")]
    pub name: KeyName,
    pub role: Role,
    /// The only tenant that the key may manage. Left out: the same tenants as the caller.
    #[schema(value_type = Option<String>, pattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")]
    pub tenant: Option<fields::Tenant>,
    /// Seconds after which the key stops working. Left out: never. A key that expires cannot create one that lasts longer.
    #[schema(minimum = 1)]
    pub expires_in_seconds: Option<u64>,
}

/// A new API key.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct CreatedKey {
    #[serde(flatten)]
    pub key: Key,
    /// The bearer token. It is shown only this once.
    pub secret: String,
}

/// Where a user is stored: in the `registry`, which all nodes share, or in the users `file` of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum UserSource {
    #[default]
    Registry,
    File,
}

/// A user of MQTT clients.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct User {
    pub tenant: String,
    pub name: String,
    /// Whether the user can authenticate with SCRAM-SHA-256.
    pub scram: bool,
    /// Topic filters that the user may publish to. With null, only its roles or its `acl` allow topics.
    pub publish: Option<Vec<String>>,
    /// Topic filters that the user may subscribe to. With null, only its roles or its `acl` allow topics.
    pub subscribe: Option<Vec<String>>,
    /// Ordered rules that each message from or to the user must also pass, such as `read sensors/#`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acl: Option<Vec<String>>,
    /// Whether the user itself binds its client ids to its name. Left out if it does not, and no rule has `%c`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bind_client_id: Option<bool>,
    /// The names of its topic roles.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roles: Option<Vec<String>>,
    /// The tenant's default roles, whose denials always apply. The user also gets what they allow, unless `roles` or the
    /// list for that direction is empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub default_roles: Vec<String>,
    /// Present if a rule cannot mean what it seems to say, such as one with `${clientid}`, which is no placeholder here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    pub source: UserSource,
    /// Whether a users file has a user of this name, which has no effect, also after this one is removed.
    pub hides_file_user: bool,
    /// Whether the users files of some nodes lack this user, or have other rules for it. Each node follows its own file.
    pub differs_between_nodes: bool,
    /// Present while the password from before the latest change is valid too: the end of that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub old_password_until: Option<String>,
    /// The generated password. Only the answer to `generate_secret` has it, and it is shown only this once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// A user whose clients may still need its old password. Nodes know of logins only since their start.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct OldPasswordUser {
    pub name: String,
    /// When the old password ends.
    #[schema(format = DateTime)]
    pub valid_until: String,
    /// The number of connected clients that have logged in with the old password.
    pub connections: u64,
    /// The latest login with the old password since the change.
    #[schema(format = DateTime)]
    pub last_old_login: Option<String>,
    /// The latest login with the new password.
    #[schema(format = DateTime)]
    pub last_new_login: Option<String>,
}

/// A new user, or changes of one. What is left out stays as it is, or as in the users file if the new user hides one there.
/// Giving both lists of rules removes the user's `acl`. In rules, `%c` stands for the client id and `%u` for the user name.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserChanges {
    /// The password. A new user needs this, `password_base64` or `generate_secret`.
    #[schema(min_length = 1)]
    pub password: Option<String>,
    /// The password in Base64, if it is not UTF-8.
    pub password_base64: Option<String>,
    /// Whether the node makes a random password, which the answer shows as `secret`. Such a login needs no slow hash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub generate_secret: bool,
    /// For how many seconds from now the old password stays valid beside the new one. If the user has an old password already,
    /// that one stays and gets this end; 0 ends it. Left out: a new password revokes all earlier ones at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_old_password_seconds: Option<u32>,
    /// Whether the user can authenticate with SCRAM-SHA-256. To turn it on, also give the password.
    pub scram: Option<bool>,
    /// Topic filters that the user may publish to; null removes the list.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<Vec<String>>, example = json!(["devices/%u/up"]))]
    pub publish: Option<Option<Vec<Rule>>>,
    /// Topic filters that the user may subscribe to; null removes the list.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<Vec<String>>, example = json!(["devices/%u/#"]))]
    pub subscribe: Option<Option<Vec<Rule>>>,
    /// The names of the user's topic roles. An empty list leaves the user only what its own rules allow. Null removes the
    /// list, so that the user also gets what the default roles allow.
    #[serde(
        default,
        deserialize_with = "given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<Vec<String>>, example = json!([]))]
    pub roles: Option<Option<Vec<String>>>,
    /// Whether the id of each of its clients must be the user name, or the user name with a slash and any further text.
    /// A first rule with `%c` needs this field; false says that a fleet shares the login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bind_client_id: Option<bool>,
}

/// Tells a member that is null from one that is left out.
fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

impl From<bifrust_providers::ListedUser> for User {
    fn from(user: bifrust_providers::ListedUser) -> Self {
        Self {
            tenant: user.tenant,
            name: user.name,
            scram: user.scram,
            publish: user.publish,
            subscribe: user.subscribe,
            acl: user.acl,
            bind_client_id: user.bind_client_id,
            roles: None,
            default_roles: Vec::new(),
            warning: None,
            source: UserSource::File,
            hides_file_user: false,
            differs_between_nodes: false,
            old_password_until: None,
            secret: None,
        }
    }
}

impl User {
    /// The part of [`Self::warning`] that is about placeholders.
    pub fn placeholder_warning(&self) -> Option<String> {
        let lists = [&self.publish, &self.subscribe, &self.acl];
        bifrust_providers::placeholder_warning(
            lists.into_iter().flatten().flatten().map(String::as_str),
        )
    }
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

impl From<bifrust_registry::Role> for Role {
    fn from(role: bifrust_registry::Role) -> Self {
        match role {
            bifrust_registry::Role::Viewer => Self::Viewer,
            bifrust_registry::Role::Operator => Self::Operator,
            bifrust_registry::Role::Admin => Self::Admin,
        }
    }
}

impl From<Role> for bifrust_registry::Role {
    fn from(role: Role) -> Self {
        match role {
            Role::Viewer => Self::Viewer,
            Role::Operator => Self::Operator,
            Role::Admin => Self::Admin,
        }
    }
}
