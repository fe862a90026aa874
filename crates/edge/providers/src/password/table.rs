//! A snapshot of the users file.

use std::sync::{Arc, LazyLock, OnceLock};

use ahash::RandomState;
use bifrust_model::{ClientInfo, TenantName};
use bifrust_plugin_api::{Action, Review};
use hashbrown::HashMap;

use super::decoys::Decoys;
use super::hash::Hash;
use super::listing::Listing;
use super::weak::is_replacement;
use crate::acl::{Acl, Direction};
use crate::roles::{Decision, Held, Roles, TenantRoles};
use crate::rules::{RuleSet, is_unnamed};
use crate::scram::ScramVerifier;
use crate::user_file::{ANY_PASSWORD, OTHER_USERS, User};

/// Number of versions for which a table remembers a removed user. Its clients are reviewed long before that.
const REMOVED_VERSIONS: u64 = 1000;

/// The hash for checking unknown users while the table is empty. No known password matches it.
static UNKNOWN: LazyLock<Arc<Hash>> = LazyLock::new(|| {
    Hash::argon2id(
        "$argon2id$v=19$m=19456,t=2,p=1$bm9ib2R5a25vd3NpdA$\
         AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA",
    )
    .map(Arc::new)
    .expect("the literal is a PHC string")
});

/// All users by tenant and name.
#[derive(Debug, Default)]
pub(super) struct Table {
    tenants: HashMap<TenantName, HashMap<Box<str>, Arc<Account>, RandomState>, RandomState>,
    /// Removed users whose names now lead to [`OTHER_USERS`], with the version of the removal.
    removed: HashMap<(TenantName, Box<str>), u64, RandomState>,
    pub(super) decoys: Decoys,
    pub(super) listing: Listing,
    any_hash: Option<Arc<Hash>>,
    len: usize,
}

/// One user.
#[derive(Debug)]
pub(super) struct Account {
    pub(super) tenant: TenantName,
    /// `None` if the user has no password.
    pub(super) hash: Option<Hash>,
    pub(super) text: String,
    /// The keyed hash of the verified password.
    verified: OnceLock<blake3::Hash>,
    /// `None` if the user has no enhanced authentication.
    pub(super) scram: Option<ScramVerifier>,
    publish: Option<RuleSet>,
    subscribe: Option<RuleSet>,
    acl: Option<Acl>,
    /// The names of its topic roles. Only users of the registry can name any.
    roles: Option<Box<[Box<str>]>>,
    /// The version of the table in which the password last changed.
    password_since: u64,
    /// The version of the table in which the rules for subscriptions last changed.
    subscribe_since: u64,
}

impl Table {
    /// Creates a table of valid users. Users whose stored hash is the same as in `before` keep
    /// their cached password.
    pub(super) fn new(users: &[User], before: Option<&Self>, version: u64) -> Self {
        let mut table = Self {
            listing: Listing::new(users),
            ..Self::default()
        };
        for user in users {
            let Ok(tenant) = TenantName::new(&user.tenant) else {
                continue;
            };
            let old = before.and_then(|before| before.find(&tenant, &user.name));
            let Some(account) = Account::new(user, None, old.map(Arc::as_ref), version) else {
                continue;
            };
            if table.any_hash.is_none() {
                table.any_hash = account.hash.clone().map(Arc::new);
            }
            table.decoys.add(&account);
            let account = Arc::new(account);
            let names = table.tenants.entry(tenant).or_default();
            if names.insert(user.name.as_str().into(), account).is_none() {
                table.len += 1;
            }
        }
        if let Some(before) = before {
            table.note_removals(before, version);
        }
        table
    }

    fn note_removals(&mut self, before: &Self, version: u64) {
        self.removed.clone_from(&before.removed);
        (self.removed).retain(|_, since| *since + REMOVED_VERSIONS > version);
        for (tenant, old) in &before.tenants {
            let Some(names) = self
                .tenants
                .get(tenant)
                .filter(|names| names.contains_key(OTHER_USERS))
            else {
                continue;
            };
            for name in old.keys().filter(|name| !names.contains_key(*name)) {
                self.removed.insert((tenant.clone(), name.clone()), version);
            }
        }
    }

    /// Whether the user was removed after this version. Its clients must not stay with the rights of [`OTHER_USERS`].
    pub(super) fn has_removed(&self, tenant: &TenantName, user: &str, version: u64) -> bool {
        !self.removed.is_empty()
            && (self.removed.get(&(tenant.clone(), Box::from(user))))
                .is_some_and(|since| *since > version)
    }

    /// The user's own account.
    pub(super) fn get(&self, tenant: &TenantName, user: &str) -> Option<&Arc<Account>> {
        self.tenants.get(tenant)?.get(user)
    }

    /// The user's own account, or else the tenant's account for all other names.
    pub(super) fn find(&self, tenant: &TenantName, user: &str) -> Option<&Arc<Account>> {
        let names = self.tenants.get(tenant)?;
        let others = || {
            names
                .get(OTHER_USERS)
                .filter(|account| account.hash.is_none())
        };
        names.get(user).or_else(others)
    }

    pub(super) fn names(&self, tenant: &TenantName) -> impl Iterator<Item = &str> {
        let names = self.tenants.get(tenant).into_iter().flatten();
        names.map(|(name, _)| &**name)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// A hash that takes as long to check as that of a real user, for tenants without passwords.
    pub(super) fn any_hash(&self) -> Arc<Hash> {
        self.any_hash.as_ref().unwrap_or(&UNKNOWN).clone()
    }
}

impl Account {
    /// The account that replaces `old` in this version. Users are checked before they are stored. One that is invalid
    /// all the same gets no account, and so is refused.
    pub(super) fn new(
        user: &User,
        roles: Option<&[String]>,
        old: Option<&Self>,
        version: u64,
    ) -> Option<Self> {
        let roles: Option<Box<[Box<str>]>> =
            roles.map(|names| names.iter().map(|it| it.as_str().into()).collect());
        let subscribe = user
            .subscribe
            .as_deref()
            .map(RuleSet::parse)
            .transpose()
            .ok()?;
        let acl = user.acl.as_deref().map(Acl::parse).transpose().ok()?;
        let hash = user.hash().map(Hash::parse).transpose().ok()?;
        let same_hash = old.filter(|old| old.text == user.password);
        let replaced = |old: &&Self| hash.as_ref().is_some_and(|new| is_replacement(new, old));
        let same_password = same_hash.or_else(|| old.filter(replaced));
        // Without rules for subscribing, the other lists decide whether subscribing is the unnamed direction.
        let is_one_sided = user.publish.is_some() && acl.is_none();
        let same_rules = old.filter(|old| {
            let was_one_sided = old.publish.is_some() && old.acl.is_none();
            // An `acl` allows subscriptions that the default roles may not allow.
            (old.subscribe == subscribe && old.roles == roles && old.has_acl() == acl.is_some())
                && (subscribe.is_some() || was_one_sided == is_one_sided)
        });
        Some(Self {
            tenant: TenantName::new(&user.tenant).ok()?,
            hash,
            text: user.password.clone(),
            verified: same_hash.map_or_else(OnceLock::new, |old| old.verified.clone()),
            scram: user.scram.as_deref().map(str::parse).transpose().ok()?,
            publish: user
                .publish
                .as_deref()
                .map(RuleSet::parse)
                .transpose()
                .ok()?,
            subscribe,
            acl: if user.name == OTHER_USERS {
                acl.map(Acl::for_any_name)
            } else {
                acl
            },
            roles,
            password_since: same_password.map_or(version, |old| old.password_since),
            subscribe_since: same_rules.map_or(version, |old| old.subscribe_since),
        })
    }

    pub(super) fn accepts_any_password(&self) -> bool {
        self.text == ANY_PASSWORD
    }

    pub(super) fn has_acl(&self) -> bool {
        self.acl.is_some()
    }

    pub(super) fn held(&self) -> Held<'_> {
        Held {
            names: self.roles.as_deref(),
            empty_lists: [&self.publish, &self.subscribe]
                .map(|list| list.as_ref().is_some_and(|it| it.len() == 0)),
        }
    }

    /// What the user's roles and its own lists say together; `None` if no role applies.
    pub(super) fn decide<'a>(
        &'a self,
        roles: &'a TenantRoles,
        client: &ClientInfo,
        action: Action<'_>,
    ) -> Option<Decision<'a>> {
        roles.decide(self.held(), client, action, || {
            // Without a list and named roles, the `acl` holds the user's own rules. The callers check it.
            let is_left_to_acl = self.has_acl() && self.roles.is_none();
            self.list_allows(client, action).unwrap_or(is_left_to_acl)
        })
    }

    /// An `acl` and roles name both directions, because they deny what they do not allow.
    pub(super) fn is_unnamed(&self, action: Action<'_>) -> bool {
        self.acl.is_none()
            && self.roles.is_none()
            && is_unnamed(self.publish.as_ref(), self.subscribe.as_ref(), action)
    }

    /// Whether this account has no rules for a direction in which the hidden one has some.
    pub(super) fn lifts_rules_of(&self, hidden: &Self) -> bool {
        let limited = |it: &Self| {
            [&it.publish, &it.subscribe]
                .map(|own| own.is_some() || it.acl.is_some() || it.roles.is_some())
        };
        std::iter::zip(limited(self), limited(hidden)).any(|(own, other)| other && !own)
    }

    pub(super) fn may_receive(&self, client: &ClientInfo, topic: &str) -> bool {
        (self.acl.as_ref()).is_none_or(|acl| acl.allows(client, Direction::Read, topic))
    }

    /// Whether this password was verified before. The comparison takes constant time.
    pub(super) fn is_verified(&self, fingerprint: &blake3::Hash) -> bool {
        self.verified.get() == Some(fingerprint)
    }

    /// Caches a verified password.
    pub(super) fn set_verified(&self, fingerprint: blake3::Hash) {
        let _ = self.verified.set(fingerprint); // there already: only one password is right
    }

    /// What has changed since this version of the table.
    pub(super) fn review(&self, version: u64) -> Review {
        if self.password_since > version {
            Review::Revoked
        } else if self.subscribe_since > version {
            Review::NewRules
        } else {
            Review::Same
        }
    }

    /// Whether the user may perform the action.
    pub(super) fn allows(&self, roles: &Roles, client: &ClientInfo, action: Action<'_>) -> bool {
        let by_roles = roles.with(&client.tenant, |roles| {
            self.decide(roles, client, action).map(Decision::is_allowed)
        });
        by_roles.or_else(|| self.list_allows(client, action)) != Some(false)
            && self.acl_allows(client, action)
    }

    /// What the user's own list for the action says; `None` if the user has no such list.
    fn list_allows(&self, client: &ClientInfo, action: Action<'_>) -> Option<bool> {
        match action {
            Action::Publish { topic, .. } => Some(self.publish.as_ref()?.covers(client, topic)),
            Action::Subscribe { filter, .. } => {
                Some(self.subscribe.as_ref()?.covers(client, filter))
            }
            Action::Unsubscribe { .. } => None,
        }
    }

    /// An `acl` limits publishes here. For a subscriber it limits each message instead.
    pub(super) fn acl_allows(&self, client: &ClientInfo, action: Action<'_>) -> bool {
        match (&self.acl, action) {
            (Some(acl), Action::Publish { topic, .. }) => {
                acl.allows(client, Direction::Write, topic)
            }
            _ => true,
        }
    }
}
