//! Log lines at the start for setups in which clients would be refused, or would not find their data.

use std::path::Path;

use bifrust_model::{DEFAULT_TENANT, TenantName};
use bifrust_providers::{DEV_TENANT, PasswordAuth};
use bifrust_registry::Registry;

use crate::auth::anonymous_warnings;
use crate::config::Config;

/// `passwords` is `None` with a provider of an embedding program.
pub(super) fn log(config: &Config, passwords: Option<&PasswordAuth>, registry: &Registry) {
    let Some(passwords) = passwords.filter(|_| !config.is_dev) else {
        return;
    };
    if !passwords.has_users() && !config.has_named_methods() {
        warn_of_no_users(config);
    }
    for warning in anonymous_warnings(config, |tenant, user| passwords.has_account(tenant, user)) {
        tracing::warn!("{warning}");
    }
    let has_dev = TenantName::new(DEV_TENANT).is_ok_and(|dev| {
        let is_served = config
            .listeners
            .iter()
            .any(|it| it.tenant.as_ref() == Some(&dev));
        !is_served && registry.known(&dev).is_some()
    });
    if has_dev {
        tracing::info!(
            "the users, sessions and retained messages from --dev are in the tenant {DEV_TENANT}, but clients and commands \
             that name no tenant now use {DEFAULT_TENANT}; connect as {DEV_TENANT}/USER and add --tenant {DEV_TENANT} to \
             commands, or remove that tenant with: bifrust tenant delete {DEV_TENANT}"
        );
    }
}

fn warn_of_no_users(config: &Config) {
    tracing::warn!(
        "there is no user yet, every client is refused; add one with: bifrust user add --file \
         {} --tenant {} --user NAME --all-topics, or start with the variables BIFRUST_FIRST_USER and BIFRUST_FIRST_PASSWORD",
        quoted(&config.auth.file),
        DEFAULT_TENANT
    );
}

/// Quotes a path for a shell.
fn quoted(path: &Path) -> String {
    let text = std::path::absolute(path)
        .unwrap_or_else(|_| path.to_owned())
        .display()
        .to_string();
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "/._-+".contains(char);
    if text.chars().all(is_plain) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_quoted_for_a_shell() {
        assert_eq!(quoted(Path::new("/etc/b/users.toml")), "/etc/b/users.toml");
        assert_eq!(quoted(Path::new("/a b/it's")), r"'/a b/it'\''s'");
    }
}
