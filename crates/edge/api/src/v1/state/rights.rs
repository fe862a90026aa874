//! Keeps a document from widening the rights of clients unnoticed.

use std::collections::BTreeMap;

use bifrust_formats::declared_state::{DeclaredState, Mistake};
use bifrust_management::nodes::Nodes;
use bifrust_objects::authority_warnings;
use bifrust_registry::{Change, Item, Kind, Registry, Target, User};

use super::comparison::mistake;
use crate::problem::Problem;
use crate::v1::lifted_limits::lifted_limits;
use crate::v1::objects::revoking::{dropped_count, last_deletions};
use crate::v1::roles::{doubts, placeholder_warning_of};
use crate::v1::users::files::{self, FileUser, Key, key_of};

/// The users of the users files that changes hide or remove.
#[derive(Default)]
pub(super) struct Namesakes(BTreeMap<Key, FileUser>);

impl Namesakes {
    /// Adds those of further changes.
    pub(super) async fn find(&mut self, nodes: &Nodes, changes: &[Change]) -> Result<(), Problem> {
        let users = changes.iter().filter(|it| it.target.kind == Kind::User);
        let keys = users.filter(|it| it.before.is_none() || it.after.is_none());
        let keys = keys.map(|it| key_of(&it.target)).collect();
        let found = files::find(nodes, keys).await?;
        self.0.extend(found);
        Ok(())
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
        state: &DeclaredState,
        prunes: bool,
    ) -> Result<(), Mistake> {
        for change in changes {
            if let (Some(hidden), Some(Item::User(user))) =
                (self.get(&change.target), &mut change.after)
                && !state.has_default_roles_only(&change.target)
            {
                keep_rules(user, hidden, prunes).map_err(|why| mistake(&change.target, why))?;
                (change.check()).map_err(|error| mistake(&change.target, error.to_string()))?;
            }
        }
        Ok(())
    }

    /// Binds the client ids of each new user that hides a bound one, unless the document says whether they are bound.
    pub(super) fn pass_on_bindings(
        &self,
        changes: &mut [Change],
        state: &DeclaredState,
        prunes: bool,
    ) -> Result<(), Mistake> {
        for change in changes {
            if self
                .get(&change.target)
                .is_some_and(FileUser::binds_client_id)
                && (state.user(&change.target)).is_none_or(|it| it.bind_client_id.is_none())
                && let Some(Item::User(user)) = &mut change.after
            {
                // The next run with the same document would remove the binding again.
                if prunes {
                    let why = "this user hides one in the users file, whose binding of client ids pruning would lift; \
                               give it bind_client_id";
                    return Err(mistake(&change.target, why.to_owned()));
                }
                user.binds_client_id = true;
            }
        }
        Ok(())
    }

    /// Whether the change creates a user that no users file has either.
    pub(super) fn is_new_user(&self, change: &Change) -> bool {
        let target = &change.target;
        target.kind == Kind::User && change.before.is_none() && self.get(target).is_none()
    }

    /// The warnings that need no other change.
    pub(super) fn warnings(&self, change: &Change) -> Vec<String> {
        let namesake = self.get(&change.target).map(|_| match change.after {
            Some(_) => "it hides the user of the same name in the users file",
            None => "the user of the same name in the users file stays without effect",
        });
        (namesake.map(str::to_owned).into_iter())
            .chain(change.after.as_ref().and_then(placeholder_warning_of))
            .chain(lifted_limits(change, true))
            .chain(doubts(change))
            .collect()
    }
}

/// The warnings for the authorities among these changes, which depend on each other.
pub(super) fn of_authorities(changes: &[Change], registry: &Registry) -> BTreeMap<Target, String> {
    let (mut warnings, last) = (
        takeovers(changes, registry),
        last_deletions(registry, changes),
    );
    for change in changes {
        if let count @ 1.. = dropped_count(change, &last) {
            let warning = format!(
                "the tenant has no other authority, so its revocations end: {count}; if you register it again, give all \
                 its lists"
            );
            warnings.insert(change.target.clone(), warning);
        }
    }
    warnings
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
