//! Writes the registry as a document, item by item.

use bifrust_model::{Tenant, TenantName};
use bifrust_objects::{Fields, shown_fields};
use bifrust_registry::{Item, Kind, Registry, Target, User};
use serde::Serialize;

use super::{
    DEFAULT_ROLES_ONLY, DeclaredKey, DeclaredTenant, DeclaredUser, PlacementRoles,
    allows_by_default, lacks_rules,
};
use crate::fields::{
    AclRule, KeyHash, Labels, NodeRole, PasswordHash, PlanName, Quotas, Rule, Scram, Settings,
    Table, Time, Weight,
};
use crate::types::{GroupFields, PlanFields};
use crate::{binding, lazy, plans};

/// The kinds of items that have a table in the document, and in that of a tenant.
const OF_CLUSTER: &[Kind] = &[Kind::Key, Kind::Placement, Kind::Plan, Kind::Ban];
const OF_TENANT: &[Kind] = &[
    Kind::User,
    Kind::Key,
    Kind::Host,
    Kind::Authority,
    Kind::Method,
    Kind::Sink,
    Kind::Ban,
    Kind::Role,
    Kind::JoinRule,
];

#[derive(Serialize)]
struct Document<A, B> {
    #[serde(skip_serializing_if = "Option::is_none")]
    tenants: Option<A>,
    #[serde(flatten)]
    tables: B,
}

#[derive(Serialize)]
struct WithTables<T> {
    #[serde(flatten)]
    tenant: DeclaredTenant,
    #[serde(flatten)]
    tables: T,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Entry {
    User(DeclaredUser),
    Key(DeclaredKey),
    Placement(PlacementRoles),
    Plan(PlanFields),
    Object(Fields),
}

/// The registry in the form of a [`DeclaredState`](super::DeclaredState). The registry is read while the result is
/// written, which works once. `groups` returns a tenant's groups, which the registry does not store.
pub fn export(
    registry: &Registry,
    mut groups: impl FnMut(&TenantName) -> Table<String, GroupFields>,
) -> impl Serialize {
    let all = registry.tenants(None, usize::MAX);
    let has_tenants = !all.is_empty();
    let tenants = all.into_iter().map(move |it| {
        let mut roles = registry.each_where(Target::new(Some(&it.name), Kind::Role, ""), |_| true);
        // Without a default role, `apply` creates a user or an authority without rules only if the document says so.
        let marks = !roles.any(|(_, role)| allows_by_default(&role));
        let tenant = WithTables {
            tenant: DeclaredTenant {
                groups: groups(&it.name),
                ..own_fields(registry, &it)
            },
            tables: tables(registry, Some(it.name.clone()), OF_TENANT, marks),
        };
        (it.name.to_string(), tenant)
    });
    Document {
        tenants: has_tenants.then(|| lazy::table(tenants)),
        tables: tables(registry, None, OF_CLUSTER, false),
    }
}

fn own_fields(registry: &Registry, tenant: &Tenant) -> DeclaredTenant {
    let state = registry.state(tenant.number);
    let chain = registry.get(&Target::new(Some(&tenant.name), Kind::Chain, ""));
    DeclaredTenant {
        suspended: state.is_suspended.then_some(true),
        weight: Weight::of(&state),
        settings: Settings::of(&state.settings),
        quotas: Quotas::of(&state.quotas),
        plan: state.plan.clone().map(PlanName),
        labels: Labels::of(&state),
        chosen_settings: Settings::of(&state.chosen),
        chain: chain.as_ref().and_then(Item::object).map(shown_fields),
        ..DeclaredTenant::default()
    }
}

/// A table for each of these kinds of which the owner has an item.
fn tables(
    registry: &Registry,
    owner: Option<TenantName>,
    kinds: &'static [Kind],
    marks: bool,
) -> impl Serialize {
    lazy::table(kinds.iter().filter_map(move |kind| {
        let items = registry.each_where(Target::new(owner.as_ref(), *kind, ""), |_| true);
        let entries = items.filter_map(move |(name, item)| Some((name, entry(item, marks)?)));
        let mut entries = entries.peekable();
        entries.peek()?;
        Some((kind.table(), lazy::table(entries)))
    }))
}

fn entry(item: Item, marks: bool) -> Option<Entry> {
    let default_roles_only = marks && lacks_rules(&item);
    Some(match item {
        Item::User(user) => Entry::User(declared_user(user, default_roles_only)),
        Item::Key(key) => Entry::Key(DeclaredKey {
            role: key.role.into(),
            secret_sha256: Some(KeyHash::of(&key.hash)),
            expires_at: key.expires_at.map(Time),
        }),
        Item::Placement(rule) => Entry::Placement(PlacementRoles {
            roles: rule.roles.into_iter().map(NodeRole).collect(),
        }),
        Item::Plan(plan) => Entry::Plan(plans::fields_of(&plan)),
        Item::Object(object) => {
            let mut fields = shown_fields(&object);
            if default_roles_only {
                fields.insert(DEFAULT_ROLES_ONLY.to_owned(), true.into());
            }
            Entry::Object(fields)
        }
        Item::Tenant(_) | Item::Mark { .. } => return None,
    })
}

fn declared_user(user: User, default_roles_only: bool) -> DeclaredUser {
    let rules = |texts: Vec<String>| texts.into_iter().map(Rule).collect();
    DeclaredUser {
        default_roles_only,
        bind_client_id: binding::shown(&user),
        password_hash: Some(PasswordHash(user.password_hash)),
        scram: user.scram.map(Scram),
        publish: user.publish.map(rules),
        subscribe: user.subscribe.map(rules),
        roles: user.roles,
        acl: (user.acl).map(|texts| texts.into_iter().map(AclRule).collect()),
    }
}
