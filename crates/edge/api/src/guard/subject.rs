//! Names the subject of a request for its audit record. The name is derived from the route and the parameters, so that a
//! new route needs no code for it.

use axum::extract::{FromRequestParts as _, MatchedPath, Query, RawPathParams};
use axum::http::request::Parts;
use bifrust_management::access::caller::Caller;
use bifrust_management::audit::notes::{Fields, is_shown, shown_parameter};

use crate::compat;

/// Parameters in paths that name no subject.
const AMOUNTS: [&str; 2] = ["rate", "number"];

/// The fields that name the subject if the path does not, the best one first, each with the kind of subject.
const NAMING: [(&str, &str); 7] = [
    ("client_id", "client"),
    ("user_id", "user"),
    ("user", "user"),
    ("topic", "topic"),
    ("filter", "filter"),
    ("topic_filter", "filter"),
    ("prefix", "prefix"),
];

/// What a request says before its body.
#[derive(Default)]
pub(super) struct Head {
    /// The pattern of the route, such as `/v1/keys/{name}`.
    pub(super) route: String,
    in_path: Fields,
    /// The query, and the headers of BifroMQ's operations.
    parameters: Fields,
    /// The tenant that the header `tenant_id` names.
    named_tenant: Option<String>,
    /// The tenant of the caller's key.
    own_tenant: Option<String>,
}

impl Head {
    pub(super) async fn of(parts: &mut Parts) -> Self {
        let field = |name: &str, text: &str| (name.to_owned(), shown_parameter(name, text));
        let in_path = RawPathParams::from_request_parts(parts, &()).await.ok();
        let in_path = in_path
            .iter()
            .flatten()
            .map(|(name, text)| field(name, text));
        let route = parts.extensions.get::<MatchedPath>();
        let route = route.map_or("", MatchedPath::as_str).to_owned();
        let headers = (parts.headers.iter())
            .filter(|_| route.starts_with(compat::PREFIX))
            .map(|(name, value)| (name.as_str(), String::from_utf8_lossy(value.as_bytes())));
        let named_tenant =
            (parts.headers.get("tenant_id")).filter(|_| route.starts_with(compat::PREFIX));
        let headers = headers.filter(|(name, _)| is_shown(name));
        let query = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
        let query = query.ok().filter(|_| !route.starts_with(compat::PREFIX));
        let query = query.iter().flat_map(|query| &query.0);
        let caller = parts.extensions.get::<Caller>();
        Self {
            in_path: in_path.collect(),
            parameters: (query.map(|(name, text)| field(name, text)))
                .chain(headers.map(|(name, text)| field(name, &text)))
                .collect(),
            named_tenant: named_tenant.and_then(|name| Some(name.to_str().ok()?.to_owned())),
            own_tenant: caller.and_then(|it| Some(it.tenant.as_ref()?.to_string())),
            route,
        }
    }

    /// The subject, such as `user bob of tenant acme`, and all fields of the request that are not in its path.
    pub(super) fn describe(mut self, body: Fields) -> (String, Fields) {
        let mut fields = std::mem::take(&mut self.parameters);
        fields.extend(body);
        let tenant = text(&self.in_path, "tenant").or(self.named_tenant.as_deref());
        let tenant = tenant.or_else(|| text(&fields, "tenant"));
        let subject = match (self.item(&fields), tenant.or(self.own_tenant.as_deref())) {
            (Some(item), Some(tenant)) => format!("{item} of tenant {tenant}"),
            (Some(item), None) => item,
            (None, Some(tenant)) => format!("tenant {tenant}"),
            (None, None) => self.segments().next().unwrap_or_default().to_owned(),
        };
        fields.extend((self.in_path.into_iter()).filter(|(name, _)| AMOUNTS.contains(&&**name)));
        (subject, fields)
    }

    fn segments(&self) -> impl Iterator<Item = &str> {
        (self.route.split('/')).filter(|it| !matches!(*it, "" | "v1" | "bifromq"))
    }

    /// The kind and the name of what the request is about, unless that is a whole tenant or the cluster.
    fn item(&self, fields: &Fields) -> Option<String> {
        let mut collection = "";
        for segment in self.segments() {
            let parameter = segment.trim_matches(['{', '*', '}']);
            if parameter == segment {
                collection = segment;
            } else if parameter != "tenant" && !AMOUNTS.contains(&parameter) {
                let name = text(&self.in_path, parameter)?;
                return Some(format!("{} {name}", singular(collection)));
            }
        }
        if let Some(name) = text(fields, "name") {
            return Some(format!("{} {name}", singular(collection)));
        }
        (NAMING.iter()).find_map(|(field, kind)| Some(format!("{kind} {}", text(fields, field)?)))
    }
}

fn text<'a>(fields: &'a Fields, name: &str) -> Option<&'a str> {
    fields.get(name)?.as_str()
}

fn singular(plural: &str) -> String {
    match plural.strip_suffix("ies") {
        Some(stem) => format!("{stem}y"),
        None => plural.strip_suffix('s').unwrap_or(plural).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use bifrust_management::audit::notes::fields_of_json;
    use serde_json::{Value, json};

    use super::*;
    use crate::operations::operations;

    /// Each parameter in the path has its own name in capitals as its value.
    fn describe(route: &str, body: &Value) -> (String, Fields) {
        let names = route.split(['{', '}']).skip(1).step_by(2);
        let head = Head {
            route: route.to_owned(),
            in_path: (names.map(|it| (it.to_owned(), it.to_uppercase().into()))).collect(),
            ..Head::default()
        };
        head.describe(fields_of_json(body.to_string().as_bytes(), true))
    }

    /// The names and descriptions of the properties of a schema, and of its alternatives.
    fn properties(document: &Value, schema: &Value) -> Vec<(String, String)> {
        if let Some(reference) = schema["$ref"].as_str() {
            return properties(document, document.pointer(&reference[1..]).unwrap());
        }
        let own = schema["properties"].as_object().into_iter().flatten();
        let own = own.map(|(name, it)| (name.clone(), it["description"].to_string()));
        let parts = ["oneOf", "allOf"].map(|it| schema[it].as_array());
        let parts = parts.into_iter().flatten().flatten();
        own.chain(parts.flat_map(|it| properties(document, it)))
            .collect()
    }

    #[test]
    fn every_changing_operation_has_a_subject_and_names_its_fields_without_secrets() {
        let (document, mut secrets) = (crate::openapi::document(), 0);
        for (route, _, operation) in operations(&document).filter(|it| it.1 != "get") {
            let (subject, fields) = describe(route, &json!({}));
            assert!(
                subject.starts_with(char::is_lowercase),
                "{route}: {subject}"
            );
            for parameter in route.split(['{', '}']).skip(1).step_by(2) {
                let is_named = subject.contains(&parameter.to_uppercase());
                assert!(
                    is_named || fields.contains_key(parameter),
                    "{route}: {subject}"
                );
            }
            let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            for (name, description) in properties(&document, schema) {
                let (subject, fields) = describe(route, &json!({&name: "VALUE"}));
                assert!(fields.contains_key(&name), "{route}: {name}");
                if description.contains("A secret") || ["password", "payload"].contains(&&*name) {
                    assert!(
                        !format!("{subject}{fields:?}").contains("VALUE"),
                        "{route}: {name}"
                    );
                    secrets += 1;
                }
            }
        }
        assert!(secrets > 5, "the test finds the fields with secrets");
    }

    #[test]
    fn subjects_read_like_their_items() {
        let body = json!({"name": "deploy", "tenant": "acme"});
        assert_eq!(describe("/v1/keys", &body).0, "key deploy of tenant acme");
        let body = json!({"topic": "a/b"});
        for (route, subject) in [
            (
                "/v1/tenants/{tenant}/messages",
                "topic a/b of tenant TENANT",
            ),
            (
                "/v1/tenants/{tenant}/authorities/{name}",
                "authority NAME of tenant TENANT",
            ),
            ("/v1/cluster/nodes/{node}/drain/{rate}", "node NODE"),
        ] {
            assert_eq!(describe(route, &body).0, subject);
        }
        assert_eq!(
            describe("/v1/cluster/drain/{rate}", &json!({})).0,
            "cluster"
        );
    }
}
