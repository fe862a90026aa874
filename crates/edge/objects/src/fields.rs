//! The fields of each kind of object, as the API takes them and as the registry stores them.
//!
//! The comments are the descriptions in the OpenAPI document. All fields are optional here, because a request may change
//! only some. A node refuses an object with a field that it does not know, so a new field needs a new cluster version.

use serde::Deserialize;
use utoipa::ToSchema;

/// A host name. Without a certificate, its clients get that of the listener.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HostFields {
    /// The server's certificate, followed by those of intermediate authorities, in PEM.
    pub(crate) certificate: Option<String>,
    /// Its private key in PEM. A secret.
    pub(crate) key: Option<String>,
}

/// A certificate authority whose devices need no user.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AuthorityFields {
    /// The certificate of the authority, in PEM. Required.
    pub(crate) certificate: Option<String>,
    /// A certificate in PEM that the authority has signed for the tenant's proof name. Required.
    pub(crate) proof: Option<String>,
    /// Revocation lists in PEM, of the authority and of intermediate ones. Null also removes `kept_revocations`.
    pub(crate) revocation_list: Option<String>,
    /// The revocations of earlier lists and of deleted authorities that `revocation_list` lacks. The broker writes this
    /// field. Null drops all revocations that `revocation_list` lacks after the request.
    pub(crate) kept_revocations: Option<String>,
    /// The name in a device's certificate that is its user. Default: `common-name`.
    pub(crate) identity: Option<IdentitySource>,
    /// Whether a device must use its user as its client id. A new authority gets true.
    pub(crate) bind_client_id: Option<bool>,
    /// Whether a certificate is refused if it or an issuer lacks a needed key usage, or if its common name is outside a name
    /// constraint. Otherwise the authority shows a warning. A new authority gets true.
    pub(crate) strict_certificates: Option<bool>,
    /// Topic filters that its devices may publish to; `%u` is the user. A new authority needs this list, `subscribe` or
    /// `roles`, which may be empty, unless its tenant has a default role.
    pub(crate) publish: Option<Vec<String>>,
    /// Topic filters that its devices may subscribe to.
    pub(crate) subscribe: Option<Vec<String>>,
    /// The names of the topic roles of its devices. With an empty list, the default roles allow a device nothing.
    pub(crate) roles: Option<Vec<String>>,
}

/// A topic role: a named set of topic rules for users and for the devices of authorities. It is not the role of an API key.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TopicRoleFields {
    /// Topic filters that its clients may publish to; `%c` is the client id and `%u` the user. Default: none.
    pub(crate) publish: Option<Vec<String>>,
    /// Topic filters that its clients may subscribe to. Default: none.
    pub(crate) subscribe: Option<Vec<String>>,
    /// Ordered rules, which are checked before both lists. The first that matches decides. A rule is `allow` or `deny`, then
    /// `publish`, `subscribe` or `all`, then a topic filter, and optionally conditions such as `user=alice`.
    #[schema(example = json!(["deny publish firmware/#"]))]
    pub(crate) rules: Option<Vec<String>>,
    /// Whether the role applies to all users and authorities of the tenant, in addition to their own rules and roles. Default: false.
    pub(crate) default: Option<bool>,
    /// Whether the id of each of its clients must be the user name, or the user name with a slash and any further text.
    /// A first rule with `%c` needs this field; false says that a fleet shares the login.
    pub(crate) bind_client_id: Option<bool>,
}

/// Who may join a group. The rule is a further condition and never a grant: the topic rules must allow the filter too.
/// Without `users` and `roles`, the rule admits every client.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRuleFields {
    /// The users that may join. The user of a device with a certificate is its identity.
    pub(crate) users: Option<Vec<String>>,
    /// The topic roles whose clients may join.
    pub(crate) roles: Option<Vec<String>>,
    /// The lowest QoS with which a client may subscribe. A member with QoS 0 takes messages without acknowledging them. Default: 0.
    #[schema(maximum = 2)]
    pub(crate) min_qos: Option<u8>,
}

/// The common name, or the first subject alternative name of a kind.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum IdentitySource {
    /// The common name.
    #[default]
    CommonName,
    /// A host name.
    SanDns,
    /// A mail address.
    SanEmail,
    /// A URI.
    SanUri,
}

/// An authentication method.
#[derive(Deserialize, ToSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum MethodFields {
    /// Verifies tokens.
    Jwt(Box<JwtFields>),
    /// Asks an HTTP service.
    Http(HttpFields),
}

impl MethodFields {
    pub(crate) fn binds_client_id(&self) -> bool {
        match self {
            Self::Jwt(it) => it.bind_client_id == Some(true),
            Self::Http(it) => it.bind_client_id == Some(true),
        }
    }
}

/// A method that verifies tokens.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JwtFields {
    /// The required claim `iss`. Without `jwks_url`, `public_keys` and `secret`, the keys are found by OpenID discovery.
    pub(crate) issuer: Option<String>,
    /// The URL of a JWKS.
    pub(crate) jwks_url: Option<String>,
    /// Public keys or certificates in PEM, or a JWKS.
    pub(crate) public_keys: Option<String>,
    /// The key of HS256, HS384 and HS512, at least 32 bytes. A secret.
    pub(crate) secret: Option<String>,
    /// The authorities that may sign the server's certificate, in PEM. Default: the public ones.
    pub(crate) ca: Option<String>,
    /// A value that the claim `aud` must contain. Without it, tokens with an `aud` are refused.
    pub(crate) audience: Option<String>,
    /// The tolerance for the claims `exp` and `nbf`. Default: 0.
    pub(crate) leeway_seconds: Option<u16>,
    /// Claims that a token must have, besides the user. Default: `exp`.
    pub(crate) required_claims: Option<Vec<String>>,
    /// The claim with the user. Default: `sub`.
    pub(crate) user_claim: Option<String>,
    /// The claim with the only client id that may be used. Default: `clientid`.
    pub(crate) client_id_claim: Option<String>,
    /// The claim with the topic rules for publishing. Default: the optional claim `publish`.
    pub(crate) publish_claim: Option<String>,
    /// The claim with the topic rules for subscribing. Default: the optional claim `subscribe`.
    pub(crate) subscribe_claim: Option<String>,
    /// Topic filters that a token without rules for publishing may publish to. Required, and may be empty.
    pub(crate) publish: Option<Vec<String>>,
    /// Topic filters that a token without rules for subscribing may subscribe to. Required, and may be empty.
    pub(crate) subscribe: Option<Vec<String>>,
    /// Whether the id of each of its clients must be the user name, or the user name with a slash and any further text.
    /// A first `%c` in `publish` or `subscribe` needs this field; false says that a fleet shares the login.
    pub(crate) bind_client_id: Option<bool>,
}

/// A method that asks an HTTP service.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HttpFields {
    /// The URL that gets all checks. Required.
    pub(crate) url: Option<String>,
    /// The bearer token of each request. A secret.
    pub(crate) token: Option<String>,
    /// The authorities that may sign the server's certificate, in PEM. Default: the public ones.
    pub(crate) ca: Option<String>,
    /// Whether the service is asked about topics for which it gave no rules. Default: true.
    pub(crate) check_topics: Option<bool>,
    /// Topic filters that a client may publish to if the service gives it no rules for publishing. Required if
    /// `check_topics` is false, and may be empty.
    pub(crate) publish: Option<Vec<String>>,
    /// The same for subscribing.
    pub(crate) subscribe: Option<Vec<String>>,
    /// Whether the id of each of its clients must be the user name, or the user name with a slash and any further text.
    /// A first `%c` in `publish` or `subscribe` needs this field; false says that a fleet shares the login.
    pub(crate) bind_client_id: Option<bool>,
}

/// The order in which a tenant's clients are authenticated.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChainFields {
    /// Names of the tenant's methods, `certificate` for its authorities, `password` and `anonymous`. Required.
    pub(crate) methods: Option<Vec<String>>,
}

/// A receiver of the tenant's events.
#[derive(Deserialize, ToSchema)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum SinkFields {
    /// Posts them to a URL.
    Webhook(WebhookFields),
    /// Publishes them below `$events/`.
    Topic(TopicFields),
}

/// A sink that posts events to a URL.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct WebhookFields {
    /// The URL. Required.
    pub(crate) url: Option<String>,
    /// Types of events, or the groups `default`, `drops` and `all`. Default: `default`.
    pub(crate) types: Option<Vec<String>>,
    /// The key of the header `Bifrust-Signature`. A secret.
    pub(crate) secret: Option<String>,
    /// The bearer token of each request. A secret.
    pub(crate) token: Option<String>,
    /// The authorities that may sign the server's certificate, in PEM. Default: the public ones.
    pub(crate) ca: Option<String>,
}

/// A sink that publishes events below `$events/`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TopicFields {
    /// Types of events, or the groups `default`, `drops` and `all`. Default: `default`.
    pub(crate) types: Option<Vec<String>>,
}

/// A ban. It has exactly one of `client_id`, `user` and `network`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BanFields {
    /// A client identifier.
    pub(crate) client_id: Option<String>,
    /// A user within its tenant, or the identity in the certificate of a device.
    pub(crate) user: Option<String>,
    /// An address, or a network such as `203.0.113.0/24`.
    pub(crate) network: Option<String>,
    /// When the ban ends, as in RFC 3339. Default: never.
    pub(crate) expires_at: Option<String>,
    /// A note for other admins. Clients do not see it.
    pub(crate) reason: Option<String>,
}
