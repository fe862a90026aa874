//! The config of a route to Kafka, from it, or both.

use std::time::Duration;

use bytestring::ByteString;
use krafka::Compression;
use krafka::auth::{AuthConfig, TlsConfig};

use super::Secret;
use super::broker::TlsFiles;
use super::section::Section;
use super::tls::tls_client;
use crate::kafka::{TokenSource, Tokens, form_encoded};
use crate::topics::Mapping;

/// Just below Kafka's default for `message.max.bytes`.
const BATCH_BYTES: u32 = 1_000_000;

const OAUTH_KEYS: [&str; 7] = [
    "token_file",
    "extensions",
    "token_url",
    "client_id",
    "client_secret_file",
    "scope",
    "ca_file",
];

#[derive(Clone)]
pub(crate) struct KafkaConfig {
    /// Separated by commas.
    pub(crate) servers: String,
    pub(crate) topic: String,
    pub(crate) tls: Option<TlsConfig>,
    pub(crate) login: KafkaLogin,
    pub(crate) compression: Compression,
    /// The limit of a batch with more than one record, before compression.
    pub(crate) batch_bytes: usize,
    pub(crate) inward: Option<KafkaInward>,
}

/// From Kafka to the source.
#[derive(Clone)]
pub(crate) struct KafkaInward {
    /// Their filters are for the keys of records.
    pub(crate) mappings: Vec<Mapping>,
    pub(crate) group: String,
    pub(crate) start: KafkaStart,
    /// Takes the place of every key.
    pub(crate) fixed_topic: Option<ByteString>,
}

/// Where a group without offsets starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KafkaStart {
    Earliest,
    Latest,
    /// At the end for a new route, and at the beginning for one that has lost its offsets.
    LatestIfNew,
}

#[derive(Clone)]
pub(crate) enum KafkaLogin {
    None,
    /// The mechanism, the user and its password.
    Password(fn(String, String) -> AuthConfig, String, Secret),
    Tokens(Tokens),
}

impl KafkaConfig {
    pub(super) fn read(route: &Section<'_>, mappings: Vec<Mapping>) -> Option<Self> {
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
            "oauth",
            "compression",
            "batch_bytes",
            "group",
            "start_from",
            "ignore_keys",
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
        let (login, tls) = (login(&section), kafka_tls(&section));
        let compression = match section.word("compression", &["none", "gzip", "snappy", "lz4"]) {
            Some("gzip") => Compression::Gzip,
            Some("snappy") => Compression::Snappy,
            Some("lz4") => Compression::Lz4,
            _ => Compression::None,
        };
        let batch_bytes = section.large_number("batch_bytes", 1000..=BATCH_BYTES);
        let inward = if mappings.is_empty() {
            // A filter with a mistake gives no mapping either, and has been reported.
            refuse(
                &section,
                &["group", "start_from", "ignore_keys"],
                "without a valid filter that has direction = \"in\"",
            );
            None
        } else {
            Some(KafkaInward::read(&section, mappings)?)
        };
        Some(Self {
            inward,
            servers: servers.join(","),
            topic: topic?.to_owned(),
            tls,
            login: login?,
            compression,
            batch_bytes: batch_bytes.unwrap_or(BATCH_BYTES) as usize,
        })
    }
}

impl KafkaInward {
    fn read(section: &Section<'_>, mappings: Vec<Mapping>) -> Option<Self> {
        // A default would let the connectors of two sites share a group by accident, and each get half of the records.
        let key = section.require(
            "group",
            "group = \"NAME\", a consumer group that only this route uses",
        );
        let group = section.parsed(key, |it| {
            Some(it).filter(|it| !it.is_empty()).ok_or("is empty")
        });
        let start = match section.word("start_from", &["latest", "earliest"]) {
            Some("earliest") => KafkaStart::Earliest,
            Some(_) => KafkaStart::Latest,
            None => KafkaStart::LatestIfNew,
        };
        let fixed_topic = match (section.switch("ignore_keys"), &mappings[..]) {
            (None | Some(false), _) => None,
            (_, [only]) if !only.filter.as_str().contains(['+', '#']) => {
                Some(only.filter.as_str().into())
            }
            _ => {
                let why = "needs exactly one filter with direction = \"in\", without wildcards; that is the topic of all records";
                return section.check("ignore_keys", Err(why));
            }
        };
        Some(Self {
            mappings,
            group: group?.to_owned(),
            start,
            fixed_topic,
        })
    }
}

/// Reports those of the keys that the section has.
fn refuse(section: &Section<'_>, keys: &[&str], why: &str) {
    for key in keys.iter().filter(|key| section.has(key)) {
        section.tell(key, format_args!("has no effect {why}"));
    }
}

fn login(section: &Section<'_>) -> Option<KafkaLogin> {
    if !["sasl", "user", "password_file", "oauth"]
        .iter()
        .any(|key| section.has(key))
    {
        return Some(KafkaLogin::None);
    }
    let usual = if section.has("oauth") {
        "oauthbearer"
    } else {
        "scram-sha-512"
    };
    let mechanism = section.word(
        section.require("sasl", &format!("sasl = \"{usual}\"")),
        &["plain", "scram-sha-256", "scram-sha-512", "oauthbearer"],
    );
    if mechanism.unwrap_or(usual) == "oauthbearer" {
        refuse(
            section,
            &["user", "password_file"],
            "with oauthbearer; the token names the user",
        );
        let key = section.require("oauth", "oauth.token_file = \"FILE\", or oauth.token_url");
        return tokens(&section.section(key, &OAUTH_KEYS)?).map(KafkaLogin::Tokens);
    }
    refuse(section, &["oauth"], "without sasl = \"oauthbearer\"");
    let user = section.text(section.require("user", "user = \"NAME\""));
    let password = section.secret(section.require("password_file", "password_file = \"FILE\""));
    let mechanism: fn(String, String) -> AuthConfig = match mechanism? {
        "plain" => AuthConfig::sasl_plain,
        "scram-sha-256" => AuthConfig::sasl_scram_sha256,
        _ => AuthConfig::sasl_scram_sha512,
    };
    Some(KafkaLogin::Password(mechanism, user?.to_owned(), password?))
}

fn tokens(oauth: &Section<'_>) -> Option<Tokens> {
    let mut extensions = Vec::new();
    if let Some(all) = oauth.section("extensions", &[]) {
        for name in all.keys() {
            // RFC 7628, 3.1
            let is_name =
                !["", "auth"].contains(&name) && name.bytes().all(|it| it.is_ascii_alphabetic());
            let value = all.parsed(name, |value| {
                Some(value)
                    .filter(|it| is_name && it.is_ascii())
                    .ok_or("needs a name of letters other than auth, and a value in ASCII")
            });
            extensions.extend(value.map(|value| (name.to_owned(), value.to_owned())));
        }
    }
    let source = if oauth.has("token_file") {
        refuse(oauth, &OAUTH_KEYS[2..], "with token_file");
        oauth.secret("token_file")?;
        TokenSource::File(oauth.path("token_file")?)
    } else {
        token_endpoint(oauth)?
    };
    Some(Tokens { source, extensions })
}

fn token_endpoint(oauth: &Section<'_>) -> Option<TokenSource> {
    let url = oauth.text(oauth.require(
        "token_url",
        "token_url = \"https://HOST/PATH\", or token_file",
    ));
    let id = oauth.text(oauth.require("client_id", "client_id = \"ID\""));
    let secret = oauth.secret(oauth.require("client_secret_file", "client_secret_file = \"FILE\""));
    let scope = oauth
        .text("scope")
        .map(|it| format!("&scope={}", form_encoded(it)));
    let (id, secret) = (id?.to_owned(), secret?);
    let config = bifrust_http_client::Config {
        url: url?.to_owned(),
        ca_file: oauth.path("ca_file"),
        headers: Vec::new(),
        timeout: Duration::from_secs(8), // The client of Kafka gives a whole login 10 s.
        idle_connections_max: 0,
        response_bytes_max: 1 << 20,
    };
    Some(TokenSource::Endpoint {
        client: oauth
            .check(
                "token_url",
                bifrust_http_client::Client::for_any_address(&config),
            )?
            .into(),
        id,
        secret,
        form: format!("grant_type=client_credentials{}", scope.unwrap_or_default()),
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

#[cfg(test)]
mod tests {
    use crate::config::Config;

    fn mistakes(direction: &str, keys: &str) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = format!(
            "[source]\nurl = \"mqtt://a\"\n[routes.r]\ntopics = [{{ filter = \"a/#\", direction = \"{direction}\" }}]\n\
             [routes.r.kafka]\nservers = [\"a:1\"]\ntopic = \"t\"\n{keys}\n"
        );
        std::fs::write(&file, text).unwrap();
        let problems = Config::load(file.path(), None).err().into_iter();
        problems
            .flat_map(|it| it.0)
            .map(|it| format!("{it}\n"))
            .collect()
    }

    #[test]
    fn keys_that_are_missing_or_have_no_effect_are_reported() {
        assert_eq!(mistakes("both", "group = \"g\"\nbatch_bytes = 900_000"), "");
        for (direction, keys, expected) in [
            ("in", "", "group: is missing"),
            (
                "in",
                "group = \"g\"\nignore_keys = true",
                "without wildcards",
            ),
            ("out", "group = \"g\"", "group: has no effect"),
            ("out", "batch_bytes = 5", "from 1000 to 1000000"),
            ("out", "compression = \"zstd\"", "\"lz4\""),
            ("out", "sasl = \"oauthbearer\"", "oauth: is missing"),
            (
                "out",
                "oauth.token_file = \"none\"",
                "add sasl = \"oauthbearer\"",
            ),
            (
                "out",
                "sasl = \"oauthbearer\"\noauth.token_file = \"none\"",
                "cannot be read",
            ),
            (
                "out",
                "sasl = \"oauthbearer\"\noauth.client_secret = \"a\"",
                "keep it in a file",
            ),
            (
                "out",
                "sasl = \"oauthbearer\"\noauth.extensions.auth = \"a\"",
                "other than auth",
            ),
            (
                "out",
                "sasl = \"plain\"\noauth.scope = \"a\"",
                "oauth: has no effect",
            ),
        ] {
            let found = mistakes(direction, keys);
            assert!(found.contains(expected), "{keys}: {found}");
        }
    }
}
