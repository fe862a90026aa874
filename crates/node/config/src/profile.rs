//! The name and the roles with which a node shows itself to operators.

use bifrust_api::node_names::{NAME_BYTES_MAX, Profile};
use bifrust_kv::Placement;

use crate::Config;
use crate::assemble::cluster::STORES;

/// The name of a node whose host has no usable one.
const NAMELESS: &str = "unnamed";

/// The name and the roles of the node with this config.
pub fn profile(config: &Config) -> Profile {
    let name = (config.node_name.clone()).unwrap_or_else(|| name_of_host(&bifrust_os::host_name()));
    // From the fields, because an embedding program may have changed them.
    let stored = match config.cluster.as_ref().map(|cluster| &cluster.placement) {
        None | Some(Placement::All) => vec!["store"],
        Some(Placement::None) => Vec::new(),
        Some(Placement::Only(services)) => {
            let stores = STORES
                .iter()
                .filter(|(_, service)| services.iter().any(|it| it == service));
            stores.map(|(role, _)| *role).collect()
        }
    };
    let serves = (!config.listeners.is_empty()).then_some("mqtt");
    let roles = serves
        .into_iter()
        .chain(stored)
        .map(str::to_owned)
        .collect();
    Profile { name, roles }
}

/// A valid name for any host name: Linux allows all bytes in one.
fn name_of_host(host: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric();
    let inner = host.trim_matches(|char| !is_plain(char)).chars();
    let chars = inner.map(|char| {
        if is_plain(char) || "._".contains(char) {
            char
        } else {
            '-'
        }
    });
    let name: String = chars.take(NAME_BYTES_MAX).collect();
    if name.is_empty() {
        NAMELESS.to_owned()
    } else {
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_host_name_gives_a_valid_name() {
        for (host, name) in [
            ("Pod-1.example_a\n", "Pod-1.example_a"),
            ("(none)\n", "none"),
            ("-büro \"2\"\u{1b}x", "b-ro--2--x"),
            ("温度\n", NAMELESS),
            (&"a".repeat(65), &"a".repeat(64)),
        ] {
            assert_eq!(name_of_host(host), name);
            assert!(bifrust_api::node_names::is_valid(name), "{name}");
        }
    }
}
