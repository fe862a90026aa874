//! Keys, settings and flags that no longer change anything.
//!
//! A config file is stored data, so an upgrade must not refuse it without need, and must not silently ignore it either. A
//! retired key loads if its value asks for what the broker always does. Any other value is an error that gives the upgrade
//! step. A retired flag asked for what the broker always does, so scripts may still give it.

use bifrust_model::RetiredSetting;

use crate::keys::Key;
use crate::problem::Problem;
use crate::value_kind::ValueKind;
use crate::values::{Value, Values};

/// A retired key.
pub(crate) struct Retired {
    /// The full name of the key. `*` stands for the name of a tenant or a method.
    pub(crate) key: &'static str,
    /// The value that describes what the broker always does.
    value: bool,
    /// What an operator who has set the other value must do.
    step: &'static str,
}

/// A config of release 0.5.0 with this key closed the users without rules.
pub(crate) const DENY_WITHOUT_RULES: &str = "auth.deny_without_rules";

/// `docs/reference/config.md` lists each row.
pub(crate) const TABLE: &[Retired] = &[
    Retired {
        key: "api.legacy_routes",
        value: false,
        step: "/cluster, /backup and /restore no longer answer without a key; use the commands of this release, or the \
               routes under /v1 with an API key",
    },
    Retired {
        key: DENY_WITHOUT_RULES,
        value: true,
        step: "a client may use only the topics that a rule allows; give rules to the users that `bifrust doctor` names",
    },
    Retired {
        key: "listen.close_when_unavailable",
        value: true,
        step: "a refusal that passes by itself closes the connection without CONNACK; let clients connect again after a \
               closed connection",
    },
];

/// The retired flags, each with its command.
pub const RETIRED_FLAGS: &[(&str, &str)] = &[
    ("group declare", "set-aside-refused"),
    ("init", "deny-without-rules"),
];

/// The path, the value and the step of each retired key. The registry needs the retired settings too, so `bifrust-model`
/// has their rows.
fn rows() -> impl Iterator<Item = (String, bool, &'static str)> {
    let settings = RetiredSetting::ALL.iter().flat_map(|it| {
        ["settings", "tenants.*.settings"]
            .map(|section| (format!("{section}.{}", it.name), it.value, it.step))
    });
    let keys = TABLE
        .iter()
        .map(|it| (it.key.to_owned(), it.value, it.step));
    keys.chain(settings)
}

/// Whether the path is that of a retired key.
pub(crate) fn has(path: &str) -> bool {
    rows().any(|it| it.0 == path)
}

/// The retired keys, for reading them from the sources like other keys.
pub(crate) fn keys() -> impl Iterator<Item = Key> {
    rows().map(|(path, _, step)| Key {
        path,
        value_kind: ValueKind::Switch,
        help: step,
        default: None,
        restricts: false,
    })
}

/// Removes the retired keys from the merged values, and reports those that ask for what the broker no longer does.
/// Returns the others.
pub(crate) fn remove(values: &mut Values, problems: &mut Vec<Problem>) -> Vec<String> {
    let mut loaded = Vec::new();
    for (path, always, step) in rows() {
        let keys = match path.split_once('*') {
            Some((start, end)) => {
                let given = values.under(start).filter(|it| it.0.ends_with(end));
                given.map(|it| format!("{start}{}", it.0)).collect()
            }
            None => vec![path.clone()],
        };
        for key in keys {
            match values.remove(&key) {
                Some((value, _)) if value == Value::Switch(always) => loaded.push(key),
                Some((_, place)) => problems.push(Problem {
                    place,
                    key,
                    message: format!("is retired: {step}; then remove this key"),
                }),
                None => {}
            }
        }
    }
    loaded
}

#[cfg(test)]
mod tests {
    use crate::{Effective, Loaded, Sources, documented};

    const VARIABLE: &str = "BIFRUST__API__LEGACY_ROUTES";

    fn load(api: &str, variable: Option<(&str, &str)>) -> Result<Loaded, String> {
        let sources = Sources {
            file: Some(("b.toml".into(), format!("[api]\n{api}\n"))),
            environment: Vec::from_iter(variable.map(|(name, value)| (name.into(), value.into()))),
            ..Sources::default()
        };
        sources.load().map_err(|problems| problems.to_string())
    }

    #[test]
    fn a_retired_key_loads_with_the_value_that_always_applies() {
        let without = load("", None).unwrap();
        for (api, variable) in [
            ("legacy_routes = false", None),
            ("", Some((VARIABLE, "false"))),
            ("legacy_routes = true", Some((VARIABLE, "false"))),
        ] {
            let loaded = load(api, variable).unwrap();
            assert_eq!(loaded.warnings.0, without.warnings.0);
            assert!(!Effective::to_toml(&loaded.effective).contains("legacy"));
        }
    }

    #[test]
    fn another_value_is_refused_with_its_place_and_the_upgrade_step() {
        for (api, variable, place) in [
            ("legacy_routes = true", None, "b.toml:2"),
            ("legacy_routes = false", Some((VARIABLE, "true")), VARIABLE),
        ] {
            let error = load(api, variable).unwrap_err();
            for part in [place, "api.legacy_routes", "is retired", "under /v1"] {
                assert!(error.contains(part), "{part} is not in {error}");
            }
        }
    }

    #[test]
    fn the_switches_for_what_the_broker_always_does_load_only_if_they_are_on() {
        for (section, key) in [
            ("auth", "deny_without_rules"),
            ("settings", "DenyUnnamedDirection"),
            ("tenants.acme.settings", "DenyUnnamedDirection"),
            ("listen", "close_when_unavailable"),
            ("settings", "CopyPerSubscriptionId"),
            ("settings", "LimitGroupInflight"),
        ] {
            let loaded = load(&format!("[{section}]\n{key} = true"), None).unwrap();
            assert_eq!(loaded.config.auth.had_deny_without_rules, section == "auth");
            assert!(!Effective::to_toml(&loaded.effective).contains(key));
            let error = load(&format!("[{section}]\n{key} = false"), None).unwrap_err();
            let told = format!("{section}.{key}: is retired");
            assert!(error.contains(&told), "{error}");
        }
    }

    #[test]
    fn the_reference_lists_each_retired_key() {
        let page = include_str!("../../../../docs/reference/config.md");
        for (key, value, step) in super::rows().filter(|it| !it.0.contains('*')) {
            let row = format!("| `{key}` | `{value}` | {step} |");
            assert!(page.contains(&row), "{row}");
        }
    }

    #[test]
    fn a_retired_key_is_neither_listed_nor_suggested() {
        assert!(documented().iter().all(|it| !it.key.contains("legacy")));
        for (api, variable) in [
            ("legacy_route = false", None),
            ("[log]\nLegacyRoutes = false", None),
            ("", Some(("BIFRUST__API__LEGACY_ROUTE", "false"))),
        ] {
            let error = load(api, variable).unwrap_err().to_lowercase();
            assert!(!error.contains("legacy_routes"), "{error}");
        }
    }
}
