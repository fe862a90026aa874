//! Reads the config file and checks it against the known keys.

use std::path::Path;

use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue};

use crate::keys::{Key, TENANTS_MUST_EXIST};
use crate::problem::{Place, Problem};
use crate::suggest;
use crate::value_kind::{ValueKind, is_method_name};
use crate::values::{Value, Values};

/// The tables whose keys are names of authentication methods.
const METHODS: [&str; 3] = ["auth.http.", "auth.jwt.", "auth.ldap."];

/// Adds valid values to `values` and reports the others.
pub(crate) fn read(
    path: &Path,
    text: &str,
    keys: &[Key],
    values: &mut Values,
    problems: &mut Vec<Problem>,
) {
    let (document, errors) = DeTable::parse_recoverable(text);
    let mut walk = Walk {
        path,
        text,
        keys,
        values,
        problems,
    };
    for error in &errors {
        let span = error.span().unwrap_or_default();
        let at = span.start;
        if error.message() == "duplicate key" {
            let key = text.get(span).unwrap_or_default();
            walk.tell(at, key, "appears a second time; keep only one".to_owned());
            continue;
        }
        let hint = bifrust_providers::explain_lookalike(text, at);
        walk.tell(at, "", error.message().replace('\n', "; ") + &hint);
    }
    walk.table(document.get_ref(), "", "");
}

struct Walk<'a> {
    path: &'a Path,
    text: &'a str,
    keys: &'a [Key],
    values: &'a mut Values,
    problems: &'a mut Vec<Problem>,
}

impl Walk<'_> {
    /// `pattern` is the table's path among the known keys, `full` its path in the file; both end
    /// with a dot unless they are empty.
    fn table(&mut self, table: &DeTable<'_>, pattern: &str, full: &str) {
        for (name, value) in table {
            let at = name.span().start;
            let name = name.get_ref().as_ref();
            let step = self.step(pattern, name, value.get_ref());
            self.entry(
                value,
                at,
                &format!("{pattern}{step}"),
                &format!("{full}{name}"),
                pattern,
            );
        }
    }

    /// The name as it appears in patterns: the name of a tenant or a method becomes `*`. A table is a tenant, whatever its name.
    fn step<'n>(&self, pattern: &str, name: &'n str, value: &DeValue<'_>) -> &'n str {
        let is_key = TENANTS_MUST_EXIST.strip_prefix(pattern) == Some(name) && !value.is_table();
        if METHODS.contains(&pattern) || pattern == "tenants." && !is_key {
            "*"
        } else {
            name
        }
    }

    fn entry(
        &mut self,
        value: &Spanned<DeValue<'_>>,
        at: usize,
        pattern: &str,
        full: &str,
        parent: &str,
    ) {
        if let Some(key) = self.keys.iter().find(|key| key.path == pattern) {
            return self.leaf(key, value, full);
        }
        let below = format!("{pattern}.");
        let is_section = self.keys.iter().any(|key| key.path.starts_with(&below));
        if !is_section {
            let message = self.unknown(full, parent);
            return self.tell(at, full, message);
        }
        if pattern == "tenants.*" {
            let name = full.split_once("tenants.").map_or(full, |(_, name)| name);
            if let Err(error) = bifrust_model::TenantName::new(name) {
                self.tell(at, full, error.to_string());
            }
        }
        if METHODS.contains(&parent) {
            let name = full.strip_prefix(parent).unwrap_or(full);
            if !value.get_ref().is_table() || !is_method_name(name) {
                let message = format!(
                    "is no section of an authenticator; begin one with [{parent}NAME], where NAME has up to 64 lower-case \
                     letters, digits, - and _"
                );
                return self.tell(at, full, message);
            }
        }
        let is_list = self
            .keys
            .iter()
            .any(|key| key.path.starts_with(&format!("{below}[].")));
        match (is_list, value.get_ref()) {
            (false, DeValue::Table(table)) => self.table(table, &below, &format!("{full}.")),
            (true, DeValue::Array(list)) => self.list(list, &below, full),
            (false, other) => {
                let message = format!("is {}; it must be a table: [{full}]", article(other));
                self.tell(at, full, message);
            }
            (true, other) => {
                let message = format!("is {}; it must be a list: [[{full}]]", article(other));
                self.tell(at, full, message);
            }
        }
    }

    fn list(&mut self, list: &DeArray<'_>, below: &str, full: &str) {
        for (index, entry) in list.iter().enumerate() {
            let full = format!("{full}.{index}");
            match entry.get_ref() {
                DeValue::Table(table) => {
                    let place = self.place(entry.span().start);
                    // Marks that the entry exists, whatever it contains.
                    self.values.set(&full, Value::Switch(true), place);
                    self.table(table, &format!("{below}[]."), &format!("{full}."));
                }
                other => {
                    let message = format!("is {}; each entry must be a table", article(other));
                    self.tell(entry.span().start, &full, message);
                }
            }
        }
    }

    fn leaf(&mut self, key: &Key, value: &Spanned<DeValue<'_>>, full: &str) {
        let at = value.span().start;
        let taken = match value.get_ref() {
            DeValue::String(text) => key.value_kind.text(text),
            DeValue::Integer(number) => {
                match i128::from_str_radix(number.as_str(), number.radix()) {
                    Ok(number) => key.value_kind.number(number),
                    Err(_) => Err(format!("is out of range; expected {}", key.value_kind)),
                }
            }
            DeValue::Boolean(switch) if matches!(key.value_kind, ValueKind::Switch) => {
                Ok(Value::Switch(*switch))
            }
            // It would be split into two rules, which permit other topics.
            DeValue::Array(list)
                if matches!(key.value_kind, ValueKind::Rules) && list.iter().any(has_comma) =>
            {
                Err(format!(
                    "has a rule with a comma; expected {}",
                    key.value_kind
                ))
            }
            DeValue::Array(list) if key.value_kind.is_list() => match texts(list) {
                Some(text) => key.value_kind.text(&text),
                None => Err(format!(
                    "has an unsupported type; expected {}",
                    key.value_kind
                )),
            },
            other => Err(format!(
                "is {}; expected {}",
                article(other),
                key.value_kind
            )),
        };
        match taken {
            Ok(value) => {
                let value = self.anchored(key, value);
                let place = self.place(at);
                self.values.set(full, value, place);
            }
            Err(message) => self.tell(at, full, message),
        }
    }

    /// Relative paths start at the config file's folder, not at the working directory.
    fn anchored(&self, key: &Key, value: Value) -> Value {
        match (&key.value_kind, self.path.parent(), value) {
            (kind, Some(folder), Value::Text(text))
                if matches!(kind, ValueKind::Path)
                    || (key.path == crate::keys::BACKUP_TARGET && !text.contains("://")) =>
            {
                Value::Text(folder.join(text).display().to_string())
            }
            (_, _, value) => value,
        }
    }

    fn unknown(&self, full: &str, parent: &str) -> String {
        let name = full.rsplit('.').next().unwrap_or(full);
        let in_use = || self.keys.iter().filter(|key| key.is_in_use());
        let siblings = in_use().filter_map(|key| {
            let rest = key.path.strip_prefix(parent)?;
            Some(rest.split('.').next().unwrap_or(rest))
        });
        let plain = suggest::plain(name);
        let elsewhere = in_use().find(|key| {
            key.path
                .rsplit('.')
                .next()
                .is_some_and(|last| suggest::plain(last) == plain)
        });
        // A key of the node among the settings, such as `max_connections`, is misplaced even if a setting looks similar.
        let is_misplaced = parent.ends_with("settings.")
            && elsewhere.is_some_and(|key| !key.path.starts_with("settings."));
        if let Some(meant) = suggest::nearest(name, siblings).filter(|_| !is_misplaced) {
            return format!("is not a known key; did you mean {meant}?");
        }
        let tenant = full
            .strip_prefix("tenants.")
            .and_then(|rest| rest.split('.').next());
        match (elsewhere, tenant) {
            (Some(key), Some(tenant)) if key.path.starts_with("settings.") => {
                format!(
                    "is not a known key here; there is tenants.{tenant}.{}",
                    key.path
                )
            }
            (Some(key), _) => format!("is not a known key here; there is {}", key.path),
            (None, _) => "is not a known key; `bifrust config keys` lists all".to_owned(),
        }
    }

    fn place(&self, at: usize) -> Place {
        let lines = self.text.bytes().take(at).filter(|byte| *byte == b'\n');
        Place::Line(self.path.to_owned(), lines.count() + 1)
    }

    fn tell(&mut self, at: usize, key: &str, message: String) {
        let place = self.place(at);
        self.problems.push(Problem {
            place,
            key: key.to_owned(),
            message,
        });
    }
}

fn has_comma(value: &Spanned<DeValue<'_>>) -> bool {
    (value.get_ref().as_str()).is_some_and(|text| text.contains(','))
}

/// Joins a list of texts with commas.
fn texts(list: &DeArray<'_>) -> Option<String> {
    let texts = list.iter().map(|entry| match entry.get_ref() {
        DeValue::String(text) => Some(text.as_ref()),
        _ => None,
    });
    Some(texts.collect::<Option<Vec<_>>>()?.join(","))
}

fn article(value: &DeValue<'_>) -> String {
    let kind = value.type_str();
    let article = if kind.starts_with(['a', 'i']) {
        "an"
    } else {
        "a"
    };
    format!("{article} {kind}")
}
