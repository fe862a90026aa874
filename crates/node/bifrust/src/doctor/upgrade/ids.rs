//! Finds the clients that have the id of another user whose ids a role binds. Release 0.5.0 accepts them.

use std::collections::HashSet;

use bifrust_api::user_of_id;
use serde::Deserialize;

use super::{Found, Old, Tenant, list, quoted};

#[derive(Deserialize)]
struct Client {
    #[serde(rename = "client_id")]
    id: String,
    user: Option<String>,
}

pub(super) fn check(old: &Old<'_>, found: &mut Vec<Found>) -> anyhow::Result<()> {
    for tenant in &old.tenants {
        let bound = bound_users(tenant);
        if bound.is_empty() {
            continue;
        }
        let clients: Vec<Client> = list(old.node, &tenant.name, "clients", found)?;
        found.extend(
            clients
                .iter()
                .filter_map(|it| refusal(&tenant.name, &bound, it))
                .map(Found::Warning),
        );
    }
    Ok(())
}

fn bound_users(tenant: &Tenant) -> HashSet<&str> {
    let is_on =
        |role: &super::Object, field: &str| role.fields.get(field).is_some_and(|it| *it == true);
    let binding: Vec<_> = tenant
        .roles
        .iter()
        .filter(|it| is_on(it, "bind_client_id"))
        .collect();
    let users = tenant.users.iter().filter(|user| {
        let named = user.roles.as_deref().unwrap_or_default();
        binding
            .iter()
            .any(|role| is_on(role, "default") || named.contains(&role.name))
    });
    users.map(|it| it.name.as_str()).collect()
}

fn refusal(tenant: &str, bound: &HashSet<&str>, client: &Client) -> Option<String> {
    let owner = user_of_id(&client.id)?;
    (bound.contains(&*owner) && client.user.as_deref() != Some(&*owner)).then(|| {
        format!(
            "the client {} of the tenant {tenant} will be refused, because a role binds its id to another user, {}; \
             give the client another id",
            quoted(&client.id),
            quoted(&owner)
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn only_another_user_with_the_id_of_a_bound_user_is_named() {
        let tenant = Tenant {
            name: "acme".to_owned(),
            users: from_value(json!([{"name": "pump", "roles": ["pumps"]}, {"name": "app"}]))
                .unwrap(),
            roles: from_value(json!([{"name": "pumps", "fields": {"bind_client_id": true}}]))
                .unwrap(),
            authorities: Vec::new(),
            methods: Vec::new(),
        };
        for (id, user, is_named) in [
            ("pump/monitor", "app", true),
            ("pump/monitor", "pump", false),
            ("pumps", "app", false),
            ("app", "bob", false),
        ] {
            let client = from_value(json!({"client_id": id, "user": user})).unwrap();
            let told = refusal("acme", &bound_users(&tenant), &client);
            assert_eq!(told.is_some(), is_named, "{id} of {user}");
        }
    }
}
