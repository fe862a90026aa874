//! Compares a document with the registry.

mod lacking;
mod objects;

use std::collections::{HashMap, HashSet};

use bifrust_formats::binding;
use bifrust_formats::declared_state::{
    DeclaredKey, DeclaredState, DeclaredTenant, DeclaredUser, Mistake,
};
use bifrust_formats::fields::{KeyName, NodeName, PlanName, Table, UserName, texts};
use bifrust_formats::plans::{self, changed_plan, check_settings};
use bifrust_formats::room::Room;
use bifrust_model::{Settings, TenantName};
use bifrust_objects::Objects;
use bifrust_providers::Replaced;
use bifrust_registry::{
    ApiKey, Change, DEFAULT_PLAN, Item, Kind, PackedChanges, Plan, Registry, Target, TenantState,
    User,
};

use super::pruning::{Lacking, Pruning};
use crate::v1::{placement, roles};

const LISTS_AND_NONE: &str =
    "has both topic rules or roles and default_roles_only = true; remove one of the two";

const UNSALTED: &str = "a login has replaced this user's weak hash, and a password_hash without a salt does not show whether \
     it is that one; remove password_hash to keep the password, or give a hash with a salt";

/// The memory for a change that is not packed, besides its texts, or for a note about it.
const CHANGE_BYTES: usize = 1 << 10;

/// A user takes up to this many times the size of its JSON while it is compared.
const USER_FACTOR: usize = 40;

/// How a document differs from the registry.
#[derive(Default)]
pub(super) struct Compared {
    pub(super) changes: PackedChanges,
    /// Copies of the changes that bear on others, ordered by tenant: those of roles, join rules, authorities and their
    /// revocations, and the deletions of tenants.
    pub(super) related: Vec<Change>,
    /// The URLs of changed objects. Their addresses have yet to be checked.
    pub(super) urls: Vec<(Target, String)>,
    pub(super) lacking: Lacking,
    /// The settings that the tenants with groups will have.
    pub(super) settings: HashMap<TenantName, Settings>,
}

/// The changes that make the registry as the document says. Tenants are suspended or deleted last, so that a failure on the way
/// loses no messages.
pub(super) fn compare(
    state: &DeclaredState,
    registry: &Registry,
    objects: &Objects,
    pruning: Pruning,
    room: &Room,
) -> Result<Compared, Mistake> {
    let prunes = pruning != Pruning::Off;
    if prunes && state.tenants.is_empty() && registry.tenant_count() > 0 {
        // That is what a command leaves behind that failed to write the file.
        let message = "the document names no tenant, so pruning would suspend or delete all of them; \
                       use `bifrust tenant delete` if that is what you want";
        return Err(message.to_owned().into());
    }
    let mut comparison = Comparison {
        registry,
        prunes,
        keeps_data: pruning != Pruning::DeletesData,
        room,
        found: Compared::default(),
        freed_hosts: PackedChanges::default(),
        changes: Vec::new(),
        secrets: HashSet::new(),
        objects,
        plans: HashMap::new(),
    };
    comparison.plans(state)?;
    for (name, tenant) in &state.tenants.0 {
        comparison.tenant(&name.0, tenant)?;
    }
    comparison.keys(None, &state.keys)?;
    comparison.objects(None, Kind::Ban, &state.bans)?;
    for (node, roles) in &state.placement.0 {
        comparison.set(placement::target(&node.0), |_| Ok(roles.item()))?;
    }
    let is_named = |node: &str| state.placement.0.contains_key(&NodeName(node.to_owned()));
    comparison.prune(&placement::target(""), is_named)?;
    room.take(usize::from(prunes) * registry.tenant_count() * CHANGE_BYTES)?;
    let plans_in_use = comparison.plans_of_lacking(state);
    comparison.prune(&Target::plan(""), |name| {
        state.plans.0.contains_key(&PlanName(name.to_owned())) || plans_in_use.contains(name)
    })?;
    comparison.lacking_tenants(state);
    comparison.pack()?;
    let (mut found, mut changes) = (comparison.found, comparison.freed_hosts);
    // A host name is given up before another tenant gets it.
    changes.append(found.changes);
    found.changes = changes;
    (found.related).sort_by(|a, b| a.target.tenant.cmp(&b.target.tenant));
    roles::check_many(registry, &found.related, found.changes.parts().flatten())
        .map_err(|(target, why)| mistake(&target, why))?;
    Ok(found)
}

struct Comparison<'a> {
    registry: &'a Registry,
    prunes: bool,
    /// Whether pruning leaves what no document can bring back.
    keeps_data: bool,
    room: &'a Room,
    found: Compared,
    freed_hosts: PackedChanges,
    /// The latest changes, which are not packed yet.
    changes: Vec<Change>,
    /// The hashes that the document has given to keys so far.
    secrets: HashSet<[u8; 32]>,
    objects: &'a Objects,
    /// The plans as they will be.
    plans: HashMap<String, Plan>,
}

impl Comparison<'_> {
    /// Packs the latest changes, whose order is final.
    fn pack(&mut self) -> Result<(), Mistake> {
        for change in self.changes.drain(..) {
            self.room.take(CHANGE_BYTES + change.bytes())?;
            match (change.target.kind, &change.after) {
                (Kind::Host, None) => self.freed_hosts.push(&change),
                _ => self.found.changes.push(&change),
            }
            if matches!(
                (change.target.kind, &change.after),
                (
                    Kind::Role | Kind::JoinRule | Kind::Authority | Kind::Mark,
                    _
                ) | (Kind::Tenant, None)
            ) {
                self.found.related.push(change);
            }
        }
        Ok(())
    }

    fn plans(&mut self, state: &DeclaredState) -> Result<(), Mistake> {
        let kept = self
            .registry
            .list(&Target::plan(""), if self.prunes { 0 } else { usize::MAX });
        self.plans.extend(
            kept.into_iter()
                .map(|(name, item)| (name, plans::stored(Some(&item)))),
        );
        for (name, fields) in &state.plans.0 {
            let (target, old) = (
                Target::plan(&name.0),
                self.plans.remove(&name.0).unwrap_or_default(),
            );
            let plan = changed_plan(fields, old, self.registry)
                .map_err(|message| mistake(&target, message))?;
            self.plans.insert(name.0.clone(), plan.clone());
            self.set(target, |_| Ok(Item::Plan(plan)))?;
        }
        Ok(())
    }

    fn state(
        &mut self,
        name: &TenantName,
        tenant: &DeclaredTenant,
        before: Option<&Item>,
    ) -> Result<Item, String> {
        let mut state = match before {
            Some(Item::Tenant(state)) if !self.prunes => state.clone(),
            _ => TenantState::default(),
        };
        (state.is_suspended, state.is_suspended_by_apply) =
            self.suspension(tenant.suspended, before);
        state.weight = tenant.weight.map_or(state.weight, |weight| weight.0);
        if let Some(plan) = &tenant.plan {
            state.plan = plan.stored();
            if state.plan.is_some() && !self.plans.contains_key(&plan.0) {
                return Err(format!("there is no plan {0}; add [plans.{0}]", plan.0));
            }
        }
        tenant.quotas.apply(&mut state.quotas);
        tenant.labels.apply(&mut state)?;
        tenant.settings.apply(&mut state.settings)?;
        tenant.chosen_settings.apply(&mut state.chosen)?;
        let (plan, none) = (
            self.plans
                .get(state.plan.as_deref().unwrap_or(DEFAULT_PLAN)),
            Plan::default(),
        );
        let plan = plan.unwrap_or(&none);
        check_settings(&state, plan, name, self.registry)?;
        if !tenant.groups.is_empty() {
            let settings = (plan.settings_of(&state)).over(&self.registry.settings_below(name));
            self.found.settings.insert(name.clone(), settings);
        }
        Ok(Item::Tenant(state))
    }

    fn tenant(&mut self, name: &TenantName, tenant: &DeclaredTenant) -> Result<(), Mistake> {
        let (before, prunes) = (self.registry.get(&Target::tenant(name)), self.prunes);
        let after = self.state(name, tenant, before.as_ref());
        if prunes
            && tenant.suspended.is_none()
            && matches!(&after, Ok(Item::Tenant(it)) if it.is_suspended)
        {
            let why = "it stays suspended, because no document has suspended it; `bifrust tenant resume` resumes it";
            self.found.lacking.keep(Target::tenant(name), why);
        }
        if let Ok(Item::Tenant(state)) = &after {
            self.warn_of_low_quota(name, tenant, state);
        }
        self.replace(Target::tenant(name), before, after)?;
        self.remains_of(name, tenant)?;
        let last_of_roles = self.roles(name, tenant)?;
        // Before the users, so that a new user is never in a group that the document closes to it.
        self.objects(Some(name), Kind::JoinRule, &tenant.join_rules)?;
        // First, because it makes room within the quotas.
        let is_named = |user: &str| tenant.users.0.contains_key(&UserName(user.to_owned()));
        self.prune(&Target::user(name, ""), is_named)?;
        let mut by_salt = 0_usize;
        for (user, packed) in &tenant.users.0 {
            self.pack()?;
            self.room.take(USER_FACTOR * packed.bytes())?;
            let declared = packed.unpack();
            self.set(Target::user(name, &user.0), |before| {
                if let (Some(Item::User(old)), Some(given)) = (before, &declared.password_hash) {
                    by_salt += usize::from(
                        Replaced::of(&old.password_hash, &given.0) == Replaced::Probably,
                    );
                }
                user_of(&declared, before, prunes)
            })?;
        }
        if by_salt > 0 {
            let why = format!(
                "users that keep their password, because a login has replaced a weak hash with the salt of their \
                 password_hash: {by_salt}; a new password needs a new salt"
            );
            self.found.lacking.keep(Target::tenant(name), &why);
        }
        self.keys(Some(name), &tenant.keys)?;
        self.objects_of(name, tenant)?;
        self.changes.extend(last_of_roles);
        self.pack()
    }

    /// A quota may fall below the number of a tenant's items, because that removes nothing.
    fn warn_of_low_quota(
        &mut self,
        name: &TenantName,
        tenant: &DeclaredTenant,
        state: &TenantState,
    ) {
        let Some(known) = self.registry.known(name) else {
            return;
        };
        let exceeded = Kind::all().find_map(|kind| {
            let quota = kind.quota()?;
            let count = match (self.prunes, kind) {
                (false, _) => self.registry.count(known.number, kind),
                (true, Kind::User) => tenant.users.0.len() as u64,
                (true, _) => return None,
            };
            (count > state.quotas.get(quota)?).then_some((quota, count))
        });
        if let Some((quota, count)) = exceeded {
            let warning = format!(
                "its quota {quota} is below its present {count}; these stay, but no further one can be added"
            );
            (self.found.lacking.warnings).insert(Target::tenant(name), warning);
        }
    }

    fn keys(
        &mut self,
        tenant: Option<&TenantName>,
        keys: &Table<KeyName, DeclaredKey>,
    ) -> Result<(), Mistake> {
        let is_named = |name: &str| keys.0.contains_key(&KeyName(name.to_owned()));
        self.prune(&Target::key(tenant, ""), is_named)?;
        for (name, declared) in &keys.0 {
            self.pack()?;
            let (target, prunes) = (Target::key(tenant, &name.0), self.prunes);
            if let Some(hash) = declared.secret_sha256.as_ref().map(|hash| hash.bytes()) {
                let holder = self.registry.key(&hash);
                if !self.secrets.insert(hash) || holder.is_some_and(|(it, _)| it != target) {
                    let message = "another key has the same secret; delete that key first";
                    return Err(mistake(&target, message.to_owned()));
                }
            }
            self.set(target, |before| key_of(declared, before, prunes))?;
        }
        Ok(())
    }

    fn set(
        &mut self,
        target: Target,
        after: impl FnOnce(Option<&Item>) -> Result<Item, String>,
    ) -> Result<(), Mistake> {
        let before = self.registry.get(&target);
        let after = after(before.as_ref());
        self.replace(target, before, after)
    }

    fn replace(
        &mut self,
        target: Target,
        before: Option<Item>,
        after: Result<Item, String>,
    ) -> Result<(), Mistake> {
        let after = after.map_err(|message| mistake(&target, message))?;
        let change = Change {
            target,
            before,
            after: Some(after),
        };
        if change.before != change.after {
            (change.check()).map_err(|error| mistake(&change.target, error.to_string()))?;
            self.room.take(CHANGE_BYTES + 2 * change.bytes())?;
            self.changes.push(change);
        }
        Ok(())
    }

    /// Removes the items of the owner and kind of `all` that the document does not name.
    fn prune(&mut self, all: &Target, is_named: impl Fn(&str) -> bool) -> Result<(), Mistake> {
        if !self.prunes {
            return Ok(());
        }
        let registry = self.registry;
        for (name, item) in registry.each_where(all.clone(), |name| !is_named(name)) {
            self.room.take(CHANGE_BYTES)?;
            let target = Target::new(all.tenant.as_ref(), all.kind, &name);
            if all.kind == Kind::Ban && self.keeps_data {
                let why =
                    "it stays, although the document does not name it; --delete-data lifts it";
                self.found.lacking.keep(target, why);
                continue;
            }
            self.changes.push(Change {
                target,
                before: Some(item),
                after: None,
            });
            // The changes of roles and authorities are reordered afterwards.
            if matches!(all.kind, Kind::User | Kind::Key) {
                self.pack()?;
            }
        }
        Ok(())
    }
}

fn user_of(declared: &DeclaredUser, before: Option<&Item>, prunes: bool) -> Result<Item, String> {
    let old = match before {
        Some(Item::User(old)) => Some(old),
        _ => None,
    };
    let mut given = declared.password_hash.as_ref().map(|hash| &hash.0);
    // Putting a weak hash back would disconnect the user's clients at each run.
    if let Some((old, hash)) = old.zip(given) {
        match Replaced::of(&old.password_hash, hash) {
            Replaced::No => {}
            Replaced::Yes | Replaced::Probably => given = Some(&old.password_hash),
            Replaced::Perhaps => return Err(UNSALTED.to_owned()),
        }
    }
    let password_hash = given
        .or_else(|| Some(&old?.password_hash))
        .ok_or("a new user needs a password_hash; or create it with `bifrust user add` first")?;
    let kept = old.filter(|_| !prunes);
    // The verifier of an earlier password must never stay. A document without hashes removes none.
    let same_password = given.map_or(old, |hash| kept.filter(|old| old.password_hash == *hash));
    let scram = declared.scram.as_ref().map(|scram| scram.0.clone());
    let acl = (declared.acl.as_ref()).map(|rules| rules.iter().map(|it| it.0.clone()).collect());
    let has_list = declared.publish.is_some() || declared.subscribe.is_some();
    if declared.default_roles_only
        && (has_list || declared.acl.is_some() || declared.roles.is_some())
    {
        return Err(LISTS_AND_NONE.to_owned());
    }
    let kept = kept.filter(|_| !declared.default_roles_only);
    let has_both = declared.publish.is_some() && declared.subscribe.is_some();
    // Pruning removes a binding, but asks nothing of a user that has none.
    let earlier = (old.and_then(binding::shown)).filter(|is_bound| !(prunes && *is_bound));
    let user = User {
        binds_client_id: false,
        old_password: (old.filter(|old| old.password_hash == *password_hash))
            .and_then(|old| old.old_password.clone()),
        acl: acl.or_else(|| kept.filter(|_| !has_both)?.acl.clone()),
        roles: declared.roles.clone().or_else(|| kept?.roles.clone()),
        password_hash: password_hash.clone(),
        scram: scram.or_else(|| same_password?.scram.clone()),
        publish: (declared.publish.as_deref().map(texts)).or_else(|| kept?.publish.clone()),
        subscribe: (declared.subscribe.as_deref().map(texts)).or_else(|| kept?.subscribe.clone()),
    };
    binding::answered(user, declared.bind_client_id.or(earlier)).map(Item::User)
}

fn key_of(declared: &DeclaredKey, before: Option<&Item>, prunes: bool) -> Result<Item, String> {
    let old = match before {
        Some(Item::Key(old)) => Some(old),
        _ => None,
    };
    let given = declared.secret_sha256.as_ref().map(|hash| hash.bytes());
    let hash = given
        .or_else(|| Some(old?.hash))
        .ok_or("a new key needs a secret_sha256; or create it with `bifrust key create` first")?;
    let kept = old.filter(|_| !prunes);
    Ok(Item::Key(ApiKey {
        hash,
        role: declared.role.into(),
        expires_at: (declared.expires_at.map(|time| time.0)).or_else(|| kept?.expires_at),
        creator: old.and_then(|old| old.creator.clone()),
    }))
}

pub(super) fn mistake(target: &Target, message: String) -> Mistake {
    let tenant = target.tenant.iter();
    let owner = tenant.flat_map(|tenant| ["tenants", tenant.as_str()]);
    let table = (target.kind != Kind::Tenant).then(|| target.kind.table());
    let own = table.into_iter().flat_map(|table| [table, &target.name]);
    let path = owner
        .chain(own)
        .filter(|it| !it.is_empty())
        .map(str::to_owned)
        .collect();
    Mistake { path, message }
}
