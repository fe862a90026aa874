//! Finds the clients with control characters in their names, and the stored settings whose effect changes.

use bifrust_api::types::{NodeList, Setting, SettingLayer, SettingList};
use bifrust_model::control_character;
use serde::Deserialize;

use super::{Found, Old, list, none_if_unknown, quoted};
use crate::manage::segment;

/// Maximum number of tenants that one warning names.
const NAMED_MAX: usize = 10;

/// Bytes of the largest message of QoS 1 or 2 that a cluster accepts.
const CLUSTER_MESSAGE_MAX: u64 = 16 << 20;

#[derive(Deserialize)]
struct Client {
    client_id: String,
    user: Option<String>,
}

pub(super) fn check(old: &Old<'_>, found: &mut Vec<Found>) -> anyhow::Result<()> {
    let (mut with_one_copy, mut with_max_inflight) = (Vec::new(), Vec::new());
    let mut with_large_messages = Vec::new();
    let NodeList { items: nodes } = old.node.get("nodes", &[])?;
    for tenant in old.tenants.iter().map(|it| it.name.as_str()) {
        // This list has no pages.
        let path = format!("tenants/{}/settings", segment(tenant));
        let settings = none_if_unknown(old.node.get(&path, &[]).map(|it: SettingList| it.items))?;
        let named = |name: &str| settings.iter().find(|it| it.name == name);
        if named("CopyPerSubscriptionId").is_some_and(|it| is_stored(it) && it.value == false) {
            with_one_copy.push(tenant);
        }
        if named("MaxInflight").is_some_and(|it| !matches!(it.layer, SettingLayer::Default)) {
            with_max_inflight.push(tenant);
        }
        let packet_max = named("MaxUserPayloadBytes").and_then(|it| it.value.as_u64());
        if nodes.len() > 1 && packet_max > Some(CLUSTER_MESSAGE_MAX) {
            with_large_messages.push(tenant);
        }
        let config_refuses = old.config.is_none_or(|config| {
            let own = config.tenants.iter().find(|it| it.0.as_str() == tenant);
            own.map_or(&config.settings, |it| it.1)
                .refuse_control_characters
        });
        let is_off_by_default = |it: &Setting| it.value == false && !is_stored(it);
        if config_refuses && named("RefuseControlCharacters").is_some_and(is_off_by_default) {
            let clients: Vec<Client> = list(old.node, tenant, "clients", found)?;
            let refusals = clients.iter().filter_map(|it| refusal(tenant, it));
            found.extend(refusals.map(Found::Warning));
        }
    }
    let warnings = [
        warning(
            &with_one_copy,
            "CopyPerSubscriptionId = false will have no effect, so each subscription identifier gets its own copy of a message",
        ),
        warning(
            &with_max_inflight,
            "MaxInflight will also limit clients of MQTT 5 without Receive Maximum; remove it, and each client gets as many \
             messages as suit its pace",
        ),
        warning(
            &with_large_messages,
            "the cluster will refuse messages of QoS 1 and 2 above 16 MiB, which MaxUserPayloadBytes allows",
        ),
    ];
    found.extend(warnings.into_iter().flatten().map(Found::Warning));
    Ok(())
}

/// Whether the tenant or its plan has the setting.
fn is_stored(setting: &Setting) -> bool {
    !matches!(setting.layer, SettingLayer::Default | SettingLayer::Config)
}

fn refusal(tenant: &str, client: &Client) -> Option<String> {
    control_character(&client.client_id).or_else(|| control_character(client.user.as_deref()?))?;
    Some(format!(
        "the client {} of the tenant {tenant} will be refused, because its id or its user name has a control character; \
         rename it, or set RefuseControlCharacters = false",
        quoted(&client.client_id)
    ))
}

fn warning(tenants: &[&str], change: &str) -> Option<String> {
    let names = tenants[..tenants.len().min(NAMED_MAX)].join(", ");
    Some(match tenants.len() {
        0 => return None,
        1 => format!("for the tenant {names}, {change}"),
        2..=NAMED_MAX => format!("for the tenants {names}, {change}"),
        all => format!("for {all} tenants, among them {names}, {change}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_with_a_control_character_is_named() {
        for (id, user, is_named) in [
            ("modem\r", None, true),
            ("modem", Some("a\tb"), true),
            ("modem 7", Some("é"), false),
        ] {
            let client = Client {
                client_id: id.to_owned(),
                user: user.map(str::to_owned),
            };
            assert_eq!(refusal("acme", &client).is_some(), is_named, "{id:?}");
        }
    }

    #[test]
    fn one_warning_covers_all_tenants() {
        assert_eq!(warning(&[], "x"), None);
        assert_eq!(warning(&["a"], "x").unwrap(), "for the tenant a, x");
        let many = warning(&["a"; 500], "x").unwrap();
        assert!(many.starts_with("for 500 tenants") && many.len() < 80);
    }
}
