//! Compares a document with the registry.

use std::collections::HashSet;

use bifrust_model::TenantName;
use bifrust_registry::{ApiKey, Change, Item, Kind, Registry, Target, TenantState, User};

use super::document::{DeclaredKey, DeclaredState, DeclaredTenant, DeclaredUser, Mistake};
use crate::declared::fields::{KeyName, NodeName, Table, Tenant, UserName, texts};
use crate::v1::placement;

/// The changes that make the registry as the document says. Tenants are deleted last, so that a failure on the way
/// loses no messages.
pub(super) fn changes(
    state: &DeclaredState,
    registry: &Registry,
    prunes: bool,
) -> Result<Vec<Change>, Mistake> {
    if prunes && state.tenants.is_empty() && registry.tenant_count() > 0 {
        // That is what a command leaves behind that failed to write the file.
        let message = "the document names no tenant, so pruning would delete all of them; \
                       use `bifrust tenant delete` if that is what you want";
        return Err(Mistake {
            path: Vec::new(),
            message: message.to_owned(),
        });
    }
    let mut plan = Plan {
        registry,
        prunes,
        changes: Vec::new(),
        secrets: HashSet::new(),
    };
    for (name, tenant) in &state.tenants.0 {
        plan.tenant(&name.0, tenant)?;
    }
    plan.keys(None, &state.keys)?;
    for (node, roles) in &state.placement.0 {
        plan.set(placement::target(&node.0), |_| Ok(roles.item()))?;
    }
    let is_named = |node: &str| state.placement.0.contains_key(&NodeName(node.to_owned()));
    plan.prune(&placement::target(""), is_named);
    for tenant in registry.tenants(None, if prunes { usize::MAX } else { 0 }) {
        if !state.tenants.0.contains_key(&Tenant(tenant.name.clone())) {
            plan.changes.push(Change {
                target: Target::tenant(&tenant.name),
                before: Some(Item::Tenant(registry.state(tenant.number))),
                after: None,
            });
        }
    }
    Ok(plan.changes)
}

struct Plan<'a> {
    registry: &'a Registry,
    prunes: bool,
    changes: Vec<Change>,
    /// The hashes that the document has given to keys so far.
    secrets: HashSet<[u8; 32]>,
}

impl Plan<'_> {
    fn tenant(&mut self, name: &TenantName, tenant: &DeclaredTenant) -> Result<(), Mistake> {
        let (registry, prunes) = (self.registry, self.prunes);
        self.set(Target::tenant(name), |before| {
            let mut state = match before {
                Some(Item::Tenant(state)) if !prunes => state.clone(),
                _ => TenantState::default(),
            };
            state.is_suspended = tenant.suspended.unwrap_or(state.is_suspended);
            state.weight = tenant.weight.map_or(state.weight, |weight| weight.0);
            tenant.quotas.apply(&mut state);
            tenant.settings.apply(&mut state, name, registry)?;
            Ok(Item::Tenant(state))
        })?;
        for (user, declared) in &tenant.users.0 {
            let target = Target::user(name, &user.0);
            self.set(target, |before| declared.item(before, prunes))?;
        }
        let is_named = |user: &str| tenant.users.0.contains_key(&UserName(user.to_owned()));
        self.prune(&Target::user(name, ""), is_named);
        self.keys(Some(name), &tenant.keys)
    }

    fn keys(
        &mut self,
        tenant: Option<&TenantName>,
        keys: &Table<KeyName, DeclaredKey>,
    ) -> Result<(), Mistake> {
        for (name, declared) in &keys.0 {
            let (target, prunes) = (Target::key(tenant, &name.0), self.prunes);
            if let Some(hash) = declared.secret_sha256.as_ref().map(|hash| hash.bytes()) {
                let holder = self.registry.key(&hash);
                if !self.secrets.insert(hash) || holder.is_some_and(|(it, _)| it != target) {
                    let message = "another key has the same secret; delete that key first";
                    return Err(mistake(&target, message.to_owned()));
                }
            }
            self.set(target, |before| declared.item(before, prunes))?;
        }
        let is_named = |name: &str| keys.0.contains_key(&KeyName(name.to_owned()));
        self.prune(&Target::key(tenant, ""), is_named);
        Ok(())
    }

    fn set(
        &mut self,
        target: Target,
        after: impl FnOnce(Option<&Item>) -> Result<Item, String>,
    ) -> Result<(), Mistake> {
        let before = self.registry.get(&target);
        let after = after(before.as_ref()).map_err(|message| mistake(&target, message))?;
        let change = Change {
            target,
            before,
            after: Some(after),
        };
        if change.before != change.after {
            (change.check()).map_err(|error| mistake(&change.target, error.to_string()))?;
            self.changes.push(change);
        }
        Ok(())
    }

    /// Removes the items of the owner and kind of `all` that the document does not name.
    fn prune(&mut self, all: &Target, is_named: impl Fn(&str) -> bool) {
        if !self.prunes {
            return;
        }
        let items = self.registry.list(all, usize::MAX).into_iter();
        let unnamed = items.filter(|(name, _)| !is_named(name));
        self.changes.extend(unnamed.map(|(name, item)| Change {
            target: Target::new(all.tenant.as_ref(), all.kind, &name),
            before: Some(item),
            after: None,
        }));
    }
}

impl DeclaredUser {
    fn item(&self, before: Option<&Item>, prunes: bool) -> Result<Item, String> {
        let old = match before {
            Some(Item::User(old)) => Some(old),
            _ => None,
        };
        let given = self.password_hash.as_ref().map(|hash| &hash.0);
        let password_hash = given.or_else(|| Some(&old?.password_hash)).ok_or(
            "a new user needs a password_hash; or create it with `bifrust user add` first",
        )?;
        let kept = old.filter(|_| !prunes);
        // The verifier of an earlier password must never stay. A document without hashes removes none.
        let same_password = given.map_or(old, |hash| kept.filter(|old| old.password_hash == *hash));
        let scram = self.scram.as_ref().map(|scram| scram.0.clone());
        Ok(Item::User(User {
            password_hash: password_hash.clone(),
            scram: scram.or_else(|| same_password?.scram.clone()),
            publish: (self.publish.as_deref().map(texts)).or_else(|| kept?.publish.clone()),
            subscribe: (self.subscribe.as_deref().map(texts)).or_else(|| kept?.subscribe.clone()),
        }))
    }
}

impl DeclaredKey {
    fn item(&self, before: Option<&Item>, prunes: bool) -> Result<Item, String> {
        let old = match before {
            Some(Item::Key(old)) => Some(old),
            _ => None,
        };
        let given = self.secret_sha256.as_ref().map(|hash| hash.bytes());
        let hash = given.or_else(|| Some(old?.hash)).ok_or(
            "a new key needs a secret_sha256; or create it with `bifrust key create` first",
        )?;
        let kept = old.filter(|_| !prunes);
        Ok(Item::Key(ApiKey {
            hash,
            role: self.role.into(),
            expires_at: (self.expires_at.map(|time| time.0)).or_else(|| kept?.expires_at),
        }))
    }
}

fn mistake(target: &Target, message: String) -> Mistake {
    let tenant = target.tenant.iter();
    let owner = tenant.flat_map(|tenant| ["tenants", tenant.as_str()]);
    let table = match target.kind {
        Kind::Tenant => None,
        Kind::User => Some("users"),
        Kind::Key => Some("keys"),
        Kind::Placement => Some("placement"),
    };
    let own = table.into_iter().flat_map(|table| [table, &target.name]);
    let path = owner.chain(own).map(str::to_owned).collect();
    Mistake { path, message }
}
