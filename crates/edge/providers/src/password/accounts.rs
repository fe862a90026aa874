//! The users from both sources. A user in the registry hides the one of the same name in the users file.

use std::hash::{Hash, Hasher};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ahash::RandomState;
use arc_swap::ArcSwap;
use bifrust_model::{ClientInfo, TenantName};
use bifrust_plugin_api::Review;

use super::decoys::{self, Decoys};
use super::table::{Account, Table};
use crate::roles::{Held, RoleChange, Roles};
use crate::user_file::User;

/// The version of the users that are read at the start.
const FIRST_VERSION: u64 = 1;

/// A user of the registry has changed: its tenant and name, and unless it was removed, the user with the names of its roles.
pub type UserChange = (TenantName, String, Option<(User, Option<Vec<String>>)>);

#[derive(Debug)]
pub(super) struct Accounts {
    pub(super) file: ArcSwap<Table>,
    registry: papaya::HashMap<(TenantName, Box<str>), Entry, RandomState>,
    pub(super) roles: Roles,
    /// Those of `registry`.
    decoys: Mutex<Decoys>,
    /// Saves the lookup in `registry` for each publish while no user was ever there.
    has_registry: AtomicBool,
    version: AtomicU64,
    /// Locked while the users of either source change.
    changing: Mutex<()>,
}

#[derive(Debug)]
enum Entry {
    User(Arc<Account>),
    /// The user was removed in this version, and the file has one of the same name. Clients that knew only the removed
    /// user's password must not stay as that one.
    Removed(u64),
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
            roles: Roles::default(),
            decoys: Mutex::default(),
            has_registry: AtomicBool::new(false),
            version: AtomicU64::new(FIRST_VERSION),
            changing: Mutex::new(()),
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
        if self.has_registry.load(Ordering::Acquire)
            && let Some(Entry::User(account)) = self.registry.pin().get(&Name(tenant, user))
        {
            return Some(look(account));
        }
        self.file.load().find(tenant, user).map(look)
    }

    pub(super) fn file_user_count(&self, tenant: &TenantName) -> usize {
        let (file, registry) = (self.file.load(), self.registry.pin());
        let is_hidden =
            |user: &str| matches!(registry.get(&Name(tenant, user)), Some(Entry::User(_)));
        file.names(tenant).filter(|user| !is_hidden(user)).count()
    }

    /// The hashes that each refusal of the tenant computes; none if it has no passwords.
    pub(super) fn decoys_of(&self, tenant: &TenantName) -> Vec<Arc<super::Hash>> {
        let mut candidates = self.decoys().usual(tenant);
        candidates.extend(self.file.load().decoys.usual(tenant));
        decoys::choose(candidates)
    }

    fn decoys(&self) -> MutexGuard<'_, Decoys> {
        self.decoys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What has changed for a client since this version.
    pub(super) fn review(&self, client: &ClientInfo, version: u64) -> Review {
        let Some(user) = client.user.as_deref() else {
            return Review::Revoked;
        };
        let has_new_roles =
            |held: Held<'_>| (self.roles).with(&client.tenant, |it| it.has_changed(held, version));
        let review = self.with(&client.tenant, user, |account| {
            match account.review(version) {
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
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let version = self.version() + 1;
        let table = Table::new(users, Some(&self.file.load()), version);
        self.warn_of_hidden(users);
        self.file.store(Arc::new(table));
        self.version.store(version, Ordering::Release);
    }

    /// `bifrust user --file` asks no node, so only the node can say that a user of the file has no effect.
    fn warn_of_hidden(&self, users: &[User]) {
        let registry = self.registry.pin();
        let mut hidden = users.iter().filter(|user| {
            TenantName::new(&user.tenant).is_ok_and(|tenant| {
                matches!(
                    registry.get(&Name(&tenant, &user.name)),
                    Some(Entry::User(_))
                )
            })
        });
        if let Some(first) = hidden.next() {
            tracing::warn!(
                count = hidden.count() + 1,
                first = ?format!("{}/{}", first.tenant, first.name),
                "users of the users file have no effect, because users in the registry hide them"
            );
        }
    }

    pub(super) fn change_roles(&self, changes: &[RoleChange]) {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let version = self.version() + u64::from(!changes.is_empty());
        self.roles.change(changes, version);
        self.version.store(version, Ordering::Release);
    }

    pub(super) fn change_registry(&self, changes: Vec<UserChange>) {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        // New users concern no connected client, so they start no review of all clients.
        let exists = |(tenant, name, _): &UserChange| self.with(tenant, name, |_| ()).is_some();
        let version = self.version() + u64::from(changes.iter().any(exists));
        let (file, registry) = (self.file.load(), self.registry.pin());
        let (mut lifted, mut first_lifted) = (0_usize, None);
        for (tenant, name, user) in changes {
            self.has_registry.store(true, Ordering::Release);
            let old = self.with(&tenant, &name, Arc::clone);
            let account = user.and_then(|(user, roles)| {
                Account::new(&user, roles.as_deref(), old.as_deref(), version)
            });
            if let Some((account, hidden)) = account.as_ref().zip(file.get(&tenant, &name))
                && account.lifts_rules_of(hidden)
            {
                lifted += 1;
                first_lifted.get_or_insert_with(|| format!("{tenant}/{name}"));
            }
            let key = (tenant, name.into_boxed_str());
            let replaced = match account {
                Some(account) => {
                    self.decoys().add(&account);
                    registry.insert(key, Entry::User(Arc::new(account)))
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
        if let Some(first) = first_lifted {
            tracing::warn!(
                count = lifted,
                ?first,
                "users in the registry hide users of the users file, and lack their topic rules; `bifrust user list` \
                 shows their rights"
            );
        }
        self.version.store(version, Ordering::Release);
    }
}
