//! The targets HTTP, PostgreSQL and Kafka.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bifrust_http_client::Client;
use bifrust_tls_files::{ServerCheck, identity};
use krafka::auth::{AuthConfig, TlsConfig};
use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use tokio_postgres::config::{SslMode, TargetSessionAttrs};

use super::broker::TlsFiles;
use super::section::Section;

#[derive(Clone)]
pub(crate) struct PostgresConfig {
    pub(crate) server: tokio_postgres::Config,
    pub(crate) tls: ClientConfig,
    /// In quotes, as SQL needs it.
    pub(crate) table: String,
    pub(crate) creates_table: bool,
}

#[derive(Clone)]
pub(crate) struct KafkaConfig {
    /// Separated by commas.
    pub(crate) servers: String,
    pub(crate) topic: String,
    pub(crate) security: AuthConfig,
}

pub(super) fn http(route: &Section<'_>) -> Option<Client> {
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

/// Reads the files. Without `is_checked`, any certificate is accepted.
fn tls_client(files: &TlsFiles, is_checked: bool) -> anyhow::Result<ClientConfig> {
    let check = match &files.authorities {
        Some(file) => ServerCheck::of_file(file)?,
        None if is_checked => ServerCheck::of_system()
            .context("the system has no certificate authorities; set ca_file")?,
        None => ServerCheck::insecure(),
    };
    Ok(match &files.identity {
        Some((cert, key)) => check
            .builder()
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity(cert, key)?))),
        None => check.builder().with_no_client_auth(),
    })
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

impl KafkaConfig {
    pub(super) fn read(route: &Section<'_>) -> Option<Self> {
        let keys = [
            "servers",
            "topic",
            "tls",
            "ca_file",
            "cert",
            "key",
            "sasl",
            "user",
            "password_file",
        ];
        let section = route.section("kafka", &keys)?;
        let servers = section.texts(section.require("servers", "servers = [\"HOST:9092\"]"));
        let servers: Vec<_> = servers
            .iter()
            .flat_map(|it| it.split(','))
            .map(str::trim)
            .collect();
        let has_port = |server: &&str| {
            let (host, port) = server.rsplit_once(':').unwrap_or_default();
            !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok()
        };
        if !servers.iter().all(has_port) {
            section.tell("servers", "expected HOST:PORT for each, without a scheme");
        }
        let topic = section.parsed(section.require("topic", "topic = \"messages\""), |topic| {
            let is_valid = (1..=249).contains(&topic.len())
                && topic
                    .bytes()
                    .all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it));
            is_valid
                .then_some(topic)
                .ok_or("Kafka allows 1 to 249 letters, digits, dots, - and _")
        });
        let (sasl, tls) = (kafka_sasl(&section), kafka_tls(&section));
        let security = match (sasl, tls) {
            (Some(sasl), Some(tls)) => sasl.with_tls(tls),
            (Some(sasl), None) => sasl,
            (None, Some(tls)) => AuthConfig::ssl(tls),
            (None, None) => AuthConfig::plaintext(),
        };
        Some(Self {
            servers: servers.join(","),
            topic: topic?.to_owned(),
            security,
        })
    }
}

fn kafka_sasl(section: &Section<'_>) -> Option<AuthConfig> {
    if !["sasl", "user", "password_file"]
        .iter()
        .any(|key| section.has(key))
    {
        return None;
    }
    let mechanism = section.word(
        section.require("sasl", "sasl = \"scram-sha-512\""),
        &["plain", "scram-sha-256", "scram-sha-512"],
    );
    let user = section.text(section.require("user", "user = \"NAME\""));
    let password = section.secret(section.require("password_file", "password_file = \"FILE\""));
    Some(match mechanism? {
        "plain" => AuthConfig::sasl_plain(user?, password?),
        "scram-sha-256" => AuthConfig::sasl_scram_sha256(user?, password?),
        _ => AuthConfig::sasl_scram_sha512(user?, password?),
    })
}

fn kafka_tls(section: &Section<'_>) -> Option<TlsConfig> {
    let files = TlsFiles::read(section);
    if !section.switch("tls").unwrap_or(!files.is_empty()) {
        if !files.is_empty() {
            section.tell("tls", "is false, but ca_file and cert need TLS");
        }
        return None;
    }
    // The library reads the files itself, and only when it connects.
    section.check("ca_file", tls_client(&files, true))?;
    let tls = match &files.authorities {
        Some(file) => TlsConfig::new().with_ca_cert(file.to_string_lossy()),
        None => TlsConfig::new().with_native_roots(),
    };
    Some(match &files.identity {
        Some((cert, key)) => tls.with_client_cert(cert.to_string_lossy(), key.to_string_lossy()),
        None => tls,
    })
}
