//! Asks a running node of release 0.5.0 what an upgrade to this program would refuse or close.

mod full_groups;
mod groups;
mod identity;
mod ids;
mod libraries;
mod rights;

use std::collections::{BTreeMap, BTreeSet};

use bifrust_api::types::{NodeList, UserSource};
use bifrust_node::Config;
use bifrust_node::config::Sources;
use bifrust_providers::UserFile;
use hyper::StatusCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::Found;
use crate::escape::printable;
use crate::manage::{Client, Refusal, Remote, segment};

/// The first release whose nodes need none of these checks.
const UPGRADED: [u64; 2] = [0, 6];

type Check = fn(&Old<'_>, &mut Vec<Found>) -> anyhow::Result<()>;

const CHECKS: &[Check] = &[
    identity::check,
    rights::check,
    ids::check,
    libraries::check,
    groups::check,
    full_groups::check,
];

/// What the old cluster has.
struct Old<'a> {
    node: &'a Client,
    /// `None` if this program refuses the config.
    config: Option<&'a Config>,
    tenants: Vec<Tenant>,
}

struct Tenant {
    name: String,
    /// Those of the registry and of the users files.
    users: Vec<User>,
    authorities: Vec<Object>,
    methods: Vec<Object>,
    roles: Vec<Object>,
}

/// A user, as release 0.5.0 shows it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct User {
    name: String,
    publish: Option<Vec<String>>,
    subscribe: Option<Vec<String>>,
    acl: Option<Vec<String>>,
    roles: Option<Vec<String>>,
    source: UserSource,
    denied_without_rules: bool,
    unnamed_direction: Unnamed,
}

/// An object of a tenant, as release 0.5.0 shows it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Object {
    name: String,
    fields: Map<String, Value>,
    unnamed_direction: Unnamed,
}

/// The direction without rules, where the other one has some.
#[derive(Default, Deserialize)]
struct Unnamed {
    /// Whether the tenant's setting `DenyUnnamedDirection` closes it.
    denied: bool,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

/// Finds nothing unless the node of the config may be an old one: its data folder is old, `--api` names it, or the config
/// does not load.
pub(super) fn check(sources: &Sources, config: Option<&Config>) -> Vec<Found> {
    let has_old_data = config.is_some_and(bifrust_node::has_old_data);
    let is_named = sources.flags.api.is_some();
    if config.is_some() && !has_old_data && !is_named {
        return Vec::new();
    }
    let mut found = Vec::new();
    let asked = match old_node(sources) {
        Ok(Some(node)) => ask(&node, config, &mut found),
        Ok(None) => Ok(()),
        Err(error) if has_old_data || error.is::<Refusal>() => Err(error),
        // Nothing suggests an upgrade.
        Err(_) => Ok(()),
    };
    if let Err(error) = asked {
        found.push(Found::Warning(format!(
            "cannot list all that an upgrade would refuse or close; run this command while the old node runs: {}",
            crate::exit::in_words(&error)
        )));
    }
    // Tenants have chosen most of the names.
    let escaped = found.into_iter().map(|it| match it {
        Found::Ok(text) => Found::Ok(printable(&text)),
        Found::Warning(text) => Found::Warning(printable(&text)),
        Found::Error(text) => Found::Error(printable(&text)),
    });
    escaped.collect()
}

/// The node of the config, unless it is upgraded.
fn old_node(sources: &Sources) -> anyhow::Result<Option<Client>> {
    let node = Remote::of_config(sources)?.client_of_own_node()?;
    let NodeList { items } = node.get("nodes", &[])?;
    let own = items.into_iter().find(|it| it.is_this_node);
    let version = own.and_then(|it| it.state).map(|it| it.version);
    Ok(version.filter(|it| is_old(it)).map(|_| node))
}

fn is_old(version: &str) -> bool {
    let numbers = version.split('.').map_while(|it| it.parse::<u64>().ok());
    numbers.lt(UPGRADED)
}

fn ask(node: &Client, config: Option<&Config>, found: &mut Vec<Found>) -> anyhow::Result<()> {
    let mut tenants = Vec::new();
    for name in tenant_names(node, found)? {
        tenants.push(Tenant {
            users: list(node, &name, "users", found)?,
            authorities: list(node, &name, "authorities", found)?,
            methods: list(node, &name, "methods", found)?,
            roles: list(node, &name, "roles", found)?,
            name,
        });
    }
    // The check of the config reports a file that cannot be read.
    if let Some(Ok(Some(file))) = config.map(|it| UserFile::new(&it.auth.file).load()) {
        take_rules_of_file(&mut tenants, &file.users);
    }
    let old = Old {
        node,
        config,
        tenants,
    };
    CHECKS.iter().try_for_each(|check| check(&old, found))?;
    if found.is_empty() {
        found.push(Found::Ok(
            "no user, CA or authenticator of a tenant loses a right".to_owned(),
        ));
    }
    Ok(())
}

/// Gives the users of the running node's file the rules that they have in the file of the config, which may be a copy
/// that the operator has corrected for the upgrade.
fn take_rules_of_file(tenants: &mut [Tenant], file: &[bifrust_providers::User]) {
    let key = |tenant: &str, name: &str| (tenant.to_owned(), name.to_owned());
    let file: BTreeMap<_, _> = (file.iter().map(|it| (key(&it.tenant, &it.name), it))).collect();
    for Tenant { name, users, .. } in tenants {
        users.retain_mut(|user| {
            if user.source != UserSource::File {
                return true;
            }
            let Some(new) = file.get(&key(name.as_str(), &user.name)) else {
                return false;
            };
            user.publish.clone_from(&new.publish);
            user.subscribe.clone_from(&new.subscribe);
            user.acl.clone_from(&new.acl);
            if new.default_roles_only {
                // The operator has decided its rights, as with empty lists.
                (user.publish, user.subscribe) = (Some(Vec::new()), Some(Vec::new()));
            }
            true
        });
    }
}

/// A tenant of the users file is in the registry only from its first login on.
fn tenant_names(node: &Client, found: &mut Vec<Found>) -> anyhow::Result<BTreeSet<String>> {
    #[derive(Deserialize)]
    struct OfTenant {
        tenant: String,
    }
    let known: Vec<Named> = read(node, "tenants", found)?;
    let users: Vec<OfTenant> = read(node, "users", found)?;
    let names = known.into_iter().map(|it| it.name);
    Ok(names.chain(users.into_iter().map(|it| it.tenant)).collect())
}

/// One of a tenant's lists.
fn list<T: DeserializeOwned>(
    node: &Client,
    tenant: &str,
    what: &str,
    found: &mut Vec<Found>,
) -> anyhow::Result<Vec<T>> {
    none_if_unknown(read(
        node,
        &format!("tenants/{}/{what}", segment(tenant)),
        found,
    ))
}

fn none_if_unknown<T>(listed: anyhow::Result<Vec<T>>) -> anyhow::Result<Vec<T>> {
    match listed {
        // The tenant is not in the registry, or the release had no such objects.
        Err(error)
            if error
                .downcast_ref()
                .is_some_and(|it: &Refusal| it.status == StatusCode::NOT_FOUND) =>
        {
            Ok(Vec::new())
        }
        listed => listed,
    }
}

fn read<T: DeserializeOwned>(
    node: &Client,
    path: &str,
    found: &mut Vec<Found>,
) -> anyhow::Result<Vec<T>> {
    let (mut items, mut missing) = (Vec::new(), Vec::new());
    node.pages(path, &[], None, |page| {
        items.extend(page.items);
        missing.extend(page.missing_nodes);
    })?;
    for it in missing {
        let text = format!(
            "this list lacks the clients and the users file of node {}, which {}",
            it.node, it.reason
        );
        if !found
            .iter()
            .any(|said| matches!(said, Found::Warning(said) if *said == text))
        {
            found.push(Found::Warning(text));
        }
    }
    Ok(items)
}

/// The text as one word of a shell.
fn quoted(text: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./".contains(it);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r#"'"'"'"#)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_0_6_are_old() {
        assert!(["0.5.0", "0.1.0", "0.5.12"].into_iter().all(is_old));
        let own = env!("CARGO_PKG_VERSION");
        assert!(![own, "0.6.0", "0.10.0", "1.0.0"].into_iter().any(is_old));
    }

    #[test]
    fn a_name_stays_one_word_of_a_command() {
        assert_eq!(quoted("acme/pump-7"), "acme/pump-7");
        assert_eq!(quoted("it's $(x)"), r#"'it'"'"'s $(x)'"#);
        assert_eq!(quoted(""), "''");
    }
}
