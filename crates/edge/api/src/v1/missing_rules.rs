//! Refuses to create a user or an authority that may do nothing, unless the request says that this is meant.
//!
//! A change of an existing one is never refused, so that nothing keeps an admin from taking rights away.

use std::collections::BTreeMap;

use bifrust_formats::declared_state::{allows_by_default, lacks_rules};
use bifrust_model::TenantName;
use bifrust_registry::{Change, Kind, Registry, Target};

use crate::problem::Problem;

const REMEDY: &str = "give it publish or subscribe rules or a role (--publish, --subscribe, --role), or the rules for all \
     topics (--all-topics). An empty list says that it gets no topic on purpose";

/// Whether the change creates a user or an authority without any list.
pub(super) fn creates_without_rules(change: &Change) -> bool {
    change.before.is_none() && change.after.as_ref().is_some_and(lacks_rules)
}

/// Checks a request that changes one item.
pub(super) fn check_one(registry: &Registry, change: &Change) -> Result<(), Problem> {
    let target = &change.target;
    let has_default = |tenant: &TenantName| has_default_role_after(registry, &[], tenant);
    if !creates_without_rules(change) || target.tenant.as_ref().is_some_and(has_default) {
        return Ok(());
    }
    Err(Problem::invalid(format!(
        "the new {target} has no topic rules, so its clients could do nothing; {REMEDY}"
    )))
}

/// Whether a default role of the tenant allows some topic once the changes are made.
pub(super) fn has_default_role_after(
    registry: &Registry,
    changes: &[Change],
    tenant: &TenantName,
) -> bool {
    let stored = registry.list(&Target::new(Some(tenant), Kind::Role, ""), usize::MAX);
    let mut roles: BTreeMap<_, _> = (stored.iter())
        .map(|(name, item)| (name, allows_by_default(item)))
        .collect();
    for Change { target, after, .. } in changes {
        if target.kind == Kind::Role && target.tenant.as_ref() == Some(tenant) {
            roles.insert(&target.name, after.as_ref().is_some_and(allows_by_default));
        }
    }
    roles.into_values().any(|allows| allows)
}

#[cfg(test)]
mod tests {
    use bifrust_registry::{Item, Object, User};
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::Fixture;

    fn object(kind: Kind, fields: &Value) -> Item {
        let json = fields.to_string().into();
        Item::Object(Object { kind, json })
    }

    fn new(kind: Kind, item: Item) -> Change {
        Change {
            target: Target::new(Some(&Fixture::tenant()), kind, "a"),
            before: None,
            after: Some(item),
        }
    }

    #[tokio::test]
    async fn only_a_new_user_or_authority_without_any_list_is_refused() {
        let fixture = Fixture::new().await;
        let passes = |change: &Change| check_one(&fixture.registry, change).is_ok();
        let mut bare = new(Kind::User, Item::User(User::default()));
        assert!(!passes(&bare));
        bare.before.clone_from(&bare.after);
        assert!(passes(&bare));
        for list in 0..4 {
            let mut user = User::default();
            *[
                &mut user.publish,
                &mut user.subscribe,
                &mut user.acl,
                &mut user.roles,
            ][list] = Some(Vec::new());
            assert!(passes(&new(Kind::User, Item::User(user))));
        }
        for field in ["publish", "subscribe", "roles", "identity"] {
            let authority = object(Kind::Authority, &json!({field: []}));
            let has_passed = passes(&new(Kind::Authority, authority));
            assert_eq!(has_passed, field != "identity", "{field}");
        }
        assert!(passes(&new(Kind::Role, object(Kind::Role, &json!({})))));
        fixture.stop();
    }

    #[tokio::test]
    async fn a_default_role_counts_if_it_exists_after_the_changes() {
        let fixture = Fixture::new().await;
        let passes = |changes: &[&Change]| {
            let changes: Vec<Change> = changes.iter().copied().cloned().collect();
            has_default_role_after(&fixture.registry, &changes, &Fixture::tenant())
        };
        let role = |is_default: bool| {
            let fields = json!({"default": is_default, "rules": ["deny all a", "allow all #"]});
            new(Kind::Role, object(Kind::Role, &fields))
        };
        let user = new(Kind::User, Item::User(User::default()));
        let (default, other) = (role(true), role(false));
        assert!(passes(&[&user, &default]) && !passes(&[&user, &other]));
        let denying = json!({"default": true, "publish": [], "rules": ["deny all a"]});
        assert!(!passes(&[
            &user,
            &new(Kind::Role, object(Kind::Role, &denying))
        ]));
        fixture.set(&default.target, default.after.clone()).await;
        assert!(passes(&[&user]) && !passes(&[&user, &other]));
        fixture.stop();
    }
}
