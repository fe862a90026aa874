//! Decides which values an audit record shows. Records go to logs, which more people read than the registry.

use std::collections::BTreeMap;

use bifrust_formats::types::Difference;
use bifrust_objects::HIDDEN;
use serde::de::IgnoredAny;
use serde_json::Value;

/// Fields of a request by their names.
pub type Fields = BTreeMap<String, Value>;

/// The only fields of bodies, and the only headers, whose texts are shown. A new field is hidden until it is listed here.
const SHOWN: [&str; 19] = [
    "client_id",
    "expiry_seconds",
    "filter",
    "listener",
    "max_bytes",
    "name",
    "node",
    "order",
    "plan",
    "qos",
    "role",
    "server_reference",
    "service",
    "sub_qos",
    "tenant",
    "topic",
    "topic_filter",
    "user",
    "user_id",
];

/// A field with one of these in its name has no text or number shown, wherever it comes from.
const SECRET_WORDS: [&str; 5] = ["password", "secret", "token", "hash", "salt"];

/// Options that have such a word in their names, and no secret in their values.
const HARMLESS: [&str; 4] = [
    "generate_secrets",
    "keep_old_password_seconds",
    "keep_old_passwords_seconds",
    "salt_position",
];

/// Maximum number of fields of a body, and of a changed item.
const BODY_FIELDS_MAX: usize = 32;
const ITEM_FIELDS_MAX: usize = 128;

/// Maximum number of characters of a value.
const VALUE_MAX: usize = 256;

/// Whether a record may show the value of this field.
pub fn is_shown(name: &str) -> bool {
    SHOWN.contains(&name)
}

fn is_secret(name: &str) -> bool {
    !HARMLESS.contains(&name) && SECRET_WORDS.iter().any(|word| name.contains(word))
}

fn cut(text: &str) -> String {
    match text.char_indices().nth(VALUE_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The value of a parameter in the path or the query, which the record's `path` has anyway, or of a shown header.
pub fn shown_parameter(name: &str, text: &str) -> Value {
    if is_secret(name) {
        return HIDDEN.into();
    }
    cut(text).into()
}

/// The fields of a JSON object, and the fields of nested objects as `outer.inner`. Without `has_values`, the body is too
/// complex to be parsed a second time, and only the outer names are read.
pub fn fields_of_json(json: &[u8], has_values: bool) -> Fields {
    if !has_values {
        let names: BTreeMap<String, IgnoredAny> = serde_json::from_slice(json).unwrap_or_default();
        let names = names.keys().take(BODY_FIELDS_MAX);
        return names.map(|name| (cut(name), HIDDEN.into())).collect();
    }
    let mut fields = Vec::new();
    for (name, value) in bifrust_text::json::parse::<Fields>(json).unwrap_or_default() {
        match value {
            Value::Object(inner) if !is_secret(&name) => fields.extend(
                (inner.into_iter().take(BODY_FIELDS_MAX))
                    .map(|(inner, value)| (format!("{name}.{inner}"), value)),
            ),
            value => fields.push((name, value)),
        }
    }
    let fields = fields.into_iter().take(BODY_FIELDS_MAX);
    (fields.map(|(name, value)| (cut(&name), of_body(&name, value)))).collect()
}

fn of_body(name: &str, value: Value) -> Value {
    match value {
        Value::Null | Value::Bool(_) => value,
        Value::Number(_) if !is_secret(name) => value,
        Value::String(text) if is_shown(name) => cut(&text).into(),
        Value::Array(items) => format!("(a list of {})", items.len()).into(),
        _ => HIDDEN.into(),
    }
}

/// Shortens a change, whose hashes and secrets are hidden already, and hides what else may be secret.
pub(super) fn brief(mut difference: Difference) -> Difference {
    difference.fields.truncate(ITEM_FIELDS_MAX);
    for field in &mut difference.fields {
        for value in [&mut field.before, &mut field.after] {
            *value = of_item(&field.name, value.take());
        }
    }
    difference
}

fn of_item(name: &str, value: Value) -> Value {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => value,
        _ if is_secret(name) => HIDDEN.into(),
        Value::String(url) if name.ends_with("url") => cut(&origin(&url)).into(),
        // A JWKS can contain symmetric keys.
        Value::String(keys) if name == "public_keys" && !keys.starts_with('(') => {
            format!("({} bytes)", keys.len()).into()
        }
        Value::String(text) => cut(&text).into(),
        _ => {
            let json = value.to_string();
            if json.len() <= VALUE_MAX {
                value
            } else {
                cut(&json).into()
            }
        }
    }
}

/// The scheme, host and port of a URL. The path or the query of a webhook is often its password.
fn origin(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        return HIDDEN.to_owned();
    };
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let host = authority.rsplit('@').next().unwrap_or_default();
    let more = if path.len() > 1 { "/…" } else { "" };
    format!("{scheme}://{host}{more}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_body_shows_names_numbers_and_only_the_listed_texts() {
        let body = json!({
            "topic": "a/b", "qos": 1, "payload": "P", "password": 1234, "users": [{"password": "P"}],
            "limits": {"bytes": 5, "name": "P"},
        });
        let expected = json!({
            "topic": "a/b", "qos": 1, "payload": HIDDEN, "password": HIDDEN, "users": "(a list of 1)",
            "limits.bytes": 5, "limits.name": HIDDEN,
        });
        let body = body.to_string();
        assert_eq!(json!(fields_of_json(body.as_bytes(), true)), expected);
        assert_eq!(fields_of_json(body.as_bytes(), false).len(), 6);
    }

    #[test]
    fn the_options_of_groups_and_imports_are_shown() {
        let body = json!({"order": "topic", "max_bytes": "4GB", "keep_old_password_seconds": 60});
        let fields = fields_of_json(body.to_string().as_bytes(), true);
        assert_eq!(json!(fields), body);
        assert_eq!(shown_parameter("keep_old_passwords_seconds", "60"), "60");
        assert_eq!(shown_parameter("generate_secrets", "true"), "true");
    }

    #[test]
    fn an_item_shows_no_more_of_a_url_than_its_server() {
        let shown = |name, text: &str| of_item(name, text.into());
        assert_eq!(shown("url", "https://u:P@h:8/a@P?t=P"), "https://h:8/…");
        assert_eq!(shown("jwks_url", "https://h/"), "https://h");
        assert_eq!(shown_parameter("salt_position", "prefix"), "prefix");
        assert_eq!(shown_parameter("salt", "P"), HIDDEN);
        assert_eq!(shown("client_secret", "P"), HIDDEN);
        assert_eq!(shown("reason", &"ä".repeat(300)), "ä".repeat(256) + "…");
    }
}
