//! The config of a route to an HTTP service.

use std::time::Duration;

use bifrust_http_client::Client;

use super::section::Section;

pub(super) fn read(route: &Section<'_>) -> Option<Client> {
    let section = route.section("http", &["url", "token_file", "ca_file", "timeout_seconds"])?;
    let token = section.secret("token_file");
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
        headers: Vec::from_iter(
            token.map(|token| ("authorization".to_owned(), format!("Bearer {token}"))),
        ),
        timeout,
        idle_connections_max: 1,
        response_bytes_max: 16 << 20,
    };
    section.check("url", Client::new(&config))
}
