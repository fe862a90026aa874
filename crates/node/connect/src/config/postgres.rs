//! The config of a route to PostgreSQL.

use std::time::Duration;

use rustls::ClientConfig;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};

use super::broker::TlsFiles;
use super::section::Section;
use super::tls::tls_client;

#[derive(Clone)]
pub(crate) struct PostgresConfig {
    pub(crate) server: tokio_postgres::Config,
    pub(crate) tls: ClientConfig,
    /// In quotes, as SQL needs it.
    pub(crate) table: String,
    pub(crate) creates_table: bool,
}

impl PostgresConfig {
    pub(super) fn read(route: &Section<'_>) -> Option<Self> {
        let keys = [
            "url",
            "password_file",
            "ca_file",
            "cert",
            "key",
            "table",
            "create_table",
        ];
        let section = route.section("postgres", &keys)?;
        let (files, password) = (TlsFiles::read(&section), section.secret("password_file"));
        let table = section.parsed(
            section.require("table", "table = \"messages\""),
            quoted_table,
        );
        let creates_table = section.switch("create_table").unwrap_or(false);
        let mut server = section.parsed(
            section.require("url", "url = \"postgresql://USER@HOST/DATABASE\""),
            postgres_url,
        )?;
        if let Some(password) = password {
            server.password(password);
        }
        if !files.is_empty() {
            if server.get_ssl_mode() == SslMode::Disable {
                section.tell("url", "has sslmode=disable, but ca_file and cert need TLS");
            }
            server.ssl_mode(SslMode::Require);
        }
        // As in libpq, a certificate is not checked if a connection without TLS would be accepted too.
        let tls = section.check(
            "ca_file",
            tls_client(&files, server.get_ssl_mode() == SslMode::Require),
        )?;
        Some(Self {
            server,
            tls,
            table: table?,
            creates_table,
        })
    }
}

fn postgres_url(url: &str) -> anyhow::Result<tokio_postgres::Config> {
    // The library lacks these modes, and leaves the check to the TLS client, which always makes it with `require`.
    let url = url
        .replace("sslmode=verify-full", "sslmode=require")
        .replace("sslmode=verify-ca", "sslmode=require");
    let mut server: tokio_postgres::Config = url.parse()?;
    anyhow::ensure!(
        server.get_password().is_none(),
        "has a password; keep it in a file, and name that with password_file"
    );
    anyhow::ensure!(
        !server.get_hosts().is_empty() || !server.get_hostaddrs().is_empty(),
        "has no host; for the server of this machine, add ?host=/var/run/postgresql"
    );
    if server.get_application_name().is_none() {
        server.application_name("bifrust-connect");
    }
    // With several hosts, a standby is skipped. The time limit covers only TCP, so a random order gets past a host that hangs later.
    if server.get_connect_timeout().is_none() {
        server.connect_timeout(Duration::from_secs(5));
    }
    server
        .load_balance_hosts(tokio_postgres::config::LoadBalanceHosts::Random)
        .target_session_attrs(TargetSessionAttrs::ReadWrite)
        .keepalives_idle(Duration::from_secs(30));
    Ok(server)
}

fn quoted_table(name: &str) -> Result<String, &'static str> {
    let is_plain = |part: &str| {
        (1..=63).contains(&part.len())
            && part
                .bytes()
                .all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'_')
    };
    if name.split('.').count() > 2 || !name.split('.').all(is_plain) {
        return Err(
            "expected TABLE or SCHEMA.TABLE, each with up to 63 lower-case letters, digits and _",
        );
    }
    Ok(format!("\"{}\"", name.replace('.', "\".\"")))
}
