//! Replaces weak password hashes in the registry after logins, unless the tenant has `ReplaceWeakHashes` off.
//!
//! Nothing about this work is stored, and nothing is repeated after a failure: the user's next login starts it again.

use std::sync::Arc;
use std::time::Duration;

use bifrust_providers::{PasswordAuth, WeakPassword, WeakPasswords};
use bifrust_registry::{Change, ChangeError, Item, Registry, Target};

use super::deletions::ask;

/// Interval between two looks for waiting passwords.
const INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of hashes that are stored together. Each change of users makes every node review all its clients, so
/// the hashes are stored in few, large changes.
const BATCH_MAX: usize = 20;

/// The pause after a batch, for each of its hashes. It keeps the work below a tenth of a core.
const PAUSE_PER_HASH: Duration = Duration::from_millis(500);

/// Begins to collect passwords. The future replaces their hashes, and never ends.
pub(crate) fn replace_weak_hashes(
    registry: Registry,
    passwords: &PasswordAuth,
) -> impl Future<Output = ()> + use<> {
    let settings = registry.clone();
    let waiting = Arc::new(WeakPasswords::new(move |tenant| {
        settings.settings_by_name(tenant).replace_weak_hashes
    }));
    passwords.collect_weak_passwords(&waiting);
    async move {
        loop {
            let current = std::iter::from_fn(|| waiting.take())
                .filter(|weak| stored_user(&registry, weak).is_some());
            let batch: Vec<_> = current.take(BATCH_MAX).collect();
            let pause = INTERVAL + batch.iter().map(|_| PAUSE_PER_HASH).sum::<Duration>();
            if !batch.is_empty() {
                replace(&registry, batch).await;
            }
            tokio::time::sleep(pause).await;
        }
    }
}

/// The user in the registry, unless its hash has changed since the login.
fn stored_user(registry: &Registry, weak: &WeakPassword) -> Option<bifrust_registry::User> {
    match registry.get(&Target::user(&weak.tenant, &weak.user))? {
        Item::User(user) if user.password_hash == weak.hash => Some(user),
        _ => None,
    }
}

async fn replace(registry: &Registry, batch: Vec<WeakPassword>) {
    let hash = |weak: WeakPassword| Some((weak.replacement()?, weak));
    let hashed = tokio::task::spawn_blocking(move || batch.into_iter().filter_map(hash).collect());
    let hashed: Vec<_> = hashed.await.unwrap_or_default();
    // The registry refuses a change whose user is no longer as in `before`, so a password that was set meanwhile stays.
    let change = |(password_hash, weak): (String, WeakPassword)| {
        let before = stored_user(registry, &weak)?;
        Some(Change {
            target: Target::user(&weak.tenant, &weak.user),
            after: Some(Item::User(bifrust_registry::User {
                password_hash,
                ..before.clone()
            })),
            before: Some(Item::User(before)),
        })
    };
    let mut changes: Vec<_> = hashed.into_iter().filter_map(change).collect();
    while !changes.is_empty() {
        let Err(error) = ask(|done| registry.change(changes.clone(), done)).await else {
            return;
        };
        // One user must not hold up the others, which may be of other tenants.
        let Some(
            ChangeError::Conflict(target)
            | ChangeError::NoTenant(target)
            | ChangeError::TooLarge(target)
            | ChangeError::Full { target, .. },
        ) = error.downcast_ref()
        else {
            tracing::warn!(%error, "could not replace weak password hashes; the next logins of their users try again");
            return;
        };
        changes.retain(|change| change.target != *target);
    }
}
