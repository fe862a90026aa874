//! What topic roles need beyond other objects: the names in users and authorities must lead to roles.
//!
//! The node that takes a request checks that, not the registry's range. So a deletion and an assignment at the same moment
//! can both succeed. That is safe, because a client with a missing role may use no topic.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use bifrust_management::broker::Broker;
use bifrust_management::rights::{role_warnings, user_warnings};
use bifrust_model::TenantName;
use bifrust_objects::{Fields, Objects, is_default_role, stored_fields};
use bifrust_providers::placeholder_warning;
use bifrust_registry::{Change, Item, Kind, Registry, Target};
use serde_json::{Value, json};

use crate::problem::Problem;
use crate::types::User;

/// Maximum number of roles that one client names, and of default roles. Each check of a topic asks all of them.
const HELD_MAX: usize = 8;

/// The item that a request must not change as it does, and why.
type Objection = (Target, String);

/// The texts in a field that is a list.
fn texts<'a>(fields: &'a Fields, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let list = fields.get(name).and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str)
}

/// The roles that a user, an authority or a join rule names.
fn named_by(item: Option<&Item>) -> Vec<String> {
    match item {
        Some(Item::User(user)) => user.roles.clone().unwrap_or_default(),
        Some(Item::Object(object)) if matches!(object.kind, Kind::Authority | Kind::JoinRule) => {
            texts(&stored_fields(object), "roles")
                .map(str::to_owned)
                .collect()
        }
        _ => Vec::new(),
    }
}

/// The number of users and of authorities that name each role of a tenant.
pub(crate) struct Uses<'a> {
    registry: &'a Registry,
    tenant: &'a TenantName,
    by_authorities: BTreeMap<String, u64>,
}

impl<'a> Uses<'a> {
    pub(crate) fn of(registry: &'a Registry, tenant: &'a TenantName) -> Self {
        let mut by_authorities = BTreeMap::new();
        for (_, item) in registry.list(&Target::new(Some(tenant), Kind::Authority, ""), usize::MAX)
        {
            for role in named_by(Some(&item)) {
                *by_authorities.entry(role).or_default() += 1;
            }
        }
        Self {
            registry,
            tenant,
            by_authorities,
        }
    }

    fn counts(&self, role: &str) -> [u64; 2] {
        let authorities = self.by_authorities.get(role).copied().unwrap_or(0);
        [
            self.registry.users_with_role(self.tenant, role),
            authorities,
        ]
    }

    /// The `facts` of a role.
    pub(crate) fn facts(&self, broker: &Broker, role: &str) -> Value {
        let stored = self
            .registry
            .get(&Target::new(Some(self.tenant), Kind::Role, role));
        let [users, authorities] = match self.registry.known(self.tenant) {
            Some(tenant) if stored.as_ref().is_some_and(is_default_role) => {
                let count = |kind| self.registry.count(tenant.number, kind);
                [
                    count(Kind::User) + broker.file_user_count(self.tenant),
                    count(Kind::Authority),
                ]
            }
            _ => self.counts(role),
        };
        json!({"users": users, "authorities": authorities})
    }
}

/// Checks the changes of one request: no item may get a role that does not exist, and no role in use may be deleted.
pub(crate) fn check(registry: &Registry, changes: &[Change]) -> Result<(), Objection> {
    check_many(registry, changes, changes)
}

/// The changes of one tenant's roles.
#[derive(Default)]
struct Changed<'a> {
    roles: BTreeMap<&'a str, &'a Change>,
    /// How many users and authorities give each of these roles up.
    released: BTreeMap<String, [u64; 2]>,
}

/// Like [`check`], for more changes than fit into memory at once. `of_roles` has at least those of roles.
pub(crate) fn check_many(
    registry: &Registry,
    of_roles: &[Change],
    all: impl IntoIterator<Item: Borrow<Change>>,
) -> Result<(), Objection> {
    let mut by_tenant = BTreeMap::<TenantName, Changed<'_>>::new();
    for change in of_roles {
        if let (Some(tenant), Kind::Role) = (&change.target.tenant, change.target.kind) {
            let own = by_tenant.entry(tenant.clone()).or_default();
            own.roles.insert(&change.target.name, change);
        }
    }
    for change in all {
        let change: &Change = change.borrow();
        let (Some(tenant), kind @ (Kind::User | Kind::Authority | Kind::JoinRule)) =
            (&change.target.tenant, change.target.kind)
        else {
            continue;
        };
        let exists = |name: &str| match by_tenant.get(tenant).and_then(|it| it.roles.get(name)) {
            Some(role) => role.after.is_some(),
            None => (registry.get(&Target::new(Some(tenant), Kind::Role, name))).is_some(),
        };
        check_names(change, exists).map_err(|why| (change.target.clone(), why))?;
        if let Some(own) = by_tenant.get_mut(tenant).filter(|_| kind != Kind::JoinRule) {
            let after = named_by(change.after.as_ref());
            for role in named_by(change.before.as_ref()) {
                if !after.contains(&role) && own.roles.contains_key(role.as_str()) {
                    own.released.entry(role).or_default()[usize::from(kind == Kind::Authority)] +=
                        1;
                }
            }
        }
    }
    for (tenant, changed) in &by_tenant {
        check_deletions(registry, tenant, changed)?;
        check_defaults(registry, tenant, &changed.roles)?;
    }
    Ok(())
}

/// Like [`check`], for a request that changes one item.
pub(crate) fn check_one(registry: &Registry, change: &Change) -> Result<(), Problem> {
    check(registry, std::slice::from_ref(change)).map_err(|(target, why)| match change.after {
        Some(_) => Problem::invalid(why),
        None => Problem::conflict(format!("cannot delete the {target}: {why}")),
    })
}

fn check_names(change: &Change, exists: impl Fn(&str) -> bool) -> Result<(), String> {
    let (before, after) = (
        named_by(change.before.as_ref()),
        named_by(change.after.as_ref()),
    );
    if after.len() > HELD_MAX {
        return Err(format!(
            "roles: give at most {HELD_MAX}; put more rules into one role"
        ));
    }
    for (at, name) in after.iter().enumerate() {
        let shown: String = name.chars().take(80).collect();
        if after[..at].contains(name) {
            return Err(format!(
                "roles: {shown:?} appears a second time; keep only one"
            ));
        }
        // A role that went missing must not keep an admin from changing a password or revoking a certificate.
        if !before.contains(name) && !exists(name) {
            return Err(format!(
                "roles: the tenant has no topic role {shown:?}; check the name, or create the role first with `bifrust role set`"
            ));
        }
    }
    Ok(())
}

fn check_deletions(
    registry: &Registry,
    tenant: &TenantName,
    Changed { roles, released }: &Changed<'_>,
) -> Result<(), Objection> {
    let mut deleted = roles.values().filter(|it| it.after.is_none()).peekable();
    if deleted.peek().is_none() {
        return Ok(());
    }
    let uses = Uses::of(registry, tenant);
    for Change { target, before, .. } in deleted {
        let (counts, released) = (
            uses.counts(&target.name),
            released.get(&target.name).copied().unwrap_or_default(),
        );
        let [users, authorities] = [0, 1].map(|at| counts[at].saturating_sub(released[at]));
        let why = if before.as_ref().is_some_and(is_default_role) {
            "it is a default role, which applies to all users and CAs; first set its field default to false"
                .to_owned()
        } else if users + authorities > 0 {
            format!(
                "it is in use (users: {users}, authorities: {authorities}); first take the role away from them"
            )
        } else {
            continue;
        };
        return Err((target.clone(), why));
    }
    Ok(())
}

fn check_defaults(
    registry: &Registry,
    tenant: &TenantName,
    roles: &BTreeMap<&str, &Change>,
) -> Result<(), Objection> {
    let is_default = |item: &Option<Item>| item.as_ref().is_some_and(is_default_role);
    let Some(new) = roles
        .values()
        .find(|it| is_default(&it.after) && !is_default(&it.before))
    else {
        return Ok(());
    };
    let stored = registry.list(&Target::new(Some(tenant), Kind::Role, ""), usize::MAX);
    let kept = stored
        .iter()
        .filter(|(name, item)| !roles.contains_key(name.as_str()) && is_default_role(item));
    if kept.count() + roles.values().filter(|it| is_default(&it.after)).count() > HELD_MAX {
        let why = format!(
            "default: a tenant has at most {HELD_MAX} default roles; put more rules into one of them"
        );
        return Err((new.target.clone(), why));
    }
    Ok(())
}

/// Whether the change takes a default role away from the users and authorities.
pub(crate) fn ends_default(change: &Change) -> bool {
    change.before.as_ref().is_some_and(is_default_role)
        && !change.after.as_ref().is_some_and(is_default_role)
}

/// Tells the reader which default roles apply to the user.
pub(crate) fn add_defaults(objects: &Objects, user: &mut User) {
    if let Ok(tenant) = TenantName::new(&user.tenant) {
        user.default_roles = objects.default_roles(&tenant);
    }
}

/// The warning for an authority, a method or a role whose rules have placeholders of EMQX.
pub(crate) fn placeholder_warning_in(fields: &Fields) -> Option<String> {
    placeholder_warning(
        ["rules", "publish", "subscribe"]
            .into_iter()
            .flat_map(|it| texts(fields, it)),
    )
}

/// The warning for any item whose rules have placeholders of EMQX.
pub(crate) fn placeholder_warning_of(item: &Item) -> Option<String> {
    match item {
        Item::User(user) => {
            let lists = [&user.publish, &user.subscribe, &user.acl];
            placeholder_warning(lists.into_iter().flatten().flatten().map(String::as_str))
        }
        Item::Object(object) => placeholder_warning_in(&stored_fields(object)),
        _ => None,
    }
}

/// Several warnings as one text.
pub(super) fn joined(warnings: impl Iterator<Item = String>) -> Option<String> {
    warnings.reduce(|all, next| format!("{all}. Also, {next}"))
}

/// The warnings for a changed user or role whose rules cannot mean what they seem to say.
pub(super) fn doubts(change: &Change) -> Vec<String> {
    match (&change.target.tenant, &change.after) {
        (_, Some(Item::User(user))) => user_warnings(user).into_iter().map(str::to_owned).collect(),
        (Some(tenant), Some(item)) => role_warnings(tenant, item),
        _ => Vec::new(),
    }
}
