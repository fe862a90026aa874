//! The users from both sources. A user in the registry hides the one of the same name in the users file.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ahash::RandomState;
use arc_swap::ArcSwap;
use bifrust_model::{ClientInfo, TenantName};
use bifrust_plugin_api::Review;
use parking_lot::{Mutex, MutexGuard};

use super::account::{Account, Extras};
use super::decoys::{self, Decoys};
use super::old_password::wall_ms;
use super::table::Table;
use crate::roles::{Held, RoleChange, Roles};
use crate::user_file::User;

/// The version of the users that are read at the start.
const FIRST_VERSION: u64 = 1;

/// A user of the registry has changed: its tenant and name, and the user unless it was removed.
pub type UserChange = (TenantName, String, Option<RegistryUser>);

/// A user of the registry.
#[derive(Debug)]
pub struct RegistryUser {
    /// What users of the users file have too.
    pub user: User,
    /// The names of its topic roles.
    pub roles: Option<Vec<String>>,
    /// The hash of its password before the latest change, and until when that is valid, in seconds since 1970.
    pub old_password: Option<(String, u64)>,
}

/// The end of an old password, with its tenant and user.
type Ending = (u64, TenantName, Arc<str>);

fn ending_of(account: &Account) -> Option<Ending> {
    let old = account.old_password()?;
    Some((
        old.until,
        account.tenant.clone(),
        old.credential.user.clone(),
    ))
}

#[derive(Debug)]
pub(super) struct Accounts {
    pub(super) file: ArcSwap<Table>,
    registry: papaya::HashMap<(TenantName, Box<str>), Entry, RandomState>,
    /// The names for which the file has no effect, because their user in the registry was removed. Each says whether its
    /// tenant records that, and whether the cluster does.
    removed: papaya::HashMap<(TenantName, Box<str>), [bool; 2], RandomState>,
    pub(super) roles: Roles,
    /// Those of `registry`.
    decoys: Mutex<Decoys>,
    /// Saves the lookup in `registry` for each publish while no user was ever there.
    has_registry: AtomicBool,
    version: AtomicU64,
    /// Counts also the additions of users, which leave `version` as it is.
    pub(super) registry_changes: AtomicU64,
    /// Locked while the users of either source change. It holds the ends of the valid old passwords.
    changing: Mutex<BTreeSet<Ending>>,
}

#[derive(Debug)]
enum Entry {
    User(Arc<Account>),
    /// The user was removed in this version, and the file has one of the same name. Clients that knew only the removed
    /// user's password must not stay as that one.
    Removed(u64),
    /// The name is in [`Accounts::removed`], and has no user in the registry.
    Barred,
}

/// A borrowed key of `registry`.
struct Name<'a>(&'a TenantName, &'a str);

impl Hash for Name<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.0, self.1).hash(state);
    }
}

impl papaya::Equivalent<(TenantName, Box<str>)> for Name<'_> {
    fn equivalent(&self, (tenant, user): &(TenantName, Box<str>)) -> bool {
        self.0 == tenant && self.1 == &**user
    }
}

impl Accounts {
    pub(super) fn new(file: &[User]) -> Self {
        Self {
            file: ArcSwap::from_pointee(Table::new(file, None, FIRST_VERSION)),
            registry: papaya::HashMap::default(),
            removed: papaya::HashMap::default(),
            roles: Roles::default(),
            decoys: Mutex::default(),
            has_registry: AtomicBool::new(false),
            version: AtomicU64::new(FIRST_VERSION),
            registry_changes: AtomicU64::new(0),
            changing: Mutex::default(),
        }
    }

    /// Increases with each change that may concern a connected client.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.file.load().len() == 0 && self.registry.is_empty()
    }

    /// Calls `look` with the user's account, if there is one.
    #[inline]
    pub(super) fn with<T>(
        &self,
        tenant: &TenantName,
        user: &str,
        look: impl FnOnce(&Arc<Account>) -> T,
    ) -> Option<T> {
        if self.has_registry.load(Ordering::Acquire) {
            match self.registry.pin().get(&Name(tenant, user)) {
                Some(Entry::User(account)) => return Some(look(account)),
                Some(Entry::Barred) => return None,
                Some(Entry::Removed(_)) | None => {}
            }
        }
        self.file.load().find(tenant, user).map(look)
    }

    /// Whether this user exists, and has bound client ids. The account for all other names stands for no user here.
    pub(super) fn has_bound_user(&self, tenant: &TenantName, user: &str) -> bool {
        let binds = |account: &Arc<Account>| account.binds_client_id(&self.roles);
        if self.has_registry.load(Ordering::Acquire)
            && let Some(Entry::User(account)) = self.registry.pin().get(&Name(tenant, user))
        {
            return binds(account);
        }
        self.file.load().get(tenant, user).is_some() && self.with(tenant, user, binds) == Some(true)
    }

    /// Calls `look` with each account, also with hidden ones.
    pub(super) fn for_each(&self, mut look: impl FnMut(&Account)) {
        self.file.load().accounts().for_each(|it| look(it));
        for entry in self.registry.pin().values() {
            if let Entry::User(account) = entry {
                look(account);
            }
        }
    }

    pub(super) fn file_user_count(&self, tenant: &TenantName) -> usize {
        let file = self.file.load();
        (file.names(tenant).filter(|user| !self.hides(tenant, user))).count()
    }

    /// Whether the registry has a user of this name, or its removal.
    pub(super) fn hides(&self, tenant: &TenantName, user: &str) -> bool {
        let registry = self.registry.pin();
        matches!(
            registry.get(&Name(tenant, user)),
            Some(Entry::User(_) | Entry::Barred)
        )
    }

    pub(super) fn is_removed(&self, tenant: &str, user: &str) -> bool {
        !self.removed.is_empty()
            && TenantName::new(tenant)
                .is_ok_and(|it| self.removed.pin().contains_key(&Name(&it, user)))
    }

    pub(super) fn set_removed(
        &self,
        tenant: TenantName,
        user: &str,
        by_cluster: bool,
        is_set: bool,
    ) {
        let _changing = self.changing.lock();
        let (key, registry) = ((tenant, Box::<str>::from(user)), self.registry.pin());
        let removed = self.removed.pin();
        let mut records = removed.get(&key).copied().unwrap_or_default();
        records[usize::from(by_cluster)] = is_set;
        let is_removed = records.contains(&true);
        if is_removed {
            removed.insert(key.clone(), records);
        } else {
            removed.remove(&key);
        }
        if matches!(registry.get(&key), Some(Entry::User(_))) {
            return;
        }
        let version = self.version() + 1;
        self.has_registry.store(true, Ordering::Release);
        if is_removed {
            registry.insert(key, Entry::Barred);
        } else if self.file.load().find(&key.0, user).is_some() {
            registry.insert(key, Entry::Removed(version));
        } else {
            registry.remove(&key);
        }
        self.version.store(version, Ordering::Release);
    }

    /// The hashes that each refusal of the tenant computes; none if it has no passwords.
    pub(super) fn decoys_of(&self, tenant: &TenantName) -> Vec<Arc<super::Hash>> {
        let [mut candidates, of_old_passwords] = self.decoys().usual(tenant);
        let [of_file, _] = self.file.load().decoys.usual(tenant);
        candidates.extend(of_file);
        [decoys::choose(candidates), decoys::choose(of_old_passwords)].concat()
    }

    fn decoys(&self) -> MutexGuard<'_, Decoys> {
        self.decoys.lock()
    }

    /// What has changed for a client since this version.
    pub(super) fn review(&self, client: &ClientInfo, version: u64) -> Review {
        let Some(user) = client.user.as_deref() else {
            return Review::Revoked;
        };
        let has_new_roles = |held: Held<'_>| self.roles.has_changed(&client.tenant, held, version);
        let review = self.with(&client.tenant, user, |account| {
            match account.review(client, version) {
                Review::Same if has_new_roles(account.held()) => Review::NewRules,
                review => review,
            }
        });
        match self.registry.pin().get(&Name(&client.tenant, user)) {
            Some(Entry::Removed(since)) if *since > version => Review::Revoked,
            Some(Entry::User(_)) => review.unwrap_or(Review::Revoked),
            _ if (self.file.load()).has_removed(&client.tenant, user, version) => Review::Revoked,
            _ => review.unwrap_or(Review::Revoked),
        }
    }

    pub(super) fn replace_file(&self, users: &[User]) {
        let _changing = self.changing.lock();
        let version = self.version() + 1;
        let table = Table::new(users, Some(&self.file.load()), version);
        self.warn_of_hidden(users);
        self.file.store(Arc::new(table));
        self.version.store(version, Ordering::Release);
    }

    /// `bifrust user --file` asks no node, so only the node can say that a user of the file has no effect.
    fn warn_of_hidden(&self, users: &[User]) {
        let mut hidden = users.iter().filter(|user| {
            TenantName::new(&user.tenant).is_ok_and(|tenant| self.hides(&tenant, &user.name))
        });
        if let Some(first) = hidden.next() {
            tracing::warn!(
                count = hidden.count() + 1,
                first = ?format!("{}/{}", first.tenant, first.name),
                "users of the users file have no effect, because the registry has users of these names or their removal; \
                 `bifrust user add` without --file sets their passwords and rules"
            );
        }
    }

    pub(super) fn change_roles(&self, changes: &[RoleChange]) {
        let _changing = self.changing.lock();
        let version = self.version() + u64::from(!changes.is_empty());
        self.roles.change(changes, version);
        self.version.store(version, Ordering::Release);
    }

    /// Ends the old passwords whose time is over. Each node does that by its own clock, so the registry need not be writable.
    pub(super) fn end_old_passwords(&self, now_seconds: u64) {
        let mut endings = self.changing.lock();
        let version = self.version() + 1;
        let mut has_ended = false;
        while endings.first().is_some_and(|it| it.0 <= now_seconds)
            && let Some((_, tenant, user)) = endings.pop_first()
        {
            self.with(&tenant, &user, |account| {
                self.decoys().remove_old_password(account);
                if let Some(old) = account.old_password() {
                    old.ended_in.store(version, Ordering::Release);
                }
            });
            has_ended = true;
        }
        if has_ended {
            self.version.store(version, Ordering::Release);
        }
    }

    pub(super) fn change_registry(&self, changes: Vec<UserChange>) {
        let now_seconds = wall_ms() / 1000;
        let mut endings = self.changing.lock();
        // New users concern no connected client, so they start no review of all clients.
        let exists = |(tenant, name, _): &UserChange| self.with(tenant, name, |_| ()).is_some();
        let version = self.version() + u64::from(changes.iter().any(exists));
        let (file, registry) = (self.file.load(), self.registry.pin());
        for (tenant, name, user) in changes {
            self.has_registry.store(true, Ordering::Release);
            let old = self.with(&tenant, &name, Arc::clone);
            let account = user.and_then(|it| {
                let extras = Extras {
                    roles: it.roles.as_deref(),
                    old_password: it.old_password.as_ref().filter(|old| old.1 > now_seconds),
                };
                let mut account = Account::new(&it.user, extras, old.as_deref(), version)?;
                // All users of the tenant share the allocation of its name.
                account.tenant = tenant.clone();
                Some(account)
            });
            if let Some(ending) = old.as_deref().and_then(ending_of) {
                endings.remove(&ending);
            }
            endings.extend(account.as_ref().and_then(ending_of));
            let key = (tenant, name.into_boxed_str());
            let replaced = match account {
                Some(account) => {
                    self.decoys().add(&account);
                    registry.insert(key, Entry::User(Arc::new(account)))
                }
                None if self.removed.pin().contains_key(&key) => {
                    registry.insert(key, Entry::Barred)
                }
                None if file.find(&key.0, &key.1).is_some() => {
                    registry.insert(key, Entry::Removed(version))
                }
                None => registry.remove(&key),
            };
            if let Some(Entry::User(account)) = replaced {
                self.decoys().remove(account);
            }
        }
        self.registry_changes.fetch_add(1, Ordering::Release);
        self.version.store(version, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cleared_removal_leaves_nothing_unless_the_file_has_the_name() {
        let (accounts, tenant) = (Accounts::new(&[]), TenantName::new("acme").unwrap());
        accounts.set_removed(tenant.clone(), "bob", false, true);
        assert!(accounts.hides(&tenant, "bob"));
        accounts.set_removed(tenant, "bob", false, false);
        assert!(accounts.registry.is_empty() && accounts.removed.is_empty());
    }
}
