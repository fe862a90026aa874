//! A snapshot of the users file.

use std::sync::{Arc, LazyLock, OnceLock};

use ahash::RandomState;
use argon2::password_hash::phc::PasswordHash;
use bifrust_model::{ClientInfo, TenantName};
use bifrust_plugin_api::{Action, Review};
use hashbrown::HashMap;

use crate::rules::AccessRule;
use crate::scram::ScramVerifier;
use crate::user_file::User;

/// The hash for checking unknown users while the table is empty. No known password matches it.
static UNKNOWN: LazyLock<PasswordHash> = LazyLock::new(|| {
    PasswordHash::new(
        "$argon2id$v=19$m=19456,t=2,p=1$bm9ib2R5a25vd3NpdA$\
         AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA",
    )
    .expect("the literal is a PHC string")
});

/// All users by tenant and name.
#[derive(Debug, Default)]
pub(super) struct Table {
    tenants: HashMap<TenantName, HashMap<Box<str>, Arc<Account>, RandomState>, RandomState>,
    any_hash: Option<PasswordHash>,
    len: usize,
}

/// One user.
#[derive(Debug)]
pub(super) struct Account {
    pub(super) tenant: TenantName,
    pub(super) hash: PasswordHash,
    text: String,
    /// The keyed hash of the verified password.
    verified: OnceLock<blake3::Hash>,
    /// `None` if the user has no enhanced authentication.
    pub(super) scram: Option<ScramVerifier>,
    publish: Option<Vec<AccessRule>>,
    subscribe: Option<Vec<AccessRule>>,
    /// The version of the table in which the password last changed.
    password_since: u64,
    /// The version of the table in which the rules for subscriptions last changed.
    subscribe_since: u64,
}

impl Table {
    /// Creates a table of valid users. Users whose stored hash is the same as in `before` keep
    /// their cached password.
    pub(super) fn new(users: &[User], before: Option<&Self>, version: u64) -> Self {
        let mut table = Self::default();
        for user in users {
            let Ok(tenant) = TenantName::new(&user.tenant) else {
                continue;
            };
            let old = before.and_then(|before| before.find(&tenant, &user.name));
            let Some(account) = Account::new(user, old.map(Arc::as_ref), version) else {
                continue;
            };
            table.any_hash.get_or_insert_with(|| account.hash.clone());
            let account = Arc::new(account);
            let names = table.tenants.entry(tenant).or_default();
            if names.insert(user.name.as_str().into(), account).is_none() {
                table.len += 1;
            }
        }
        table
    }

    pub(super) fn find(&self, tenant: &TenantName, user: &str) -> Option<&Arc<Account>> {
        self.tenants.get(tenant)?.get(user)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// A hash that takes as long to check as that of a real user.
    pub(super) fn any_hash(&self) -> PasswordHash {
        self.any_hash.as_ref().unwrap_or(&UNKNOWN).clone()
    }
}

fn rules(texts: &Option<Vec<String>>) -> Result<Option<Vec<AccessRule>>, ()> {
    texts
        .as_ref()
        .map(|texts| texts.iter().map(|text| text.parse()).collect())
        .transpose()
        .map_err(|_: crate::rules::AccessRuleError| ())
}

impl Account {
    /// The account that replaces `old` in this version. Users are checked before they are stored. One that is invalid
    /// all the same gets no account, and so is refused.
    pub(super) fn new(user: &User, old: Option<&Self>, version: u64) -> Option<Self> {
        let subscribe = rules(&user.subscribe).ok()?;
        let same_password = old.filter(|old| old.text == user.password);
        let same_rules = old.filter(|old| old.subscribe == subscribe);
        Some(Self {
            tenant: TenantName::new(&user.tenant).ok()?,
            hash: super::check_hash(&user.password).ok()?,
            text: user.password.clone(),
            verified: same_password.map_or_else(OnceLock::new, |old| old.verified.clone()),
            scram: user.scram.as_deref().map(str::parse).transpose().ok()?,
            publish: rules(&user.publish).ok()?,
            subscribe,
            password_since: same_password.map_or(version, |old| old.password_since),
            subscribe_since: same_rules.map_or(version, |old| old.subscribe_since),
        })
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
    pub(super) fn allows(&self, client: &ClientInfo, action: Action<'_>) -> bool {
        match action {
            Action::Publish { topic, .. } => self
                .publish
                .as_ref()
                .is_none_or(|rules| rules.iter().any(|rule| rule.allows_topic(client, topic))),
            Action::Subscribe { filter, .. } => self
                .subscribe
                .as_ref()
                .is_none_or(|rules| rules.iter().any(|rule| rule.allows_filter(client, filter))),
            Action::Unsubscribe { .. } => true,
        }
    }
}
