//! Keeps a document from widening the rights of clients unnoticed.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bifrust_formats::declared_state::Mistake;
use bifrust_formats::plans;
use bifrust_management::nodes::Nodes;
use bifrust_management::rights::{Preview, Users};
use bifrust_model::{DEFAULT_TENANT, Settings, TenantName};
use bifrust_objects::{authority_warnings, is_default_role, stored_fields};
use bifrust_registry::{Change, DEFAULT_PLAN, Item, Kind, Registry, Target, TenantState, User};

use super::comparison::mistake;
use crate::problem::Problem;
use crate::types::{Direction, UnnamedDirection};
use crate::v1::lifted_limits::lifted_limits;
use crate::v1::objects::revoking::{dropped_count, last_deletions};
use crate::v1::roles::{doubts, ends_default, has_default, placeholder_warning_of};
use crate::v1::users::files::{self, FileUser, Key, key_of};

/// The users of the users files that changes hide or reveal.
pub(super) struct Namesakes(BTreeMap<Key, FileUser>);

impl Namesakes {
    pub(super) async fn of(nodes: &Nodes, changes: &[Change]) -> Result<Self, Problem> {
        let users = changes.iter().filter(|it| it.target.kind == Kind::User);
        let keys = users.filter(|it| it.before.is_none() || it.after.is_none());
        let keys = keys.map(|it| key_of(&it.target)).collect();
        files::find(nodes, keys).await.map(Self)
    }

    fn get(&self, target: &Target) -> Option<&FileUser> {
        self.0
            .get(&key_of(target))
            .filter(|_| target.kind == Kind::User)
    }

    /// Gives each new user the rules of the user that it hides, where the document has none and does not say that this is meant.
    pub(super) fn pass_on_rules(
        &self,
        changes: &mut [Change],
        without_rules: &BTreeSet<Target>,
        prunes: bool,
    ) -> Result<(), Mistake> {
        for change in changes {
            if let (Some(hidden), Some(Item::User(user))) =
                (self.get(&change.target), &mut change.after)
                && !without_rules.contains(&change.target)
            {
                keep_rules(user, hidden, prunes).map_err(|why| mistake(&change.target, why))?;
                (change.check()).map_err(|error| mistake(&change.target, error.to_string()))?;
            }
        }
        Ok(())
    }

    /// What the changes would do to existing users.
    pub(super) fn preview(
        &self,
        changes: &[Change],
        registry: &Registry,
        users: &Users,
    ) -> Preview {
        let is_new_user = |it: &Change| {
            it.target.kind == Kind::User && it.before.is_none() && self.get(&it.target).is_none()
        };
        let after = owners_after(changes, registry);
        let changes = changes.iter().filter(|it| !is_new_user(it)).cloned();
        Preview::new(users, changes, |tenant| denies(tenant, registry, &after))
    }

    /// The warnings for each change.
    pub(super) fn warnings(&self, changes: &[Change], registry: &Registry) -> Vec<Vec<String>> {
        let after = &owners_after(changes, registry);
        let originals = changes.iter().filter(|it| it.target.kind == Kind::Plan);
        let originals: BTreeMap<_, _> = originals.map(|it| (&it.target, &it.before)).collect();
        let before = |target: Target| {
            (originals.get(&target)).map_or_else(|| registry.get(&target), |item| (*item).clone())
        };
        let mut takeovers = takeovers(changes, registry);
        let (mut denials, mut defaults) = (HashMap::new(), HashMap::new());
        let last = last_deletions(registry, changes);
        let of_change = |change: &Change| {
            let namesake = self.get(&change.target).map(|_| match change.after {
                Some(_) => "it hides the user of the same name in the users file",
                None => "the user of the same name in the users file applies again, with its old password and rules",
            });
            let unnamed = change.after.as_ref().and_then(unnamed_direction);
            let unnamed = unnamed
                .zip(change.target.tenant.clone())
                .filter(|(_, tenant)| {
                    let has_default = defaults
                        .entry(tenant.clone())
                        .or_insert_with(|| has_default_after(changes, registry, tenant));
                    !(*has_default && matches!(change.target.kind, Kind::User | Kind::Authority))
                })
                .and_then(|(direction, tenant)| {
                    let denied = *denials
                        .entry(tenant)
                        .or_insert_with_key(|it| denies(it, registry, after));
                    let denied = denied
                        || (change.target.kind == Kind::User && registry.denies_without_rules());
                    UnnamedDirection { direction, denied }.warning()
                });
            let count = dropped_count(change, &last);
            let dropped = (count > 0).then(|| {
                format!(
                    "the tenant has no other authority, so its revocations end: {count}; if you register it again, \
                     give all its lists"
                )
            });
            namesake
                .map(str::to_owned)
                .into_iter()
                .chain(unnamed)
                .chain(dropped)
                .chain(change.after.as_ref().and_then(placeholder_warning_of))
                .chain(lifted_limits(change, true))
                .chain(doubts(change))
                .chain(lifted_denial(change, registry, before, after))
                .chain(takeovers.remove(&change.target))
                .collect()
        };
        changes.iter().map(of_change).collect()
    }
}

/// Looks up tenants and plans as they will be after the changes.
fn owners_after(changes: &[Change], registry: &Registry) -> impl Fn(Target) -> Option<Item> {
    let owners = changes
        .iter()
        .filter(|it| matches!(it.target.kind, Kind::Tenant | Kind::Plan));
    let changed: BTreeMap<_, _> = owners.map(|it| (&it.target, &it.after)).collect();
    move |target: Target| {
        (changed.get(&target)).map_or_else(|| registry.get(&target), |item| (*item).clone())
    }
}

/// Whether the tenant is certain to have a default role after the changes. Such a role leaves no direction open.
fn has_default_after(changes: &[Change], registry: &Registry, tenant: &TenantName) -> bool {
    let mut own = changes
        .iter()
        .filter(|it| it.target.kind == Kind::Role && it.target.tenant.as_ref() == Some(tenant));
    own.clone()
        .any(|it| it.after.as_ref().is_some_and(is_default_role))
        || (has_default(registry, tenant) && !own.any(ends_default))
}

/// The warning for a change of a tenant or a plan that turns `DenyUnnamedDirection` off.
fn lifted_denial(
    change: &Change,
    registry: &Registry,
    before: impl Fn(Target) -> Option<Item>,
    after: impl Fn(Target) -> Option<Item>,
) -> Option<String> {
    // A plan is compared with the config of the default tenant.
    let tenant = (change.target.tenant.clone()).or_else(|| TenantName::new(DEFAULT_TENANT).ok())?;
    let config = || registry.settings_below(&tenant);
    let is_lifted = match (&change.before, &change.after) {
        (Some(Item::Tenant(old)), Some(Item::Tenant(new))) => {
            state_denies(old, &config(), before) && !state_denies(new, &config(), after)
        }
        (old, new) if change.target.kind == Kind::Plan => {
            let denies = |plan: Option<&Item>| {
                (plans::stored(plan).settings.over(&config())).deny_unnamed_direction
            };
            denies(old.as_ref()) && !denies(new.as_ref())
        }
        _ => false,
    };
    is_lifted.then(|| UnnamedDirection::NO_LONGER_DENIED.to_owned())
}

/// The warnings for authorities that take over devices of others once the changes are made.
fn takeovers(changes: &[Change], registry: &Registry) -> BTreeMap<Target, String> {
    let mut by_tenant = BTreeMap::new();
    for Change { target, after, .. } in changes
        .iter()
        .filter(|it| it.target.kind == Kind::Authority)
    {
        let all = by_tenant.entry(target.tenant.as_ref()).or_insert_with(|| {
            let stored = registry.list(
                &Target::new(target.tenant.as_ref(), Kind::Authority, ""),
                usize::MAX,
            );
            let stored = stored
                .into_iter()
                .filter_map(|(name, it)| Some((name, it.object()?.clone())));
            stored.collect::<BTreeMap<_, _>>()
        });
        match after.as_ref().and_then(Item::object) {
            Some(object) => all.insert(target.name.clone(), object.clone()),
            None => all.remove(&target.name),
        };
    }
    let mut warnings = BTreeMap::new();
    for (tenant, all) in by_tenant {
        for (name, text) in authority_warnings(&all) {
            warnings.insert(Target::new(tenant, Kind::Authority, &name), text);
        }
    }
    warnings
}

fn keep_rules(user: &mut User, hidden: &FileUser, prunes: bool) -> Result<(), String> {
    if user.acl.is_some() || (user.publish.is_some() && user.subscribe.is_some()) {
        return Ok(());
    }
    let (hidden, declared) = (hidden.agreed()?, user.clone());
    user.publish = user.publish.take().or_else(|| hidden.publish.clone());
    user.subscribe = user.subscribe.take().or_else(|| hidden.subscribe.clone());
    user.acl.clone_from(&hidden.acl);
    // The next run with the same document would remove the rules again.
    if prunes && *user != declared {
        return Err(
            "this user hides one in the users file, whose rules pruning would lift; give it both publish and \
             subscribe, or an acl"
                .to_owned(),
        );
    }
    Ok(())
}

fn unnamed_direction(item: &Item) -> Option<Direction> {
    match item {
        Item::User(user) if user.acl.is_none() && user.roles.is_none() => {
            Direction::unnamed(user.publish.is_some(), user.subscribe.is_some())
        }
        Item::Object(object) if object.kind != Kind::Role => {
            Direction::unnamed_in(&stored_fields(object))
        }
        _ => None,
    }
}

/// Whether the tenant has the setting `DenyUnnamedDirection` once the items are as `after` says.
fn denies(
    tenant: &TenantName,
    registry: &Registry,
    after: impl Fn(Target) -> Option<Item>,
) -> bool {
    let state = match after(Target::tenant(tenant)) {
        Some(Item::Tenant(state)) => state,
        _ => TenantState::default(),
    };
    state_denies(&state, &registry.settings_below(tenant), after)
}

fn state_denies(
    state: &TenantState,
    config: &Settings,
    after: impl Fn(Target) -> Option<Item>,
) -> bool {
    let named = state
        .plan
        .as_deref()
        .and_then(|name| after(Target::plan(name)));
    let plan = plans::stored(named.or_else(|| after(Target::plan(DEFAULT_PLAN))).as_ref());
    plan.settings_of(state).over(config).deny_unnamed_direction
}
