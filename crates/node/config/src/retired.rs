//! Keys that no longer change anything.
//!
//! A config file is stored data, so an upgrade must not refuse it without need, and must not silently ignore it either. A
//! retired key loads if its value asks for what the broker always does. Any other value is an error that gives the upgrade
//! step.

use crate::keys::Key;
use crate::problem::Problem;
use crate::value_kind::ValueKind;
use crate::values::{Value, Values};

/// A retired key.
pub(crate) struct Retired {
    /// The full name of the key.
    pub(crate) key: &'static str,
    /// The value that describes what the broker always does.
    value: bool,
    /// What an operator who has set the other value must do.
    step: &'static str,
}

/// `docs/reference/config.md` lists each row.
pub(crate) const TABLE: &[Retired] = &[Retired {
    key: "api.legacy_routes",
    value: false,
    step: "/cluster, /backup and /restore no longer answer without a key; use the commands of this release, or the \
           routes under /v1 with an API key",
}];

/// The retired keys, for reading them from the sources like other keys.
pub(crate) fn keys() -> impl Iterator<Item = Key> {
    TABLE.iter().map(|retired| Key {
        path: retired.key.to_owned(),
        value_kind: ValueKind::Switch,
        help: retired.step,
        default: None,
        restricts: false,
    })
}

/// Removes the retired keys from the merged values, and reports those that ask for what the broker no longer does.
pub(crate) fn remove(values: &mut Values, problems: &mut Vec<Problem>) {
    for retired in TABLE {
        if let Some((value, place)) = values.remove(retired.key)
            && value != Value::Switch(retired.value)
        {
            problems.push(Problem {
                place,
                key: retired.key.to_owned(),
                message: format!("is retired: {}; then remove this key", retired.step),
            });
        }
    }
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
    fn the_reference_lists_each_retired_key() {
        let page = include_str!("../../../../docs/reference/config.md");
        for super::Retired { key, value, step } in super::TABLE {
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
