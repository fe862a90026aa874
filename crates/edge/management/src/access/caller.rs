//! Who sends a request, and in which role.

#[cfg(test)]
mod tests;

use bifrust_formats::fields::Time;
use bifrust_formats::types::Role;
use bifrust_model::{TenantName, TenantNumber};
use bifrust_registry::{ApiKey, Author, Change, Item, Registry, Target, TenantStatus};
use sha2::{Digest as _, Sha256};

use crate::access::holder::{Account, Holder};
use crate::access::login::{LIFETIME_SECONDS, Login};
use crate::error::{Error, ErrorKind};

/// An authenticated caller.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The name of the API key, `oidc:NAME`, or `uid:N`.
    pub name: String,
    /// What the caller may do.
    pub role: Role,
    /// The only tenant that the caller may manage.
    pub tenant: Option<TenantName>,
    /// The hash of the key's secret; `None` for a local administrator and for single sign-on.
    pub key: Option<[u8; 32]>,
    /// `ISSUER#SUB`, for a caller of single sign-on.
    pub person: Option<String>,
    /// When the access token of the request stops working, if it has one.
    pub token_end: Option<Time>,
    /// When the key stops working; `None` for never.
    expires_at: Option<Time>,
    /// The login that the request came with.
    pub login: Option<Login>,
}

impl Caller {
    /// Root, or the user that the node runs as.
    pub fn local(user: u32) -> Self {
        Self {
            name: format!("uid:{user}"),
            role: Role::Admin,
            tenant: None,
            key: None,
            person: None,
            token_end: None,
            expires_at: None,
            login: None,
        }
    }

    /// A person or program that the issuer has confirmed.
    pub(super) fn of_person(
        person: String,
        name: String,
        role: Role,
        tenant: Option<TenantName>,
    ) -> Self {
        Self {
            name,
            role,
            tenant,
            key: None,
            person: Some(person),
            token_end: None,
            expires_at: None,
            login: None,
        }
    }

    /// Whether it is root or the node's user, who need no credentials.
    pub fn is_local(&self) -> bool {
        self.key.is_none() && self.person.is_none()
    }

    /// The caller as the subject of a sentence.
    pub fn in_words(&self) -> String {
        match self.person {
            Some(_) => self.name.clone(),
            None => format!("the key {}", self.name),
        }
    }

    /// Its name in the audit log. That has its tenant, because a tenant's admin can give a key the name of any other key.
    pub fn full_name(&self) -> String {
        match &self.tenant {
            Some(tenant) => format!("{tenant}/{}", self.name),
            None => self.name.clone(),
        }
    }

    fn of(target: Target, key: &ApiKey) -> Self {
        Self {
            name: target.name,
            role: key.role.into(),
            tenant: target.tenant,
            key: Some(key.hash),
            person: None,
            token_end: None,
            expires_at: key.expires_at.map(Time),
            login: None,
        }
    }

    /// The caller whose secret has this hash; `None` if no valid key has it.
    fn with_hash(registry: &Registry, hash: &[u8; 32], now: Time) -> Option<Self> {
        let (target, key) = registry.key(hash)?;
        let is_valid = key.expires_at.is_none_or(|at| now.0 < at);
        is_valid.then(|| Self::of(target, &key))
    }

    /// The caller of a login, with no more rights than its key has now. `None` if the key or the tenant is gone.
    pub fn of_login(registry: &Registry, login: Login, now: Time) -> Option<Self> {
        let tenant = match &login.tenant {
            Some((name, number)) => {
                let name = TenantName::new(name).ok()?;
                registry.known(&name).filter(|it| it.number.0 == *number)?;
                Some(name)
            }
            None => None,
        };
        let mut caller = Self {
            name: login.name.clone(),
            role: login.role,
            tenant,
            key: login.key,
            person: login.person.clone(),
            token_end: None,
            expires_at: None,
            login: None,
        };
        if let Some(hash) = &login.key {
            let key = Self::with_hash(registry, hash, now).filter(|key| key.reaches(&caller))?;
            (caller.role, caller.expires_at) = (key.role.min(login.role), key.expires_at);
        }
        caller.login = Some(login);
        Some(caller)
    }

    /// A new login with the rights of this caller. `tenant` is the number of its tenant.
    pub fn into_login(self, tenant: Option<TenantNumber>, Time(now): Time) -> Login {
        Login {
            key: self.key,
            name: self.name,
            role: self.role,
            tenant: self
                .tenant
                .zip(tenant)
                .map(|(name, number)| (name.to_string(), number.0)),
            expires_at: now,
            ends_at: self.token_end.map_or(now + LIFETIME_SECONDS, |end| end.0),
            needs_prefix: false,
            person: self.person,
            refresh_token: None,
            renew_after: None,
        }
    }

    /// Whether this caller may manage all tenants that the other one may.
    fn reaches(&self, other: &Self) -> bool {
        self.tenant.is_none() || self.tenant == other.tenant
    }

    /// The room of the registry that the caller may use.
    pub fn author(&self) -> Author {
        match self.tenant {
            Some(_) => Author::Tenant,
            None => Author::Operator,
        }
    }

    /// The caller with the rights that it has now. Fails if its key or its tenant was deleted.
    pub fn present(&self, registry: &Registry, now: Time) -> Result<Self, Error> {
        let present = match (&self.login, &self.key) {
            (Some(login), _) => Self::of_login(registry, login.clone(), now),
            (None, Some(hash)) => Self::with_hash(registry, hash, now),
            (None, None) => Some(self.clone()),
        };
        present.ok_or(UNKNOWN_KEY)
    }

    /// Fails if the caller has lost the right to a change since the guard saw it. For requests that have waited.
    pub fn confirm(&self, registry: &Registry, now: Time) -> Result<(), Error> {
        self.confirm_key(registry, now)?;
        self.check_active(registry)
    }

    /// Like [`Self::confirm`], for a change that a suspended tenant may make too.
    pub(crate) fn confirm_key(&self, registry: &Registry, now: Time) -> Result<(), Error> {
        let present = self.present(registry, now)?;
        if present.role < self.role || !present.reaches(self) {
            return Err(Error::forbidden(format!(
                "the rights of the key {} changed during this request; send it again",
                self.name
            )));
        }
        Ok(())
    }

    /// Fails if the caller's tenant is suspended or deleted.
    pub fn check_active(&self, registry: &Registry) -> Result<(), Error> {
        let Some(name) = &self.tenant else {
            return Ok(());
        };
        let tenant = registry.known(name);
        match tenant.map(|it| registry.tenant_status(it.number)) {
            Some(TenantStatus::Active) => Ok(()),
            Some(TenantStatus::Suspended) => Err(Error::forbidden(format!(
                "the tenant {name} is suspended, so its keys can only read, and delete keys, sinks and traces"
            ))),
            Some(TenantStatus::Deleted) | None => Err(UNKNOWN_KEY),
        }
    }

    /// Fails if the change gives a key rights for a time at which the caller has none.
    pub fn check_grant(&self, change: &Change, now: Time) -> Result<(), Error> {
        let (Some(Time(own_end)), Some(Item::Key(new))) = (self.expires_at, &change.after) else {
            return Ok(());
        };
        let end = |key: &ApiKey| key.expires_at.unwrap_or(u64::MAX);
        let adds_nothing = matches!(&change.before, Some(Item::Key(old))
            if old.hash == new.hash && old.role >= new.role && end(old) >= end(new));
        if end(new) <= own_end || adds_nothing {
            return Ok(());
        }
        Err(Error::forbidden(format!(
            "the {} would last longer than the key {} of this request, which expires in {} seconds; let it expire \
             before then (`--expires`, expires_in_seconds, or expires_at in a document), or use a key that lasts longer",
            change.target,
            self.name,
            own_end.saturating_sub(now.0)
        )))
    }
}

/// The answer to a key that is not valid.
pub const UNKNOWN_KEY: Error = Error::fixed(
    ErrorKind::Unauthenticated,
    "this API key is unknown, deleted or expired",
);

/// The caller that has this secret; `None` if no valid key has it.
pub fn find(registry: &Registry, secret: &str) -> Option<Caller> {
    let hash = Sha256::digest(secret).into();
    Caller::with_hash(registry, &hash, Time::now())
}

impl Account {
    /// `None` for local administrators, whose requests have no limits.
    pub fn of(caller: &Caller) -> Option<Self> {
        match (&caller.tenant, &caller.person) {
            (Some(tenant), _) => Some(Self::Tenant(tenant.clone())),
            (None, Some(person)) => Some(Self::Person(person.clone())),
            (None, None) => caller.key.map(|_| Self::Key(caller.name.clone())),
        }
    }
}

impl Holder {
    /// The holder whose share the caller uses.
    pub fn of(caller: &Caller) -> Self {
        Account::of(caller).map_or(Self::Administrators, Self::Account)
    }
}
