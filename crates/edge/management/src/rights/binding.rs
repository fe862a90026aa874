//! Warns of rules with `%c` whose clients may choose any id, and so may pose as another device.

use bifrust_model::TenantName;
use bifrust_objects::stored_fields;
use bifrust_providers::has_client_id;
use bifrust_registry::{Item, Kind, Registry, User};
use serde::Deserialize;

use super::policy::{RoleTexts, stored_roles};

const UNBOUND: &str = "a rule has %c, but a client can choose the id of another device and use its topics; write %u, or \
     bind client ids to user names with a role's bind_client_id or the tenant's setting BindClientIds";

/// What binds the client ids in one tenant.
pub struct Bindings {
    /// Whether the tenant's setting or a default role binds the ids of all users.
    binds_all: bool,
    /// The names of the roles that bind.
    roles: Vec<String>,
}

/// The fields of a role or an authority that have rules or bind ids.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ObjectTexts {
    rules: Option<Vec<String>>,
    publish: Option<Vec<String>>,
    subscribe: Option<Vec<String>>,
    roles: Option<Vec<String>>,
    bind_client_id: Option<bool>,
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

    /// Whether a user has rules that need a binding. That is cheaper to find out than the bindings of its tenant.
    pub fn are_needed_by(user: &User) -> bool {
        has_client_id(
            [&user.publish, &user.subscribe, &user.acl]
                .into_iter()
                .flatten()
                .flatten(),
        )
    }

    /// Whether the client ids of this user are bound.
    pub fn binds(&self, user: &User) -> bool {
        self.binds_with(user.roles.as_deref())
    }

    fn binds_with(&self, roles: Option<&[String]>) -> bool {
        self.binds_all || (roles.unwrap_or_default().iter()).any(|it| self.roles.contains(it))
    }

    /// The warning about a user's own rules.
    pub fn warning_for_user(&self, user: &User) -> Option<&'static str> {
        (!self.binds(user) && Self::are_needed_by(user)).then_some(UNBOUND)
    }

    /// The warning about the rules of a user, a role or an authority. Other items have none.
    pub fn warning_for(&self, item: &Item) -> Option<&'static str> {
        if let Item::User(user) = item {
            return self.warning_for_user(user);
        }
        let object =
            (item.object()).filter(|it| matches!(it.kind, Kind::Role | Kind::Authority))?;
        let texts: ObjectTexts = serde_json::from_value(stored_fields(object).into()).ok()?;
        let is_bound =
            texts.bind_client_id == Some(true) || self.binds_with(texts.roles.as_deref());
        let lists = [&texts.rules, &texts.publish, &texts.subscribe];
        (!is_bound && has_client_id(lists.into_iter().flatten().flatten())).then_some(UNBOUND)
    }
}

#[cfg(test)]
mod tests {
    use bifrust_registry::Object;

    use super::*;

    #[test]
    fn an_authority_with_the_client_id_in_a_rule_gets_a_warning_unless_something_binds_it() {
        for (json, binds_all, warns) in [
            (r#"{"publish":["up/%c"]}"#, false, true),
            (r#"{"subscribe":["%c"],"roles":["loose"]}"#, false, true),
            (r#"{"subscribe":["%c"],"roles":["bound"]}"#, false, false),
            (r#"{"publish":["%c"],"bind_client_id":true}"#, false, false),
            (r#"{"publish":["up/%c"]}"#, true, false),
            (r#"{"publish":["up/%u"]}"#, false, false),
        ] {
            let roles = vec!["bound".to_owned()];
            let bindings = Bindings { binds_all, roles };
            let authority = Item::Object(Object {
                kind: Kind::Authority,
                json: json.into(),
            });
            assert_eq!(bindings.warning_for(&authority).is_some(), warns, "{json}");
        }
    }
}
