//! Topic roles: named sets of topic rules that users and the devices of authorities share.
//!
//! A user or an authority stores only the names of its roles. Each node compiles a role once, and each check looks the
//! role up by its name, so a change of a role costs the same for one user as for 100,000.

mod condition;
mod decision;
mod pattern;
mod role;
mod rule;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ahash::RandomState;
use bifrust_model::{ClientInfo, TenantName};
use bifrust_plugin_api::Action;
use parking_lot::Mutex;

pub use self::decision::Decision;
pub use self::role::{ROLE_RULES_MAX, TopicRole};
pub use self::rule::{RoleRule, quote_rule_word};

/// Maximum number of tenants that are remembered after they have lost their last role.
const EMPTIED_MAX: usize = 1_024;

/// A role has changed: its tenant and name, and the role unless it was deleted.
pub type RoleChange = (TenantName, String, Option<Arc<TopicRole>>);

/// The fields of a user or an authority that decide how roles apply to its clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct Held<'a> {
    /// The roles that the user or authority names. The tenant's default roles apply in addition.
    pub names: Option<&'a [Box<str>]>,
    /// Whether its own `publish` list, and its own `subscribe` list, is present and empty.
    pub empty_lists: [bool; 2],
}

impl Held<'_> {
    /// An empty list is how an admin says "nothing", so the default roles can then only deny.
    fn gains_from_defaults(self, action: Action<'_>) -> bool {
        let direction = usize::from(matches!(action, Action::Subscribe { .. }));
        !self.empty_lists[direction] && self.names.is_none_or(|names| !names.is_empty())
    }
}

/// The roles of one tenant at one moment.
#[derive(Clone, Debug, Default)]
pub struct TenantRoles {
    /// Each role with the version in which it last changed.
    by_name: BTreeMap<Box<str>, (Arc<TopicRole>, u64)>,
    defaults: Vec<Box<str>>,
    /// The version in which `defaults` last changed.
    defaults_since: u64,
}

/// The roles of a client to which none apply.
pub(crate) static NO_ROLES: TenantRoles = TenantRoles {
    by_name: BTreeMap::new(),
    defaults: Vec::new(),
    defaults_since: 0,
};

impl TenantRoles {
    /// The names of the roles that apply to all users and authorities.
    pub fn defaults(&self) -> &[Box<str>] {
        &self.defaults
    }

    /// What the client's roles say about an action; [`Decision::NoRule`] if they neither allow nor deny it.
    #[inline]
    pub(crate) fn decide<'a>(
        &'a self,
        held: Held<'a>,
        client: &ClientInfo,
        action: Action<'_>,
    ) -> Decision<'a> {
        let (named, gains) = (
            held.names.unwrap_or_default(),
            held.gains_from_defaults(action),
        );
        let defaults = self.defaults.iter().map(|name| (name, gains));
        let mut allowed = None;
        for (name, may_allow) in named.iter().map(|name| (name, true)).chain(defaults) {
            // The missing role may have denied what another one allows.
            let Some((role, _)) = self.by_name.get(name) else {
                return Decision::MissingRole(name);
            };
            match role.decide(name, client, action) {
                Some(denial) if !denial.is_allowed() => return denial,
                decision => allowed = allowed.or_else(|| decision.filter(|_| may_allow)),
            }
        }
        let defaults = if gains { &self.defaults[..] } else { &[] };
        allowed.unwrap_or(Decision::NoRule(named, defaults))
    }

    /// Whether the client has a role whose permissions count in the direction of the action.
    pub(crate) fn may_allow(&self, held: Held<'_>, action: Action<'_>) -> bool {
        held.names.is_some_and(|names| !names.is_empty())
            || (!self.defaults.is_empty() && held.gains_from_defaults(action))
    }

    /// Whether a named role or a default role binds client ids to user names.
    pub fn binds_client_id(&self, held: Held<'_>) -> bool {
        let mut names = held.names.unwrap_or_default().iter().chain(&self.defaults);
        names.any(|name| {
            self.by_name
                .get(name)
                .is_some_and(|it| it.0.binds_client_id())
        })
    }

    /// Whether the role exists, and the client names it or gains from it as a default role.
    pub fn has_role(&self, held: Held<'_>, role: &str) -> bool {
        let defaults = self
            .defaults
            .iter()
            .filter(|_| held.names.is_none_or(|names| !names.is_empty()));
        let mut names = held.names.unwrap_or_default().iter().chain(defaults);
        self.by_name.contains_key(role) && names.any(|name| **name == *role)
    }

    /// Whether a client may have lost rights after this version.
    fn has_changed(&self, held: Held<'_>, version: u64) -> bool {
        let is_newer = |name| (self.by_name.get(name)).is_none_or(|(_, since)| *since > version);
        let named = held.names.unwrap_or_default();
        self.defaults_since > version || named.iter().chain(&self.defaults).any(is_newer)
    }

    fn set(&mut self, name: &str, role: Option<Arc<TopicRole>>, version: u64) {
        match role {
            Some(role) => self.by_name.insert(name.into(), (role, version)),
            None => self.by_name.remove(name),
        };
        let defaults = self.by_name.iter().filter(|(_, it)| it.0.is_default());
        let defaults: Vec<_> = defaults.map(|(name, _)| name.clone()).collect();
        if defaults != self.defaults {
            (self.defaults, self.defaults_since) = (defaults, version);
        }
    }
}

/// The roles of all tenants. Lookups take no lock, and only one thread at a time may make changes.
#[derive(Debug, Default)]
pub struct Roles {
    tenants: papaya::HashMap<TenantName, Arc<TenantRoles>, RandomState>,
    /// Stands for each tenant without roles.
    none: Arc<TenantRoles>,
    /// Saves the lookup in `tenants` for each publish while no role was ever there.
    is_used: AtomicBool,
    /// The tenants that have lost their last role, each with its `defaults_since`, from old to new.
    emptied: Mutex<VecDeque<(TenantName, u64)>>,
    /// The latest `defaults_since` of the tenants that were forgotten.
    forgotten: AtomicU64,
}

impl Roles {
    /// Calls `look` with the roles of a tenant.
    #[inline]
    pub fn with<T>(&self, tenant: &TenantName, look: impl FnOnce(&Arc<TenantRoles>) -> T) -> T {
        if self.is_used.load(Ordering::Acquire)
            && let Some(roles) = self.tenants.pin().get(tenant)
        {
            return look(roles);
        }
        look(&self.none)
    }

    /// Whether a client of the tenant may have lost rights after this version.
    pub fn has_changed(&self, tenant: &TenantName, held: Held<'_>, version: u64) -> bool {
        self.with(tenant, |roles| roles.has_changed(held, version))
            || self.forgotten.load(Ordering::SeqCst) > version
    }

    /// Applies changes. [`Self::has_changed`] reports them for all versions before this one.
    pub fn change(&self, changes: &[RoleChange], version: u64) {
        let mut changed = BTreeMap::new();
        for (tenant, name, role) in changes {
            let present = || self.with(tenant, |roles| TenantRoles::clone(roles));
            (changed.entry(tenant).or_insert_with(present)).set(name, role.clone(), version);
        }
        for (tenant, roles) in changed {
            // `defaults_since` must outlive the last role, because clients may not have been reviewed yet.
            if roles.by_name.is_empty() && roles.defaults_since == 0 {
                self.tenants.pin().remove(tenant);
                continue;
            }
            if roles.by_name.is_empty() {
                (self.emptied.lock()).push_back((tenant.clone(), roles.defaults_since));
            }
            self.tenants.pin().insert(tenant.clone(), Arc::new(roles));
            self.is_used.store(true, Ordering::Release);
        }
        self.forget_emptied();
    }

    /// Deleted tenants must not stay for ever. Forgetting one at once would have the clients of all tenants checked again.
    fn forget_emptied(&self) {
        let (mut emptied, tenants) = (self.emptied.lock(), self.tenants.pin());
        let excess = emptied.len().saturating_sub(EMPTIED_MAX);
        for (tenant, since) in emptied.drain(..excess) {
            let roles = tenants.get(&tenant);
            if roles.is_some_and(|it| it.by_name.is_empty() && it.defaults_since == since) {
                self.forgotten.fetch_max(since, Ordering::SeqCst);
                tenants.remove(&tenant);
            }
        }
    }
}
