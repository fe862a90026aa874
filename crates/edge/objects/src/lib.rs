//! The objects that tenants enter: hosts, authorities, methods with their chain, sinks, bans, topic roles and
//! the join rules of groups.
//!
//! ```text
//! API -> entering: merges, checks, encrypts secrets -> registry
//! registry -> opening -> Objects, on each node -> handshakes, logins, reviews of connections, sinks
//! ```
//!
//! Entering opens an object with the same code as each node does later. An object that a node cannot open accepts no client
//! there. Nothing that a tenant enters gets a thread or a series of metrics.

mod authority;
mod bans;
mod binding;
mod entry;
mod fallback;
pub mod fields;
mod join_rules;
mod method;
mod objects;
mod opening;
mod roles;
mod secrets;
mod sink;
mod traffic;

pub use authority::changes::{
    StoredAuthorities, drops_revocations, lost_revocation_count, revocation_count, revocation_gap,
};
pub use authority::proof_name;
pub use authority::warnings::{authority_warning, authority_warnings};
pub use entry::{Entry, Report};
pub use join_rules::stored_join_rule;
pub use method::Asked;
pub use objects::devices::{Device, Unidentified};
pub use objects::entering::{
    Entered, Fields, HIDDEN, SECRET_FIELDS, check_name, needs_self_service,
    object as stored_object, shown_fields, stored_fields,
};
pub use objects::{Objects, Owned};
pub use opening::{Config, Opener};
pub use roles::{RoleChanges, is_default_role};
pub use secrets::Keyring;
pub use sink::{Sink, Webhook};
pub use traffic::{Accounts, Traffic};

/// In a chain: the tenant's authorities.
pub const CERTIFICATE: &str = "certificate";

/// The names in a chain that are not those of a tenant's methods.
pub const BUILT_IN: [&str; 3] = [CERTIFICATE, "password", "anonymous"];

/// Puts the name of a field before an error.
fn in_field<E: std::fmt::Display>(field: &str) -> impl Fn(E) -> String {
    move |error| format!("{field}: {error}")
}

fn required<'a>(field: &str, value: &'a Option<String>) -> Result<&'a str, String> {
    value
        .as_deref()
        .ok_or_else(|| format!("the field {field} is missing"))
}
