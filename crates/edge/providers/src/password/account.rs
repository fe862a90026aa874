//! One user: its passwords and its compiled rules.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bifrust_model::{ClientInfo, TenantName};
use bifrust_plugin_api::{Action, Granted, Review};

use super::credential::{Credential, OldPassword, Presented};

use crate::acl::Acl;
use crate::rights::Rules;
use crate::roles::{Held, Roles};
use crate::scram::ScramVerifier;
use crate::user_file::{ANY_PASSWORD, OTHER_USERS, User};

/// A node may have millions of accounts, so what few users have is boxed.
#[derive(Debug)]
pub(super) struct Account {
    pub(super) tenant: TenantName,
    pub(super) password: Arc<Credential>,
    old: Option<Box<OldPassword>>,
    /// `None` if the user has no enhanced authentication.
    pub(super) scram: Option<Box<ScramVerifier>>,
    pub(super) rules: Rules,
    /// Whether the user itself binds its client ids, whatever its roles say.
    binds_client_id: bool,
    /// The version of the users in which the latest of its earlier passwords stopped being valid.
    revoked_in: u64,
    /// The version of the users in which the rules for subscriptions last changed.
    subscribe_since: u64,
}

/// What only users of the registry can have.
#[derive(Clone, Copy, Default)]
pub(super) struct Extras<'a> {
    pub(super) roles: Option<&'a [String]>,
    /// The hash of a password that is still valid, and its end in seconds since 1970.
    pub(super) old_password: Option<&'a (String, u64)>,
}

impl Account {
    /// The account that replaces `old` in this version. Users are checked before they are stored. One that is invalid
    /// all the same gets no account, and so is refused.
    pub(super) fn new(
        user: &User,
        extras: Extras<'_>,
        old: Option<&Self>,
        version: u64,
    ) -> Option<Self> {
        let mut acl = user.acl.as_deref().map(Acl::parse).transpose().ok()?;
        if user.name == OTHER_USERS {
            acl = acl.map(Acl::for_any_name);
        }
        let rules = Rules::new(user.publish.as_deref(), user.subscribe.as_deref()).ok()?;
        let rules = rules.with_acl(acl).with_roles(extras.roles);
        let scram = user.scram.as_deref().map(str::parse).transpose().ok()?;
        let earlier: Vec<_> = old.into_iter().flat_map(Self::credentials).collect();
        let old_password = extras.old_password.and_then(|(hash, until)| {
            let credential = Credential::of(&user.name, hash, &earlier)?;

            Some(Box::new(OldPassword {
                credential,
                until: *until,
                ended_in: AtomicU64::new(0),
            }))
        });
        let same_rules = old.filter(|old| old.rules.subscribe_like(&rules));
        let mut account = Self {
            tenant: TenantName::new(&user.tenant).ok()?,
            password: Credential::of(&user.name, &user.password, &earlier)?,
            old: old_password,
            scram: scram.map(Box::new),
            rules,
            binds_client_id: user.bind_client_id == Some(true),
            revoked_in: version,
            subscribe_since: same_rules.map_or(version, |old| old.subscribe_since),
        };
        let is_kept =
            |before: &&Arc<Credential>| account.credentials().any(|it| it.has_password_of(before));
        if let Some(old) = old.filter(|_| earlier.iter().all(is_kept)) {
            account.revoked_in = old.revoked_in();
        }
        Some(account)
    }

    /// Whether the user or one of its roles binds its client ids to its name.
    pub(super) fn binds_client_id(&self, roles: &Roles) -> bool {
        self.binds_client_id || roles.with(&self.tenant, |it| it.binds_client_id(self.held()))
    }

    pub(super) fn accepts_any_password(&self) -> bool {
        &*self.password.text == ANY_PASSWORD
    }

    pub(super) fn has_password(&self) -> bool {
        self.password.cost.is_some()
    }

    /// The old password, as long as it is valid.
    pub(super) fn old_password(&self) -> Option<&OldPassword> {
        self.old.as_deref().filter(|it| it.is_valid())
    }

    /// The valid passwords, the new one first.
    pub(super) fn credentials(&self) -> impl Iterator<Item = &Arc<Credential>> {
        std::iter::once(&self.password).chain(self.old_password().map(|it| &it.credential))
    }

    /// Accepts a client whose password needs no slow hash.
    pub(super) fn admit_known(&self, password: &Presented) -> Option<Granted> {
        let known = (self.credentials()).find(|it| it.is_known(&self.tenant, password));
        known.map(|credential| self.admit(credential))
    }

    /// Accepts a client whose password has matched.
    pub(super) fn admit(&self, credential: &Credential) -> Granted {
        Granted {
            tenant: self.tenant.clone(),
            user: Some(credential.user.clone()),
        }
    }

    fn revoked_in(&self) -> u64 {
        let ended_in = self
            .old
            .as_ref()
            .map(|it| it.ended_in.load(Ordering::Acquire));
        self.revoked_in.max(ended_in.unwrap_or(0))
    }

    pub(super) fn has_acl(&self) -> bool {
        self.rules.have_acl()
    }

    pub(super) fn held(&self) -> Held<'_> {
        self.rules.held()
    }

    pub(super) fn may_receive(&self, client: &ClientInfo, topic: &str) -> bool {
        self.rules.let_receive(client, topic)
    }

    /// What has changed for a client since this version of the users.
    pub(super) fn review(&self, client: &ClientInfo, version: u64) -> Review {
        if self.revoked_in() > version && !self.credentials().any(|it| it.has_admitted(client)) {
            Review::Revoked
        } else if self.subscribe_since > version {
            Review::NewRules
        } else {
            Review::Same
        }
    }

    /// Whether the user may perform the action.
    pub(super) fn allows(&self, roles: &Roles, client: &ClientInfo, action: Action<'_>) -> bool {
        roles.with(&client.tenant, |roles| {
            self.rules.decide(roles, client, action).is_allowed()
        })
    }
}
