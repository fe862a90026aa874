//! Deletes the hashes of old passwords that have ended, so that later backups do not have them.
//!
//! Each node stops accepting such a password by itself. So this work is rare.

use std::time::{Duration, SystemTime};

use bifrust_registry::{CHANGES_MAX, Change, Item, Registry, Target, User};

use super::deletions::{Failure, ask};
use super::rounds::repeat;

/// Time from the start to the first round, and between two rounds.
const FIRST_AFTER: Duration = Duration::from_secs(600);
const INTERVAL: Duration = Duration::from_secs(3600);

/// A round ends after this many failed steps. A step fails if one of its users is changed at the same time.
const FAILURES_MAX: u32 = 10;

/// Never ends.
pub(crate) async fn delete_ended_passwords(registry: Registry) {
    let round = || delete_ended(&registry);
    repeat("deleting ended passwords", FIRST_AFTER, INTERVAL, round).await;
}

/// A change is in this node's copy when it is answered, so each step gets other users.
async fn delete_ended(registry: &Registry) -> Result<(), Failure> {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let (now, mut failures) = (since.unwrap_or_default().as_secs(), 0);
    while registry.is_leader() {
        let users = registry.with_ended_password(now, CHANGES_MAX).into_iter();
        let changes = users.filter_map(|(target, item)| without_ended(target, item, now));
        let changes: Vec<_> = changes.collect();
        if changes.is_empty() {
            break;
        }
        if let Err(error) = ask(|done| registry.change(changes, done)).await {
            failures += 1;
            if failures == FAILURES_MAX {
                return Err(error);
            }
        }
    }
    Ok(())
}

fn without_ended(target: Target, item: Item, now: u64) -> Option<Change> {
    let Item::User(user) = item else {
        return None;
    };
    (user.old_password.is_some() && user.old_password_at(now).is_none()).then(|| Change {
        target,
        after: Some(Item::User(User {
            old_password: None,
            ..user.clone()
        })),
        before: Some(Item::User(user)),
    })
}

#[cfg(test)]
mod tests {
    use bifrust_model::TenantName;

    use super::*;

    #[test]
    fn only_an_ended_password_is_deleted() {
        let mut user = User::default();
        user.set_password("first", None, 0);
        user.set_password("second", Some(10), 0);
        let target = Target::user(&TenantName::new("acme").unwrap(), "pump");
        let at = |now| without_ended(target.clone(), Item::User(user.clone()), now)?.after;
        let only_new = User {
            password_hash: "second".to_owned(),
            ..User::default()
        };
        assert_eq!([at(9), at(10)], [None, Some(Item::User(only_new))]);
    }
}
