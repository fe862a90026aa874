//! Built-in plugins: the password file, authentication by HTTP, JWT and LDAP, settings from the config, the event log,
//! development mode. [`oidc`] shares the keys and tokens of JWT, for logins to the console and the API.
//!
//! ```text
//! CONNECT -> password::PasswordAuth -> a generated secret, or a proof: Answer::Now
//!                                   -> else a bounded queue -> argon2id threads -> Answer::Later
//! users file <- `bifrust user` (user_file)    users file -> watcher thread -> table swapped
//! ```
//!
//! On a connection shard, this code runs only map lookups, topic rules and short hashes. Errors refuse
//! access.

mod acl;
pub mod binding;
mod dev;
mod event_log;
#[doc(hidden)]
pub mod fuzz;
mod later;
mod methods;
mod password;
mod rights;
mod roles;
mod rules;
mod scram;
mod settings;
mod user_file;

pub use bifrust_http_client::Location;
pub use bifrust_model::{TenantAndUser, tenant_of};
pub use bifrust_text::text_file::{TextError, decode_text, explain_lookalike};
pub use dev::{DEV_TENANT, DevAuth};
pub use event_log::EventLog;
pub use methods::oidc;
pub use methods::{
    Applicant, ClaimNames, DefaultRules, HttpAuth, HttpConfig, Identity, JwtAuth, JwtConfig,
    KeySource, KeyUrl, LdapAuth, LdapConfig, LdapEntry, Outcome, Secret, ServerLimits,
    Surroundings, TenantJwt, TenantKeys, TenantShare, TokenRules,
};
pub use password::{
    GeneratedSecret, ListedUser, PasswordAuth, PasswordConfig, PasswordUse, RegistryUser, Replaced,
    SharedProof, TrialUser, UserChange, WeakPassword, WeakPasswords, check_acl, check_file_hash,
    check_imported_hash, check_password_hash, hash_password, is_password,
};
pub use rights::Rules;
pub use roles::{
    Decision, Held, ROLE_RULES_MAX, RoleChange, RoleRule, Roles, TenantRoles, TopicRole,
    quote_rule_word,
};
pub use rules::{ALL_TOPICS, AccessRule, AccessRuleError, all_topics, placeholder_warning};
pub use scram::{ScramVerifier, VerifierError};
pub use settings::{ConfigSettings, SettingLayers, unused_section};
pub use user_file::{
    ANONYMOUS, ANY_PASSWORD, NO_PASSWORD, OTHER_USERS, User, UserFile, UserFileContent,
    UserFileError,
};

/// A hash of a text, to compare what nodes have read from their files.
pub fn fingerprint(text: &str) -> u64 {
    let hash = blake3::hash(text.as_bytes());
    u64::from_le_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}

/// The size of the texts of a request whose length its client chooses. They stay in memory while it waits.
fn request_bytes(request: &bifrust_plugin_api::AuthRequest) -> usize {
    let credentials = &request.credentials;
    let name = credentials.user_name.as_ref().map_or(0, String::len);
    let password = credentials.password.as_deref().map_or(0, <[u8]>::len);
    name + password + request.client_id.len()
}
