//! The description of each key for `bifrust config keys`.

use crate::{Sources, keys};

/// A config key with its description.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Documented {
    /// The key; `*` stands for the name of a tenant or a method, and `[]` for each entry of a list.
    pub key: String,
    /// The accepted values.
    pub takes: String,
    /// The purpose of the key.
    pub help: String,
    /// The default, as in a config file, or in words if it depends on something else.
    pub default: Option<String>,
}

/// All config keys.
pub fn documented() -> Vec<Documented> {
    // An empty config is valid.
    let effective = Sources::default()
        .load()
        .map(|loaded| loaded.effective)
        .unwrap_or_default();
    let in_force = |key: &str| effective.iter().find(|it| it.key == key)?.value.clone();
    keys::known()
        .into_iter()
        .map(|key| Documented {
            takes: key.value_kind.to_string(),
            default: keys::listener::inherited_from(&key.path)
                .map(|from| format!("as {from}"))
                .or_else(|| key.default.map(str::to_owned))
                .or_else(|| in_force(&key.path)),
            key: key.path,
            help: key.help.to_owned(),
        })
        .collect()
}
