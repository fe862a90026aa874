//! The `curl` lines of the page at `/docs`.

use serde_json::Value;

use super::items;

/// What most users need first: the purpose, the method, the path with its query, and the body.
pub(super) const COMMON: [[&str; 4]; 8] = [
    [
        "Create a tenant",
        "POST",
        "/v1/tenants",
        r#"{"name": "acme"}"#,
    ],
    [
        "Add a user",
        "PUT",
        "/v1/tenants/acme/users/alice",
        r#"{"password": "change me", "publish": ["lamps/+"], "subscribe": ["lamps/+"]}"#,
    ],
    [
        "Set a quota",
        "PATCH",
        "/v1/tenants/acme",
        r#"{"quotas": {"TotalConnections": 100}}"#,
    ],
    [
        "Publish a message",
        "POST",
        "/v1/tenants/acme/messages",
        r#"{"topic": "lamps/1", "payload": "on", "qos": 1}"#,
    ],
    ["List clients", "GET", "/v1/tenants/acme/clients", ""],
    [
        "See why clients are refused or messages are dropped",
        "GET",
        "/v1/tenants/acme/problems",
        "",
    ],
    [
        "Show what a tenant uses",
        "GET",
        "/v1/tenants/acme/usage",
        "",
    ],
    [
        "Get a link to the console for a tenant",
        "POST",
        "/v1/login/links",
        r#"{"tenant": "acme"}"#,
    ],
];

fn line(method: &str, path: &str, more: &str) -> String {
    let method = if method == "GET" {
        String::new()
    } else {
        format!(" -X {method}")
    };
    format!("curl{method} -H \"Authorization: Bearer $KEY\" \"$API{path}\"{more}")
}

pub(super) fn of_common([_, method, path, body]: [&str; 4]) -> String {
    let body = if body.is_empty() {
        String::new()
    } else {
        format!(" -d '{body}'")
    };
    line(method, path, &body)
}

/// Has the required parameters, with their names in capitals as values.
pub(super) fn of_operation(path: &str, method: &str, operation: &Value) -> String {
    let (mut path, mut more) = (path.to_owned(), String::new());
    for parameter in items(&operation["parameters"]).filter(|it| it["required"] == true) {
        let name = parameter["name"].as_str().unwrap_or_default();
        let value = name.to_uppercase();
        match parameter["in"].as_str() {
            Some("path") => path = path.replace(&format!("{{{name}}}"), &value),
            Some("header") => more += &format!(" -H '{name}: {value}'"),
            _ => {
                path += &format!(
                    "{}{name}={value}",
                    if path.contains('?') { '&' } else { '?' }
                )
            }
        }
    }
    if operation["requestBody"]["required"] == true {
        more += " --data-binary @FILE";
    }
    line(&method.to_uppercase(), &path, &more)
}
