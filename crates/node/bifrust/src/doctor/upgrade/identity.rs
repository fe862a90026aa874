//! Names the logins that an upgrade refuses because of their tenant, their certificate, their server or their name.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bifrust_node::Config;
use bifrust_node::config::{MethodConfig, unproved_logins};
use bifrust_providers::{LdapAuth, Location};
use bifrust_tls_files::{Authority, Issuer};
use serde::Deserialize;
use serde_json::Value;

use super::{Found, Object, Old, Tenant, list, quoted, read};

#[derive(Deserialize)]
struct Session {
    client_id: String,
    user: Option<String>,
    persistent: bool,
}

pub(super) fn check(old: &Old<'_>, found: &mut Vec<Found>) -> anyhow::Result<()> {
    let own = old.config.and_then(|it| it.self_service.as_ref());
    let shared = own.map(|it| it.shared_authorities()).transpose();
    let shared = shared.map_err(anyhow::Error::msg)?.unwrap_or_default();
    let mut texts = contested_authorities(&old.tenants, &shared);
    if !own.is_some_and(|it| it.allows_insecure) {
        texts.extend(old.tenants.iter().flat_map(insecure_methods));
    }
    if let Some(config) = old.config {
        texts.extend(unproved_logins(config));
        texts.extend(strict_listeners(config));
        texts.extend(ldap_names(old, config, found)?);
    }
    found.extend(texts.into_iter().map(Found::Warning));
    Ok(())
}

fn text<'a>(object: &'a Object, field: &str) -> Option<&'a str> {
    object.fields.get(field).and_then(Value::as_str)
}

/// The CAs whose devices can enter several tenants.
fn contested_authorities(tenants: &[Tenant], shared: &HashSet<Issuer>) -> Vec<String> {
    let mut all = Vec::new();
    for tenant in tenants {
        for object in &tenant.authorities {
            let authority = text(object, "certificate").and_then(|it| Authority::of_text(it).ok());
            let authority = authority.filter(|it| !shared.contains(&it.identity()));
            all.extend(authority.map(|it| (&tenant.name, &object.name, it)));
        }
    }
    let mut index: BTreeMap<Issuer, Vec<_>> = BTreeMap::new();
    for it in &all {
        for key in it.2.issuers().iter().copied().chain([it.2.identity()]) {
            index.entry(key).or_default().push(it);
        }
    }
    let remedy = "delete one registration with bifrust ca delete, or add the CA to self_service.shared_ca_file";
    let mut texts = Vec::new();
    for (tenant, name, authority) in &all {
        let of_others = |key: Issuer| {
            let named = index.get(&key).into_iter().flatten();
            named.filter(move |it| it.0 != *tenant)
        };
        if let Some((other, ..)) = of_others(authority.identity()).next() {
            texts.push(format!(
                "the CA {name} of the tenant {tenant} will admit no device, because the tenant {other} has it too; {remedy}"
            ));
        }
        let parents = authority.parents().flat_map(of_others);
        let parents = parents.filter(|it| it.2.has_signed(authority));
        for (other, root) in BTreeSet::from_iter(parents.map(|it| (it.0, it.1))) {
            texts.push(format!(
                "the CA {root} of the tenant {other} will refuse the devices of the intermediate CA {name}, which the tenant \
                 {tenant} has registered; {remedy}"
            ));
        }
    }
    texts
}

fn insecure_methods(tenant: &Tenant) -> impl Iterator<Item = String> {
    tenant.methods.iter().filter_map(move |method| {
        let has_keys = ["secret", "public_keys"].iter().any(|it| method.fields.contains_key(*it));
        let issuer = text(method, "issuer").filter(|_| !has_keys);
        let url = text(method, "url").or_else(|| text(method, "jwks_url")).or(issuer)?;
        Location::of_http(url).is_ok_and(|it| !it.is_secure()).then(|| {
            format!(
                "the authenticator {} of the tenant {} will refuse its clients, because its URL has no TLS; let the tenant \
                 use https://, or set self_service.allow_insecure = true",
                method.name, tenant.name
            )
        })
    })
}

fn strict_listeners(config: &Config) -> impl Iterator<Item = String> {
    let strict = (config.listeners.iter())
        .filter(|it| it.habits.strict_certificates)
        .filter(|it| it.tls.as_ref().is_some_and(|tls| tls.clients.is_some()));
    strict.map(|listener| {
        format!(
            "the listener {} will refuse client certificates with minor flaws. If the log of an old node says \"accepted a \
             client certificate that strict_certificates = true would refuse\", issue these certificates again, or set \
             strict_certificates = false",
            listener.address
        )
    })
}

/// A session or a ban does not name its authenticator, so those of all users that the broker does not have count.
fn ldap_names(
    old: &Old<'_>,
    config: &Config,
    found: &mut Vec<Found>,
) -> anyhow::Result<Vec<String>> {
    let (mut texts, mut changes_names) = (Vec::new(), false);
    for (name, method) in &config.chains.methods {
        let MethodConfig::Ldap(ldap) = method else {
            continue;
        };
        let follows_password = config.all_chains().any(|chain| {
            let mut later = chain.names.iter().skip_while(|it| *it != "password");
            later.any(|it| it == name)
        });
        if follows_password {
            texts.push(format!(
                "the authenticator {name} will refuse a user who has the name of a user of the broker with a password, in \
                 any spelling; rename or remove one of the two"
            ));
        }
        if ldap.name_attribute.is_none() {
            changes_names = true;
            texts.push(format!(
                "the authenticator {name} will take user names in lower case, also for %u, and refuse names that are not \
                 ASCII; set name_attribute to use the directory's spelling"
            ));
        }
    }
    if !changes_names {
        return Ok(texts);
    }
    let bans: Vec<Object> = read(old.node, "bans", found)?;
    texts.extend(
        bans.iter()
            .filter_map(|ban| lapsing_ban(ban, "all tenants")),
    );
    for tenant in &old.tenants {
        let users = BTreeSet::from_iter(tenant.users.iter().map(|it| it.name.as_str()));
        let owner = format!("the tenant {}", tenant.name);
        let bans: Vec<Object> = list(old.node, &tenant.name, "bans", found)?;
        let bans =
            (bans.iter()).filter(|it| text(it, "user").is_none_or(|user| !users.contains(user)));
        texts.extend(bans.filter_map(|ban| lapsing_ban(ban, &owner)));
        let sessions: Vec<Session> = list(old.node, &tenant.name, "clients", found)?;
        for session in sessions.iter().filter(|it| it.persistent) {
            if let Some(user) = session.user.as_deref().filter(|it| !users.contains(it))
                && LdapAuth::plain_name(user).is_none_or(|plain| plain != user)
            {
                texts.push(format!(
                    "if {user:?} of {owner} logs in by LDAP, that user will not be able to resume the session {}; let it \
                     fetch its messages, then run: bifrust client kick --end-session --tenant {} -- {}",
                    session.client_id,
                    quoted(&tenant.name),
                    quoted(&session.client_id)
                ));
            }
        }
    }
    Ok(texts)
}

fn lapsing_ban(ban: &Object, owner: &str) -> Option<String> {
    let user = text(ban, "user")?;
    let plain = LdapAuth::plain_name(user).filter(|plain| plain != user)?;
    Some(format!(
        "the ban {} of {owner} will not match if {user:?} logs in by LDAP; ban the user {plain:?} too",
        ban.name
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn certificate(name: &str) -> String {
        let folder = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../platform/tls-files/tests/files/pki"
        );
        std::fs::read_to_string(format!("{folder}/{name}.pem")).unwrap()
    }

    fn object(fields: &Value) -> Object {
        serde_json::from_value(json!({"name": "x", "fields": fields})).unwrap()
    }

    fn tenant(name: &str, authority: &str) -> Tenant {
        Tenant {
            name: name.to_owned(),
            users: Vec::new(),
            authorities: vec![object(&json!({"certificate": certificate(authority)}))],
            methods: Vec::new(),
            roles: Vec::new(),
        }
    }

    #[test]
    fn authorities_whose_devices_enter_two_tenants_are_named_unless_they_are_shared() {
        let shared = HashSet::from([Authority::of_text(&certificate("ca")).unwrap().identity()]);
        // `root` has signed `ca` and `next`, which have the same name and different keys.
        for (other, count) in [("ca", 2), ("root", 1), ("next", 0)] {
            let tenants = [tenant("a", "ca"), tenant("b", other)];
            assert_eq!(
                contested_authorities(&tenants, &HashSet::new()).len(),
                count,
                "{other}"
            );
            assert!(contested_authorities(&tenants, &shared).is_empty());
        }
    }

    #[test]
    fn only_an_authenticator_that_calls_another_machine_without_tls_is_named() {
        for (fields, count) in [
            (json!({"url": "http://a.example"}), 1),
            (json!({"issuer": "http://a.example"}), 1),
            (
                json!({"issuer": "http://a.example", "secret": "(hidden)"}),
                0,
            ),
            (
                json!({"issuer": "http://a.example", "jwks_url": "https://a.example"}),
                0,
            ),
            (json!({"url": "http://127.0.0.1"}), 0),
        ] {
            let tenant = Tenant {
                methods: vec![object(&fields)],
                ..tenant("a", "ca")
            };
            assert_eq!(insecure_methods(&tenant).count(), count, "{fields}");
        }
    }
}
