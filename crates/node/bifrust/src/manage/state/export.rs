//! Prints the node's export. It is passed on as it is, so that no member of a newer node is lost.

use std::collections::BTreeMap;
use std::io::Write;

use bifrust_formats::packed::Packed;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::escape;

/// The document, with its users packed, because there can be millions.
#[derive(Serialize, Deserialize)]
pub(super) struct Export {
    #[serde(flatten)]
    rest: Map<String, Value>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    tenants: BTreeMap<String, Tenant>,
}

#[derive(Serialize, Deserialize)]
struct Tenant {
    #[serde(flatten)]
    rest: Map<String, Value>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    users: BTreeMap<String, Packed<Value>>,
}

impl Export {
    pub(super) fn write_json(&self, out: &mut impl Write) -> anyhow::Result<()> {
        let json = serde_json::to_string_pretty(self)?;
        Ok(writeln!(out, "{}", escape::json(&json))?)
    }

    /// Writes each tenant and each user as a document of its own, because the library needs much memory for a large one.
    pub(super) fn write_toml(self, out: &mut impl Write) -> anyhow::Result<()> {
        let mut gap = "";
        let mut write = |path: &[&str], value: Value| {
            let nest =
                |inner, key: &&str| Value::Object(Map::from_iter([((*key).to_owned(), inner)]));
            let text = escape::toml(&toml::to_string(&path.iter().rfold(value, nest))?)?;
            anyhow::Ok(write!(out, "{}{text}", std::mem::replace(&mut gap, "\n"))?)
        };
        if !self.rest.is_empty() {
            write(&[], self.rest.into())?;
        }
        for (name, Tenant { rest, users }) in self.tenants {
            if !rest.is_empty() || users.is_empty() {
                write(&["tenants", &name], rest.into())?;
            }
            for (user, declared) in users {
                write(&["tenants", &name, "users", &user], declared.unpack())?;
            }
        }
        Ok(())
    }
}
