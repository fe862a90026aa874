//! The description of each key for `bifrust config keys`.

use crate::{Effective, Sources, keys};

/// A config key with its description.
#[derive(Clone, Debug)]
pub struct Documented {
    /// The key; `*` stands for the name of a tenant or a method, and `[]` for each entry of a list.
    pub key: String,
    /// The accepted values.
    pub takes: String,
    /// The purpose of the key.
    pub help: String,
    /// The default, if it is a plain value.
    pub default: Option<String>,
}

/// All config keys.
pub fn documented() -> Vec<Documented> {
    // An empty config is valid.
    let effective = Sources::default()
        .load()
        .map(|loaded| loaded.effective)
        .unwrap_or_default();
    keys::known()
        .into_iter()
        .map(|key| Documented {
            takes: key.takes.to_string(),
            default: default(&key.path, &effective),
            key: key.path,
            help: key.help.to_owned(),
        })
        .collect()
}

/// The default of a key: in words if it depends on the machine, else as in a config file.
fn default(key: &str, effective: &[Effective]) -> Option<String> {
    if let Some(default) = crate::export::default(key) {
        return Some(default);
    }
    let words = match key {
        "data" => "/var/lib/bifrust for root, else ~/.local/share/bifrust",
        "auth.file" => "users.toml beside the config file, else in the data folder",
        "auth.threads" => "half of the cores",
        "limits.shards" => "one per core",
        "limits.memory_limit" => "a quarter of the machine's or cgroup's memory, 256 MiB to 1 GiB",
        "storage.cache_bytes" => "an eighth of limits.memory_limit",
        "listeners.[].kind" => "\"tcp\"",
        "cluster.advertise" => "as cluster.bind",
        "cluster.tls" => "\"beyond-loopback\"",
        "cluster.tls_name" => "\"bifrust\"",
        key => match listener_default(key).or_else(|| crate::chains::method_default(key)) {
            Some(words) => words,
            None => return effective.iter().find(|it| it.key == key)?.value.clone(),
        },
    };
    Some(words.to_owned())
}

/// The defaults of options that `[listen]` and `[[listeners]]` share.
fn listener_default(key: &str) -> Option<&'static str> {
    let (section, option) = key.rsplit_once('.')?;
    if !section.starts_with("listen") {
        return None;
    }
    Some(match option {
        "tls" | "wss" => "\"off\"",
        "client_auth" => "\"required\" with a client_ca, else \"off\"",
        "auth" => "[\"password\"]",
        "min_version" => "\"1.2\"",
        "proxy_protocol" | "forwarded_for" => "false",
        "subprotocol" => "\"required\"",
        _ => return None,
    })
}
