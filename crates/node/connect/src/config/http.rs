//! The config of a route to an HTTP service.

use std::time::Duration;

use bifrust_http_client::Client;

use super::section::Section;

/// The headers that describe the connection and the body's bytes. Other values would break each request.
const RESERVED_HEADERS: [&str; 8] = [
    "connection",
    "content-encoding",
    "content-length",
    "expect",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

pub(super) fn read(route: &Section<'_>) -> Option<Client> {
    let keys = ["url", "token_file", "headers", "ca_file", "timeout_seconds"];
    let section = route.section("http", &keys)?;
    // Of two headers with one name, the client sends the later one.
    let mut headers = vec![("content-type".to_owned(), "application/json".to_owned())];
    let token = section.secret("token_file");
    headers.extend(token.map(|token| ("authorization".to_owned(), format!("Bearer {token}"))));
    headers.extend(own_headers(&section));
    let timeout = Duration::from_secs(
        section
            .number("timeout_seconds", 1..=600)
            .unwrap_or(30)
            .into(),
    );
    let config = bifrust_http_client::Config {
        ca_file: section.path("ca_file"),
        url: section
            .text(section.require("url", "url = \"https://HOST/PATH\""))?
            .to_owned(),
        headers,
        timeout,
        idle_connections_max: 1,
        response_bytes_max: 16 << 20,
    };
    section.check("url", Client::for_any_address(&config))
}

/// The table `headers`, with names in lower case.
fn own_headers(http: &Section<'_>) -> Vec<(String, String)> {
    let Some(table) = http.section("headers", &[]) else {
        return Vec::new();
    };
    let mut headers: Vec<(String, String)> = Vec::new();
    for key in table.keys() {
        let name = key.to_ascii_lowercase();
        let is_token = |it: u8| it.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&it);
        if name.is_empty() || !name.bytes().all(is_token) {
            table.tell(key, "is no name of a header; use letters, digits and -");
        } else if RESERVED_HEADERS.contains(&&*name) {
            table.tell(
                key,
                "is a header that only the connector can set; remove it",
            );
        } else if headers.iter().any(|(earlier, _)| *earlier == name) {
            table.tell(key, "appears a second time, in another case; keep only one");
        } else if name == "authorization" && http.has("token_file") {
            table.tell(key, "is also set by token_file; keep only one");
        } else if let Some(value) = header_value(&table, key) {
            headers.push((name, value));
        }
    }
    headers
}

/// A text, or `{ file = "FILE" }`.
fn header_value(headers: &Section<'_>, key: &str) -> Option<String> {
    let value = if headers.has_table(key) {
        let table = headers.section(key, &["file"])?;
        table.secret(table.require("file", "file = \"FILE\""))?
    } else {
        headers.text(key)?.to_owned()
    };
    let ascii = value.is_ascii().then_some(value);
    headers.check(key, ascii.ok_or("has a character that is not ASCII"))
}
