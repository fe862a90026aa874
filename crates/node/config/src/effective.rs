//! The output of `bifrust config show`: each value in force and its source.

use std::fmt::Write as _;

use crate::keys;
use crate::problem::Place;
use crate::values::{Value, Values};

/// Shown in place of a secret.
const HIDDEN: &str = "\"(hidden)\"";

/// A value in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effective {
    /// The key; entries of lists are numbered from 0.
    pub key: String,
    /// The value as in a config file, with secrets hidden; `None` if nothing is set.
    pub value: Option<String>,
    /// The source of the value.
    pub place: Place,
    order: Order,
}

/// The order in a config file: keys without a section, then section by section, each list entry
/// followed by its own keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Order {
    is_in_section: bool,
    /// Position of the outermost section's first key among the known keys.
    section: usize,
    /// The section, if it is that of a tenant or a method.
    named: String,
    entries: Vec<usize>,
    key: usize,
}

impl Effective {
    /// All values, in the order of a config file.
    pub(crate) fn all(values: &Values) -> Vec<Self> {
        let known: Vec<String> = keys::known().into_iter().map(|key| key.path).collect();
        let said = values.all();
        let unsaid = known
            .iter()
            .filter(|key| !key.contains(['[', '*']))
            .filter(|key| said.iter().all(|(said, ..)| said != *key))
            .map(|key| (key.clone(), None, Place::Default));
        let said = said
            .iter()
            .map(|(key, value, place)| (key.clone(), text(key, value), place.clone()));
        let mut all: Vec<Self> = said
            .chain(unsaid)
            .filter_map(|(key, value, place)| {
                Some(Self {
                    order: order(&key, &known)?,
                    key,
                    value,
                    place,
                })
            })
            .collect();
        all.sort_by(|a, b| a.order.cmp(&b.order));
        all
    }

    /// An equivalent config file without the secrets, with the source beside each value.
    pub fn to_toml(all: &[Self]) -> String {
        let mut text = String::new();
        let mut section = "";
        for Self {
            key, value, place, ..
        } in all
        {
            let (own, name) = key.rsplit_once('.').unwrap_or(("", key));
            if own != section {
                section = own;
                text.push_str(&header(section, key));
            }
            let place = place.to_string().replace(char::is_control, "?");
            let _ = match value {
                Some(value) if value == HIDDEN => writeln!(text, "# {name} = {value}  # {place}"),
                Some(value) => writeln!(text, "{name} = {value}  # {place}"),
                None => writeln!(text, "# {name} is not set"),
            };
        }
        text
    }
}

fn text(key: &str, value: &Value) -> Option<String> {
    Some(match value {
        _ if is_secret(key) => HIDDEN.to_owned(),
        // A user name or a query may hold a token.
        Value::Text(url) if key.ends_with("url") && url.contains(['@', '?']) => HIDDEN.to_owned(),
        // So may the path of a webhook, as those of chat services do.
        Value::Text(url) if key.starts_with("sinks.") && key.ends_with(".url") && has_path(url) => {
            HIDDEN.to_owned()
        }
        Value::Switch(switch) => switch.to_string(),
        Value::Number(number) => number.to_string(),
        Value::Text(text) => toml::Value::String(text.clone()).to_string(),
        Value::Address(Some(address)) => format!("\"{address}\""),
        Value::Localhost(port) => format!("\"localhost:{port}\""),
        Value::Address(None) if key == keys::CLUSTER_ADVERTISE => return None, // the same as cluster.bind
        Value::Address(None) => "\"off\"".to_owned(),
    })
}

/// Whether anything follows the slash after the host of a URL.
fn has_path(url: &str) -> bool {
    url.splitn(4, '/')
        .nth(3)
        .is_some_and(|path| !path.is_empty())
}

/// Whether a key holds a secret itself, not the name of a file with one.
fn is_secret(key: &str) -> bool {
    let name = key.rsplit('.').next().unwrap_or(key);
    matches!(key, keys::CLUSTER_KEY | keys::CLUSTER_SECOND_KEY)
        || ["password", "secret", "token"]
            .iter()
            .any(|word| name.contains(word) && !name.ends_with("_file"))
}

/// The position of a key; `None` for the internal marks of list entries.
fn order(key: &str, known: &[String]) -> Option<Order> {
    let (section, _) = key.rsplit_once('.').unwrap_or(("", key));
    let mut named = String::new();
    let mut entries = Vec::new();
    let pattern = match named_section(key) {
        Some((before, name, after)) => {
            named = format!("{before}.{name}");
            format!("{before}.*.{after}")
        }
        None => {
            let steps = key.split('.').map(|step| match step.parse() {
                Ok(index) => {
                    entries.push(index);
                    "[]"
                }
                Err(_) => step,
            });
            steps.collect::<Vec<_>>().join(".")
        }
    };
    let top = pattern.split('.').next().map(|top| format!("{top}."));
    let in_section = |key: &String| top.as_ref().is_some_and(|top| key.starts_with(top));
    Some(Order {
        is_in_section: !section.is_empty(),
        section: known.iter().position(in_section).unwrap_or(0),
        named,
        entries,
        key: known.iter().position(|known| *known == pattern)?,
    })
}

/// Splits a key of a tenant or a method at the name, which may contain dots: what is before it, the name, and the rest.
fn named_section(key: &str) -> Option<(&str, &str, &str)> {
    let sections = ["tenants", "auth.http", "auth.jwt", "auth.ldap"];
    sections.into_iter().find_map(|before| {
        let rest = key.strip_prefix(before)?.strip_prefix('.')?;
        let (name, last) = rest.rsplit_once('.')?;
        let name = (name
            .strip_suffix(".settings")
            .filter(|_| last != keys::listener::AUTH))
        .unwrap_or(name);
        Some((before, name, &rest[name.len() + 1..]))
    })
}

/// The header of the section that has this key.
fn header(section: &str, key: &str) -> String {
    if let Some((before, name, after)) = named_section(key) {
        let name = toml::Value::String(name.to_owned());
        let below = if after.contains('.') { ".settings" } else { "" };
        return format!("\n[{before}.{name}{below}]\n");
    }
    let steps: Vec<&str> = section.split('.').collect();
    let is_index = |step: &str| step.parse::<usize>().is_ok();
    let path: Vec<&str> = steps
        .iter()
        .copied()
        .filter(|step| !is_index(step))
        .collect();
    let path = path.join(".");
    match steps.last() {
        Some(last) if is_index(last) => format!("\n[[{path}]]\n"),
        _ => format!("\n[{path}]\n"),
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::{Flags, Sources};

    const FILE: &str = "\
data = \"/d\"
[[listeners]]
kind = \"wss\"
address = \"127.0.0.1:8884\"
cert = \"/c.pem\"
key = \"/k.pem\"
[[listeners.hosts]]
name = \"a.example\"
tenant = \"acme\"
[[listeners]]
address = \"127.0.0.1:1884\"
max_connections = 5
[settings]
MaxTopicLevels = 9
[tenants.\"a.b\".settings]
MaxTopicLevels = 8
[tenants.\"a.b\"]
auth = [\"1\"]
[auth.ldap.1]
url = \"ldap://localhost\"
user_dn = \"uid=%u,dc=example\"
publish = []
subscribe = []
";

    fn sources(text: &str) -> Sources {
        Sources {
            file: Some((PathBuf::from("/b.toml"), text.to_owned())),
            ..Sources::default()
        }
    }

    #[test]
    fn each_value_is_shown_with_its_source() {
        let mut sources = sources(FILE);
        sources.environment = vec![("BIFRUST__LOG__LEVEL".to_owned(), "warn".to_owned())];
        sources.flags = Flags {
            tcp: Some("127.0.0.1:7".to_owned()),
            ..Flags::default()
        };
        let text = Effective::to_toml(&sources.load().unwrap().effective);
        for expected in [
            "data = \"/d\"  # /b.toml:1\n",
            "\n[listen]\ntcp = \"127.0.0.1:7\"  # --tcp\nws = \"localhost:8083\"  # built-in default\n",
            "tls = \"off\"  # built-in default\n",
            "level = \"warn\"  # environment BIFRUST__LOG__LEVEL\n",
            "\n[[listeners]]\nkind = \"wss\"  # /b.toml:3\n",
            "\n[[listeners.hosts]]\nname = \"a.example\"  # /b.toml:8\n",
            "MaxTopicLevels = 9  # /b.toml:14\n",
            "MaxTopicLength = 4096  # built-in default\n",
            "\n[tenants.\"a.b\".settings]\nMaxTopicLevels = 8  # /b.toml:16\n",
            "# free_bytes_min is not set\n",
        ] {
            assert!(text.contains(expected), "{expected}\nnot in\n{text}");
        }
    }

    #[test]
    fn what_is_shown_says_the_same_again() {
        let shown = |text: &str| sources(text).load().unwrap().effective;
        let values = |all: &[Effective]| -> Vec<_> {
            let values = all.iter().map(|it| (it.key.clone(), it.value.clone()));
            values.collect()
        };
        let key = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(key.path(), "a key of some length").unwrap();
        let cluster = format!(
            "[cluster]\nbind = \"127.0.0.1:8092\"\nkey_file = {:?}\nexpect = 1\n",
            key.path()
        );
        for file in [FILE, &cluster] {
            let first = shown(file);
            let again = shown(&Effective::to_toml(&first));
            assert_eq!(values(&again), values(&first));
        }
    }

    #[test]
    fn every_key_is_shown_unless_its_section_is_not_there() {
        let shown = sources("").load().unwrap().effective;
        for key in keys::known() {
            let is_shown = shown.iter().any(|it| it.key == key.path);
            assert_eq!(is_shown, !key.path.contains(['[', '*']), "{}", key.path);
        }
    }

    #[test]
    fn secrets_are_hidden() {
        let password = Value::Text("x".to_owned());
        assert_eq!(text("api.password", &password).unwrap(), HIDDEN);
        assert_eq!(text("auth.file", &password).unwrap(), "\"x\"");
    }
}
