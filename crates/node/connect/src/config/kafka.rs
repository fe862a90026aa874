//! The config of a route to Kafka.

use krafka::auth::{AuthConfig, TlsConfig};

use super::broker::TlsFiles;
use super::section::Section;
use super::tls::tls_client;

#[derive(Clone)]
pub(crate) struct KafkaConfig {
    /// Separated by commas.
    pub(crate) servers: String,
    pub(crate) topic: String,
    pub(crate) security: AuthConfig,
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
