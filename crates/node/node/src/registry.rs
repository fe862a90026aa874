//! Connects the registry to the rest of the node: passes on its users and placement rules, removes the data
//! of deleted tenants and users, replaces weak password hashes, and reconciles the services after a rollback.

mod deletions;
mod kept_sessions;
mod old_passwords;
mod removed_users;
mod rollbacks;
mod rounds;
mod weak_hashes;

use std::sync::Arc;
use std::time::Duration;

use bifrust_config::internal::placement_of;
use bifrust_model::NodeId;
use bifrust_providers::{PasswordAuth, RegistryUser, UserChange};
use bifrust_registry::{Changed, Item, Kind, Mark, Registry, Target};

use crate::{StartError, waiting};

pub(crate) use deletions::{Deletions, Failure, ask};
pub(crate) use kept_sessions::forget_ended_sessions;
pub(crate) use old_passwords::delete_ended_passwords;
pub(crate) use removed_users::RemovedUsers;
pub(crate) use rollbacks::Rollbacks;
pub(crate) use weak_hashes::replace_weak_hashes;

/// Interval between two attempts to read the registry.
const INTERVAL: Duration = Duration::from_millis(250);

/// Applies the registry's users and objects, and the placement rule of this node, now and whenever they change. There are no
/// `passwords` in development mode. The result collects the users that are removed.
pub(crate) fn watch(
    registry: &Registry,
    objects: Arc<bifrust_objects::Objects>,
    passwords: Option<Arc<PasswordAuth>>,
    ranges: bifrust_kv::Node,
    this: NodeId,
) -> RemovedUsers {
    let removed_users = RemovedUsers::new(ranges.clock().clone());
    let removed = removed_users.clone();
    let own_rule = Target::placement(this);
    registry.watch(Box::new(move |changed, users| {
        let roles = objects.follow(&changed);
        for (_, rule) in changed.iter().filter(|(target, _)| *target == own_rule) {
            ranges.set_placement(match rule {
                Some(Item::Placement(rule)) => {
                    Some(placement_of(|role| rule.roles.iter().any(|it| it == role)))
                }
                _ => None,
            });
        }
        if let Some(passwords) = &passwords {
            follow_marks(passwords, &changed, &removed);
            passwords.change_roles(&roles.first);
            for piece in users {
                change_users(passwords, piece, &removed);
            }
            passwords.change_roles(&roles.last);
        }
    }));
    removed_users
}

/// Comes before the users, so that the user of the file never applies in between.
fn follow_marks(passwords: &PasswordAuth, changed: &Changed, removed: &RemovedUsers) {
    for (target, item) in changed {
        match Mark::of(target) {
            Some(Mark::RemovedUser(tenant, user) | Mark::RemovedName(tenant, user)) => {
                passwords.set_removed(tenant, &user, target.tenant.is_none(), item.is_some());
            }
            Some(Mark::KeptSessions(tenant, user))
                if item.is_none() && !passwords.has_account(&tenant, &user) =>
            {
                removed.add(tenant, user);
            }
            _ => {}
        }
    }
}

fn change_users(passwords: &PasswordAuth, changed: Changed, removed: &RemovedUsers) {
    let changes: Vec<_> = changed.into_iter().filter_map(user_change).collect();
    let gone = changes.iter().filter(|(.., user)| user.is_none());
    let gone: Vec<_> = gone
        .map(|(tenant, name, _)| (tenant.clone(), name.clone()))
        .collect();
    passwords.change_users(changes);
    // After a removal by an older node, the users file may take the name and its sessions over.
    for (tenant, user) in gone {
        if !passwords.has_account(&tenant, &user) {
            removed.add(tenant, user);
        }
    }
}

fn user_change((target, item): (Target, Option<Item>)) -> Option<UserChange> {
    let tenant = target.tenant.filter(|_| target.kind == Kind::User)?;
    let user = match item {
        Some(Item::User(user)) => Some(RegistryUser {
            user: bifrust_providers::User {
                tenant: tenant.to_string(),
                name: target.name.clone(),
                password: user.password_hash,
                scram: user.scram,
                publish: user.publish,
                subscribe: user.subscribe,
                acl: user.acl,
                bind_client_id: Some(user.binds_client_id),
                default_roles_only: false,
            },
            roles: user.roles,
            old_password: user.old_password.map(|it| (it.hash, it.until)),
        }),
        _ => None,
    };
    Some((tenant, target.name, user))
}

/// Lets this node get replicas once it has read the registry, which may have a placement rule for it.
pub(crate) async fn accept_replicas_when_read(registry: Registry, ranges: bifrust_kv::Node) {
    loop {
        let (tell, told) = tokio::sync::oneshot::channel();
        registry.catch_up(Box::new(move |is_read| {
            tell.send(is_read).unwrap_or_default()
        }));
        if told.await == Ok(true) {
            return ranges.accept_replicas();
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Waits until this node of a cluster has read the registry. Before that, it would accept the clients of suspended
/// tenants, and passwords that the registry has replaced.
pub(crate) fn wait_until_read(registry: &Registry) -> Result<(), StartError> {
    while waiting::answer(|done| registry.catch_up(done)) != Some(true) {
        tracing::warn!(
            "this node serves no clients yet, because it cannot read the tenant registry"
        );
        waiting::sleep(INTERVAL)?;
    }
    Ok(())
}
