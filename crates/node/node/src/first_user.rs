//! Adds the first user to the registry, before the node accepts clients.
//!
//! The registry is the place because all nodes of a cluster share it. Users files would get a different hash on each
//! node, and are read-only in many containers.

use std::error::Error;
use std::time::{Duration, Instant};

use bifrust_providers::{PasswordAuth, all_topics, hash_password, is_password};
use bifrust_registry::{Change, ChangeError, Item, Registry, Target, User};

use crate::config::FirstUser;

/// Maximum time for all attempts. In a new cluster, the registry may be changing its leader.
const ADDED_WITHIN: Duration = Duration::from_secs(60);

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(250);

/// Adds the user, unless the users file has any, or the registry was ever changed: then the user may have been removed.
/// If several nodes try at once, one succeeds.
pub(crate) fn add(
    first: &FirstUser,
    registry: &Registry,
    passwords: &PasswordAuth,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let (tenant, name, password) = (&first.tenant, &first.name, &first.password);
    let target = Target::user(tenant, name);
    let is_new = || !passwords.has_users() && !registry.has_had_changes();
    if !is_new() {
        let is_stored = |item| matches!(item, Item::User(user) if is_password(password.as_bytes(), &user.password_hash));
        if !registry.get(&target).is_some_and(is_stored) {
            tracing::warn!(
                "BIFRUST_FIRST_USER and its password are not applied, because the broker is not new; to add the \
                 {target} or to change its password, run `bifrust user add`"
            );
        }
        return Ok(());
    }
    let user = Change {
        target: target.clone(),
        before: None,
        after: Some(Item::User(User {
            password_hash: hash_password(password.as_bytes())?,
            publish: Some(all_topics()),
            subscribe: Some(all_topics()),
            ..User::default()
        })),
    };
    let deadline = Instant::now() + ADDED_WITHIN;
    while is_new() {
        // Also with `tenants.must_exist`: the operator has named this tenant.
        let new_tenant = (registry.known(tenant).is_none()).then(|| Change::new_tenant(tenant));
        let changes = new_tenant.into_iter().chain([user.clone()]).collect();
        let changed = crate::waiting::answer(|done| registry.change(changes, done));
        match changed.unwrap_or(Err(ChangeError::Unknown)) {
            Ok(()) => {
                tracing::info!("added the first {target}");
                break;
            }
            // A node that has just joined does not know the cluster version yet, so that error may pass, too.
            Err(ChangeError::Conflict(_) | ChangeError::Refused(_) | ChangeError::Unknown)
                if Instant::now() < deadline =>
            {
                crate::waiting::sleep(PAUSE)?
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
