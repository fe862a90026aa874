//! How to reach a broker: the source, or the other end of a bridge.

use std::net::ToSocketAddrs as _;
use std::path::PathBuf;
use std::time::Duration;

use bifrust_client_transport::{Named, Transport, Url, authority, tls};
use bifrust_http_client::Server;
use bifrust_model::{DEFAULT_TENANT, TenantName};
use bifrust_mqtt_codec::Version;

use super::Secret;
use super::section::Section;

/// The keys that all brokers have.
pub(super) const KEYS: [&str; 9] = [
    "url",
    "user",
    "password_file",
    "ca_file",
    "cert",
    "key",
    "server_name",
    "keep_alive_seconds",
    "bridge_users",
];

const KEEP_ALIVE_SECONDS: u16 = 30;

/// The broker whose sessions are the buffers of all routes.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) broker: Broker,
    /// The request for the list of its tenant's clients, without the key.
    api: Option<bifrust_http_client::Config>,
    pub(crate) api_key: Option<Secret>,
    /// Whether the connector shows a certificate, from which the broker may take its user.
    pub(crate) has_certificate: bool,
}

#[derive(Clone)]
pub(crate) struct Broker {
    /// At least one. They are tried in turn.
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Secret>,
    pub(crate) keep_alive: u16,
    /// The publishers whose first origins count; `None` for all, which `"*"` asks for.
    pub(crate) bridge_users: Option<Vec<String>>,
    pub(crate) version: Version,
    /// Whether a CONNECT of MQTT 3 says that it comes from a bridge.
    pub(crate) is_bridge: bool,
    /// Whether a link works with a broker that has only QoS 0.
    pub(crate) accepts_qos_0: bool,
    /// Minimum time between two messages to the broker.
    pub(crate) publish_interval: Duration,
}

#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) url: String,
    pub(crate) server: Server,
    /// Host and port, and the path of the WebSocket request.
    websocket: Option<(String, String)>,
    tls: Option<tls::Config>,
}

/// The files of a TLS client.
pub(super) struct TlsFiles {
    pub(super) authorities: Option<PathBuf>,
    /// The client's certificate and key.
    pub(super) identity: Option<(PathBuf, PathBuf)>,
}

impl TlsFiles {
    pub(super) fn read(section: &Section<'_>) -> Self {
        for (key, other) in [("cert", "key"), ("key", "cert")] {
            if section.has(key) {
                section.require(other, &format!("{other} = \"FILE\", which {key} needs"));
            }
        }
        Self {
            authorities: section.path("ca_file"),
            identity: section.path("cert").zip(section.path("key")),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.authorities.is_none() && self.identity.is_none()
    }
}

impl Source {
    pub(super) fn read(file: &Section<'_>) -> Option<Self> {
        let keys = [&KEYS[..], &["api", "api_key_file", "api_ca_file", "tenant"]].concat();
        let section = file.section(
            file.require("source", "[source] with the url of the broker"),
            &keys,
        )?;
        let api = api(&section);
        let api_key = api.as_ref().and_then(|_| section.secret("api_key_file"));
        Some(Self {
            broker: Broker::read(&section)?,
            api,
            api_key,
            has_certificate: section.has("cert"),
        })
    }

    /// The request for the list of its tenant's clients, with the present key.
    pub(crate) fn api(&self) -> Option<bifrust_http_client::Config> {
        let header = |key: &Secret| {
            (
                "authorization".to_owned(),
                format!("Bearer {}", key.current()),
            )
        };
        Some(bifrust_http_client::Config {
            headers: self.api_key.iter().map(header).collect(),
            ..self.api.clone()?
        })
    }
}

fn api(section: &Section<'_>) -> Option<bifrust_http_client::Config> {
    let Some(url) = section.text("api") else {
        for key in ["api_key_file", "api_ca_file", "tenant"]
            .into_iter()
            .filter(|key| section.has(key))
        {
            section.tell(key, "has no effect without the key api");
        }
        return None;
    };
    let of_user = section
        .text("user")
        .and_then(|user| Some(user.split_once('/')?.0));
    let tenant = section.check(
        "tenant",
        TenantName::new(section.text("tenant").or(of_user).unwrap_or(DEFAULT_TENANT)),
    )?;
    let config = bifrust_http_client::Config {
        url: format!("{}/v1/tenants/{tenant}/clients", url.trim_end_matches('/')),
        ca_file: section.path("api_ca_file"),
        headers: Vec::new(),
        timeout: Duration::from_secs(20),
        idle_connections_max: 0, // The API would close it just when the next question is due.
        response_bytes_max: 1 << 20,
    };
    section
        .check("api", bifrust_http_client::Client::for_any_address(&config))
        .map(|_| config)
}

impl Broker {
    /// The name of the user without its tenant.
    pub(crate) fn user_name(&self) -> Option<&str> {
        let user = self.user.as_deref()?;
        Some(user.split_once('/').map_or(user, |(_, name)| name))
    }

    pub(super) fn read(section: &Section<'_>) -> Option<Self> {
        let files = TlsFiles::read(section);
        let urls = section.texts(section.require("url", "url = \"mqtt://HOST:1883\""));
        let server_name = section.text("server_name");
        let endpoints = urls
            .into_iter()
            .filter_map(|url| section.check("url", Endpoint::new(url, &files, server_name)));
        let bridge_users = section.texts_or_none("bridge_users");
        let broker = Self {
            endpoints: endpoints.collect(),
            user: section.text("user").map(str::to_owned),
            password: section.secret("password_file"),
            keep_alive: section
                .number("keep_alive_seconds", 2..=3600)
                .unwrap_or(KEEP_ALIVE_SECONDS),
            bridge_users: (!bridge_users.contains(&"*"))
                .then(|| bridge_users.into_iter().map(str::to_owned).collect()),
            version: Version::V5,
            is_bridge: false,
            accepts_qos_0: false,
            publish_interval: Duration::ZERO,
        };
        (!broker.endpoints.is_empty()).then_some(broker)
    }
}

impl Endpoint {
    /// The broker's certificate must be issued for `server_name`, or else for the host of the URL.
    fn new(text: &str, files: &TlsFiles, server_name: Option<&str>) -> anyhow::Result<Self> {
        anyhow::ensure!(
            !text.contains('@'),
            "has a user or a password; use the keys user and password_file"
        );
        let Url {
            has_tls,
            host,
            port,
            path,
            named,
        } = Url::parse(text)?;
        anyhow::ensure!(
            named == Named::default(),
            "has a path, which only ws:// and wss:// have"
        );
        anyhow::ensure!(
            !host.contains([' ', ',']),
            "has several hosts; write a list: [\"URL\", \"URL\"]"
        );
        anyhow::ensure!(
            has_tls || files.is_empty() && server_name.is_none(),
            "has no TLS, which ca_file, cert and server_name are for; use mqtts:// or wss://"
        );
        let alpn = if path.is_some() { "http/1.1" } else { "mqtt" };
        let identity = files.identity.as_ref().map(|(cert, key)| (&**cert, &**key));
        let tls = has_tls.then(|| {
            tls::Config::read(
                server_name.unwrap_or(&host),
                alpn,
                files.authorities.as_deref(),
                identity,
                false,
            )
        });
        let name = authority(&host, port);
        let endpoint = Self {
            url: text.split('?').next().unwrap_or(text).to_owned(), // A query may have a token.
            websocket: path.map(|path| (name.clone(), path)),
            server: Server::with_lookup(name, move || {
                Ok((&*host, port).to_socket_addrs()?.collect())
            }),
            tls: tls.transpose()?,
        };
        endpoint.transport().map(|_| endpoint)
    }

    /// The TLS and WebSocket layers for one connection.
    pub(crate) fn transport(&self) -> anyhow::Result<Transport> {
        let tls = self.tls.as_ref().map(tls::Config::connection).transpose()?;
        Transport::new(
            tls,
            self.websocket
                .as_ref()
                .map(|(host, path)| (&**host, &**path)),
        )
    }
}
