//! Finds the users of a tenant whose client ids are bound to their names.

use bifrust_model::TenantName;
use bifrust_registry::{Registry, User};

use super::policy::{RoleTexts, stored_roles};

/// What binds the client ids in one tenant.
pub struct Bindings {
    /// Whether the tenant's setting or a default role binds the ids of all users.
    binds_all: bool,
    /// The names of the roles that bind.
    roles: Vec<String>,
}

impl Bindings {
    /// The bindings as the registry has them now.
    pub fn of(registry: &Registry, tenant: &TenantName) -> Self {
        let mut bindings = Self {
            binds_all: registry.settings_by_name(tenant).bind_client_ids,
            roles: Vec::new(),
        };
        for (name, item) in stored_roles(registry, tenant) {
            let role = RoleTexts::of(&item);
            if role.bind_client_id {
                bindings.binds_all |= role.default;
                bindings.roles.push(name);
            }
        }
        bindings
    }

    /// Whether the client ids of this user are bound.
    pub fn binds(&self, user: &User) -> bool {
        let mut roles = user.roles.iter().flatten();
        self.binds_all || user.binds_client_id || roles.any(|it| self.roles.contains(it))
    }
}
