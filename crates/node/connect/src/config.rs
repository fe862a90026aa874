//! The config file, with the files that it names. All mistakes are reported together, each with its line.

mod bridge;
mod broker;
mod http;
mod kafka;
mod postgres;
mod route;
mod secret;
mod section;
mod tls;

#[cfg(test)]
mod tests;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use bifrust_text::problem::Problems;
use tracing::level_filters::LevelFilter;

pub(crate) use self::bridge::Bridge;
pub(crate) use self::broker::{Broker, Endpoint, Source};
pub(crate) use self::http::HttpConfig;
pub(crate) use self::kafka::{KafkaConfig, KafkaInward, KafkaLogin, KafkaStart};
pub(crate) use self::postgres::PostgresConfig;
pub(crate) use self::route::{Route, TargetConfig};
pub(crate) use self::secret::Secret;
use self::section::{Document, Section};

/// What names of routes and instances may be. They become parts of client ids, topics and labels.
pub(crate) const NAME_RULE: &str = "use 1 to 64 letters, digits, - and _";

const METRICS_PORT: u16 = 8093;

pub(crate) fn is_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
}

pub(crate) struct Config {
    pub(crate) source: Source,
    pub(crate) routes: Vec<Route>,
    /// The address of the HTTP port.
    pub(crate) metrics: Option<Port>,
    pub(crate) log: Log,
}

#[derive(Clone, Copy)]
pub(crate) struct Port {
    pub(crate) address: SocketAddr,
    /// Whether it also listens on ::1.
    pub(crate) is_localhost: bool,
}

impl Port {
    fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix("localhost:") {
            Some(port) => port.parse().ok().map(Self::of_localhost),
            None => Some(Self {
                address: text.parse().ok()?,
                is_localhost: false,
            }),
        }
    }

    fn of_localhost(port: u16) -> Self {
        Self {
            address: (Ipv4Addr::LOCALHOST, port).into(),
            is_localhost: true,
        }
    }
}

pub(crate) struct Log {
    pub(crate) level: LevelFilter,
    pub(crate) is_json: bool,
}

impl Config {
    /// `instance` is the name of this process in shared routes.
    pub(crate) fn load(path: &Path, instance: Option<&str>) -> Result<Self, Problems> {
        Document::read(path, &["source", "routes", "metrics", "log"], |file| {
            let source = Source::read(file);
            let routes = route::read_all(file, instance);
            let trusts_nobody =
                |it: &Source| it.broker.bridge_users.as_ref().is_some_and(Vec::is_empty);
            if source.as_ref().is_some_and(trusts_nobody)
                && let Some(route) = routes.iter().find(|it| it.uses_first_origin)
            {
                file.tell("source", format_args!(
                    "the route {} has origin = \"first\", but no user may send a first origin; name the users of your bridges, as in bridge_users = [\"site-7\"]",
                    route.name
                ));
            }
            let (metrics, log) = (metrics(file), log(file));
            Some(Self {
                source: source?,
                routes,
                metrics,
                log,
            })
        })
    }
}

fn metrics(file: &Section<'_>) -> Option<Port> {
    let section = file.section("metrics", &["address"]);
    let address = section.and_then(|it| {
        it.parsed("address", |text| match text {
            "off" => Ok(None),
            _ => Port::parse(text)
                .map(Some)
                .ok_or("expected an IP address with a port, such as 0.0.0.0:8093, or \"off\""),
        })
    });
    address.unwrap_or_else(|| Some(Port::of_localhost(METRICS_PORT)))
}

fn log(file: &Section<'_>) -> Log {
    let section = file.section("log", &["level", "format"]);
    let word = |key, words| section.as_ref().and_then(|it| it.word(key, words));
    let level = word("level", &["error", "warn", "info", "debug"]).and_then(|it| it.parse().ok());
    Log {
        level: level.unwrap_or(LevelFilter::INFO),
        is_json: word("format", &["text", "json"]) == Some("json"),
    }
}
