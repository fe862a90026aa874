//! All config keys, with their accepted values and descriptions.
//!
//! Each key is a row in a table below this module. The row also defines the constant by which other code names the key.

pub(crate) mod export;
pub(crate) mod listener;
pub(crate) mod method;
mod node;
pub(crate) mod oidc;
mod row;

use std::ops::RangeInclusive;

use bifrust_model::{SettingRow, SettingTakes};

pub(crate) use self::node::*;
use self::row::Row;
use crate::value_kind::ValueKind;

/// A key. In its path, `[]` stands for each entry of a list and `*` for the name of a tenant or a method.
#[derive(Clone, Debug)]
pub(crate) struct Key {
    pub(crate) path: String,
    pub(crate) value_kind: ValueKind,
    pub(crate) help: &'static str,
    /// The default, unless it is the value that an empty config gets.
    pub(crate) default: Option<&'static str>,
    /// Whether a node without this key admits more clients than one with it.
    pub(crate) restricts: bool,
}

impl Key {
    /// Whether a message about an unknown key may suggest this key.
    pub(crate) fn is_in_use(&self) -> bool {
        !crate::retired::has(&self.path)
    }
}

/// The path of the key `name` in a section.
pub(crate) fn join(section: &str, name: &str) -> String {
    format!("{section}.{name}")
}

/// All keys, in the order in which they are shown.
pub(crate) fn known() -> Vec<Key> {
    let mut keys = below("", &[DATA_AND_PORTS]);
    keys.extend(below("listeners.[].", &[listener::ENTRY]));
    keys.extend(below("listeners.[].hosts.[].", &[listener::HOST]));
    keys.extend(below("", &[SECTIONS]));
    for (kind, tables) in method::KINDS {
        keys.extend(below(&format!("auth.{kind}.*."), tables));
    }
    // For all listeners together, this is `limits.max_connections`.
    let left_out = listener::for_all(listener::MAX_CONNECTIONS);
    let options = below("listen.", &[listener::OPTIONS]);
    keys.extend(options.into_iter().filter(|key| key.path != left_out));
    keys.extend(below("listeners.[].", &[listener::OPTIONS]));
    keys.extend(below("sinks.[].", &[export::SINK]));
    for (_, tables) in export::KINDS {
        keys.extend(below("sinks.[].", tables));
    }
    keys.extend(below("otlp.", &[export::OTLP, export::SERVICE]));
    keys.extend(below("", &[BACKUP]));
    keys.extend(below("", &[oidc::OIDC]));
    keys.extend(below("oidc.rules.[].", &[oidc::RULE]));
    keys.extend(below("", &[SELF_SERVICE]));
    keys.extend(settings("settings"));
    keys.extend(below("", &[TENANTS]));
    keys.extend(below("tenants.*.", &[listener::OF_TENANT]));
    keys.extend(settings("tenants.*.settings"));
    keys
}

/// The keys of these tables, each with `prefix` before its name.
fn below(prefix: &str, tables: &[&[Row]]) -> Vec<Key> {
    let key = |row: &Row| Key {
        path: format!("{prefix}{}", row.name),
        value_kind: row.value_kind.clone().with_unit_of(row.name),
        help: row.help,
        default: row.default,
        restricts: row.restricts,
    };
    tables.iter().copied().flatten().map(key).collect()
}

/// The settings of tenants, which `bifrust-model` defines.
fn settings(section: &'static str) -> impl Iterator<Item = Key> {
    let number =
        |range: &RangeInclusive<u64>, name| ValueKind::Number(range.clone()).with_unit_of(name);
    let settings = SettingRow::all().iter().map(|row| &row.known);
    settings.map(move |setting| Key {
        path: join(section, setting.name),
        value_kind: match &setting.takes {
            SettingTakes::Switch => ValueKind::Switch,
            SettingTakes::Number(range) => number(range, setting.name),
            SettingTakes::Limit(range) => ValueKind::Limit(Box::new(number(range, setting.name))),
            SettingTakes::Word(words) => ValueKind::Word(words),
        },
        help: setting.help.trim().trim_end_matches('.'),
        default: None,
        restricts: false,
    })
}
