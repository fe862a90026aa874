//! Suspends, resumes and deletes the tenants of a document, and finds what earlier pruning has kept.

use std::collections::HashSet;

use bifrust_formats::declared_state::{DeclaredState, DeclaredTenant, Mistake};
use bifrust_formats::fields::{Tenant, UserName};
use bifrust_model::TenantName;
use bifrust_registry::{Change, Item, Kind, Mark, Target, TenantState};

use super::{CHANGE_BYTES, Comparison};

const SUSPENDED: &str = "the document does not name it, so it is suspended and keeps its data; --delete-data deletes it";

impl Comparison<'_> {
    /// The tenants that a pruning document does not name.
    fn unnamed(&self, state: &DeclaredState) -> Vec<(TenantName, TenantState)> {
        let all = (self.registry).tenants(None, if self.prunes { usize::MAX } else { 0 });
        let unnamed =
            (all.iter()).filter(|it| !state.tenants.0.contains_key(&Tenant(it.name.clone())));
        unnamed
            .map(|it| (it.name.clone(), self.registry.state(it.number)))
            .collect()
    }

    /// The plans of the tenants that stay although the document lacks them. Other limits could cost these tenants data.
    pub(super) fn plans_of_lacking(&self, state: &DeclaredState) -> HashSet<String> {
        let staying = self.unnamed(state).into_iter().filter(|_| self.keeps_data);
        staying.filter_map(|(_, it)| it.plan).collect()
    }

    pub(super) fn lacking_tenants(&mut self, state: &DeclaredState) {
        for (name, before) in self.unnamed(state) {
            let target = Target::tenant(&name);
            if self.keeps_data && before.is_suspended {
                self.found.lacking.keep(target, SUSPENDED);
                continue;
            }
            let after = self.keeps_data.then(|| TenantState {
                is_suspended: true,
                is_suspended_by_apply: true,
                ..before.clone()
            });
            if after.is_some() {
                (self.found.lacking.warnings).insert(target.clone(), SUSPENDED.to_owned());
            }
            self.changes.push(Change {
                target,
                before: Some(Item::Tenant(before)),
                after: after.map(Item::Tenant),
            });
        }
    }

    /// Whether a tenant that the document names is suspended afterwards, and whether by a document.
    pub(super) fn suspension(&self, declared: Option<bool>, before: Option<&Item>) -> (bool, bool) {
        let (is_suspended, by_apply) = match before {
            Some(Item::Tenant(it)) => (it.is_suspended, it.is_suspended_by_apply),
            _ => (false, false),
        };
        match declared {
            Some(false) => (false, false),
            // Older nodes cannot store who has suspended a tenant.
            Some(true) if !is_suspended => (true, self.registry.stores_marks()),
            None if self.prunes && by_apply => (false, false),
            Some(true) | None => (is_suspended, by_apply),
        }
    }

    /// Deletes the sessions and revocations that earlier pruning has kept, unless the document brings back their owner.
    pub(super) fn remains_of(
        &mut self,
        name: &TenantName,
        tenant: &DeclaredTenant,
    ) -> Result<(), Mistake> {
        let registry = self.registry;
        let Some(known) = registry.known(name).filter(|_| !self.keeps_data) else {
            return Ok(());
        };
        let marks = usize::try_from(registry.count(known.number, Kind::Mark)).unwrap_or(usize::MAX);
        self.room.take(marks.saturating_mul(CHANGE_BYTES))?;
        let is_left = |mark: &Mark| match mark {
            // The removal of a user that exists removes its mark.
            Mark::KeptSessions(_, user) => {
                !tenant.users.0.contains_key(&UserName(user.clone()))
                    && registry.get(&Target::user(name, user)).is_none()
            }
            Mark::KeptRevocations(_) => tenant.authorities.is_empty(),
            _ => false,
        };
        let left = registry.marks_of(name).into_iter().filter(is_left);
        (self.found.lacking.remains).extend(left.filter_map(|mark| registry.clear_mark(&mark)));
        Ok(())
    }
}
