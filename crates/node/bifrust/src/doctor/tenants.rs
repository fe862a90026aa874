//! Finds the sections `[tenants.NAME]` of the config whose tenants do not exist.

use std::collections::BTreeSet;

use bifrust_model::DEFAULT_TENANT;
use bifrust_node::Config;
use bifrust_node::config::Sources;
use serde::Deserialize;

use super::Found;
use crate::escape::printable;
use crate::manage::Remote;

#[derive(Deserialize)]
struct Named {
    name: String,
}

/// Only a running node knows the tenants.
pub(super) fn check(sources: &Sources, config: &Config) -> Vec<Found> {
    let named = config.tenants.keys().chain(config.chains.tenants.keys());
    // The default tenant comes with its first client.
    let named = BTreeSet::from_iter(named.filter(|it| it.as_str() != DEFAULT_TENANT));
    if named.is_empty() {
        return Vec::new();
    }
    let tenants = match tenants(sources) {
        Ok(tenants) => tenants,
        Err(error) => {
            return vec![Found::Warning(printable(&format!(
                "cannot check that the tenants of the sections [tenants.NAME] exist; run this command while the node runs: {}",
                crate::exit::in_words(&error)
            )))];
        }
    };
    let unused = named
        .into_iter()
        .filter(|it| !tenants.contains(it.as_str()));
    let warning =
        |name| bifrust_providers::unused_section(name, tenants.iter().map(String::as_str));
    unused.map(warning).map(Found::Warning).collect()
}

fn tenants(sources: &Sources) -> anyhow::Result<BTreeSet<String>> {
    let node = Remote::of_config(sources)?.client_of_own_node()?;
    let all: Vec<Named> = node.list("tenants", &[], None)?;
    Ok(all.into_iter().map(|it| it.name).collect())
}
