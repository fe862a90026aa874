//! One user: its passwords and its compiled rules.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bifrust_model::{ClientInfo, TenantName};
use bifrust_plugin_api::{Action, Granted, Review};

use super::credential::{Credential, OldPassword, Presented};

use crate::acl::{Acl, Direction};
use crate::roles::{Decision, Held, Roles, TenantRoles};
use crate::rules::{RuleSet, is_unnamed};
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
    publish: Option<RuleSet>,
    subscribe: Option<RuleSet>,
    acl: Option<Box<Acl>>,
    /// The names of its topic roles.
    roles: Option<Box<[Box<str>]>>,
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
        let roles: Option<Box<[Box<str>]>> =
            (extras.roles).map(|names| names.iter().map(|it| it.as_str().into()).collect());
        let rules =
            |list: &Option<Vec<String>>| list.as_deref().map(RuleSet::parse).transpose().ok();
        let (publish, subscribe) = (rules(&user.publish)?, rules(&user.subscribe)?);
        let mut acl = user.acl.as_deref().map(Acl::parse).transpose().ok()?;
        if user.name == OTHER_USERS {
            acl = acl.map(Acl::for_any_name);
        }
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
        // Without rules for subscribing, the other lists decide whether subscribing is the unnamed direction.
        let is_one_sided = user.publish.is_some() && acl.is_none();
        let same_rules = old.filter(|old| {
            let was_one_sided = old.publish.is_some() && old.acl.is_none();
            // An `acl` allows subscriptions that the default roles may not allow.
            (old.subscribe == subscribe && old.roles == roles && old.has_acl() == acl.is_some())
                && (subscribe.is_some() || was_one_sided == is_one_sided)
        });
        let mut account = Self {
            tenant: TenantName::new(&user.tenant).ok()?,
            password: Credential::of(&user.name, &user.password, &earlier)?,
            old: old_password,
            scram: scram.map(Box::new),
            publish,
            subscribe,
            acl: acl.map(Box::new),
            roles,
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

    /// Whether neither a rule of the user nor a role limits the direction of the action.
    pub(super) fn is_open(&self, roles: &Roles, action: Action<'_>) -> bool {
        let has_list = match action {
            Action::Publish { .. } => self.publish.is_some(),
            Action::Subscribe { .. } => self.subscribe.is_some(),
            Action::Unsubscribe { .. } => true,
        };
        !(has_list || self.acl.is_some() || self.roles.is_some())
            && roles.with(&self.tenant, |it| it.defaults().is_empty())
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
