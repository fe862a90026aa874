//! The sections `[[sinks]]` and `[otlp]`.

use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;

use bifrust_model::TenantName;
use bifrust_sinks::{
    Destination, EventTypes, FileConfig, OtlpConfig, Secret, Service, SinkConfig, SpanConfig,
    WebhookConfig,
};

use crate::assemble::{Assembly, size};
use crate::keys::Key;
use crate::suggest;
use crate::takes::{GIB, Takes, is_host, items};

/// The keys of an HTTP service, which webhooks and `[otlp]` share.
const SERVICE_KEYS: [(&str, Takes, &str); 4] = [
    (
        "ca_file",
        Takes::Path,
        "PEM file with the authorities that may sign the certificate of the url; those of the system if left out",
    ),
    (
        "token_file",
        Takes::Path,
        "a file with a token, which requests carry as Authorization: Bearer TOKEN",
    ),
    (
        "headers_file",
        Takes::Path,
        "a file with further headers of requests, a line NAME: VALUE for each",
    ),
    (
        "timeout_seconds",
        Takes::Number(1..=300),
        "time limit of a request",
    ),
];

/// The keys that only one kind of sink has.
const KEYS_OF_KINDS: [(&str, &[&str]); 2] = [
    ("file", &["path", "rotate_bytes", "keep_files"]),
    (
        "webhook",
        &[
            "url",
            "secret_file",
            "batch_events",
            "batch_ms",
            "retry_seconds",
            "ca_file",
            "token_file",
            "headers_file",
            "timeout_seconds",
        ],
    ),
];

/// The defaults of numbers, by the last part of their keys.
const DEFAULTS: [(&str, u64); 10] = [
    ("queue_bytes", 16 << 20),
    ("rotate_bytes", 100 << 20),
    ("keep_files", 5),
    ("batch_events", 500),
    ("batch_ms", 100),
    ("retry_seconds", 300),
    ("timeout_seconds", 10),
    ("interval_seconds", 30),
    ("sample_one_in", 1000),
    ("spans_per_second", 100),
];

/// The event sinks and the OTLP export of a node. By default there are none.
#[derive(Clone, Debug, Default)]
pub struct Export(pub(crate) bifrust_sinks::Config);

/// The keys of both sections.
pub(crate) fn keys() -> Vec<Key> {
    use Takes::{Bytes, List, Number, Path, Text, Word};
    const URL: Takes = Text("an http:// or https:// URL in quotes");
    let sinks = [
        (
            "kind",
            Word(&["file", "stdout", "webhook", "topic"]),
            "where this event sink sends events; \"topic\" publishes them below $events/ in their tenant",
        ),
        (
            "name",
            Text("a name in quotes"),
            "its name in metrics and log lines",
        ),
        (
            "types",
            List("a list of event types, \"default\", \"drops\" and \"all\""),
            "the events that it gets",
        ),
        (
            "tenants",
            List("a list of tenant names"),
            "the tenants whose events it gets; all events if left out",
        ),
        (
            "queue_bytes",
            Bytes(64 << 10..=16 * GIB),
            "memory for events that wait; one tenant can use half of it",
        ),
        (
            "path",
            Path,
            "the file that gets a JSON line for each event",
        ),
        (
            "rotate_bytes",
            Bytes(0..=1 << 50),
            "size at which the file is renamed to PATH.1 and a new one begins; 0 for never",
        ),
        (
            "keep_files",
            Number(0..=1000),
            "number of renamed files that are kept",
        ),
        (
            "url",
            URL,
            "the webhook, which gets JSON arrays of events by POST",
        ),
        (
            "secret_file",
            Path,
            "a file with the key that signs requests to the webhook (HMAC-SHA256)",
        ),
        (
            "batch_events",
            Number(1..=1000),
            "maximum number of events in one request",
        ),
        (
            "batch_ms",
            Number(0..=60_000),
            "maximum milliseconds to wait for more events before a request",
        ),
        (
            "retry_seconds",
            Number(0..=86_400),
            "seconds after which a request that keeps failing is given up",
        ),
    ];
    let otlp = [
        (
            "url",
            URL,
            "the OTLP/HTTP address of an OpenTelemetry collector, without /v1/metrics; off if left out",
        ),
        (
            "signals",
            Word(&["all", "metrics", "traces"]),
            "what is exported",
        ),
        (
            "attributes",
            List("a list of \"KEY=VALUE\""),
            "further attributes of the resource",
        ),
        (
            "interval_seconds",
            Number(1..=3600),
            "seconds between two exports of metrics",
        ),
        (
            "sample_one_in",
            Number(0..=1_000_000_000),
            "one in this many requests without a traceparent gets a span; 0 for none",
        ),
        (
            "spans_per_second",
            Number(1..=100_000),
            "maximum rate of spans of one tenant on this node",
        ),
    ];
    let sections = [("sinks.[]", sinks.to_vec()), ("otlp", otlp.to_vec())];
    let keys = sections.into_iter().flat_map(|(section, own)| {
        own.into_iter()
            .chain(SERVICE_KEYS)
            .map(move |(name, takes, help)| Key {
                path: format!("{section}.{name}"),
                takes,
                help,
            })
    });
    keys.collect()
}

/// The default of a key of these sections, as `bifrust config keys` shows it.
pub(crate) fn default(key: &str) -> Option<String> {
    let name = key
        .strip_prefix("sinks.[].")
        .or_else(|| key.strip_prefix("otlp."))?;
    match name {
        "name" => Some("its kind".to_owned()),
        "types" => Some("[\"default\"]".to_owned()),
        "signals" => Some("\"all\"".to_owned()),
        _ => default_number(name).map(|number| number.to_string()),
    }
}

fn default_number(name: &str) -> Option<u64> {
    let found = DEFAULTS.iter().find(|(known, _)| *known == name);
    found.map(|(_, number)| *number)
}

impl Assembly<'_> {
    pub(crate) fn export(&mut self) -> Export {
        let mut sinks = Vec::new();
        for entry in (0..).map(|index| format!("sinks.{index}")) {
            if self.values.get(&entry).is_none() {
                break;
            }
            if let Some(sink) = self.sink(&entry) {
                self.check_distinct(&entry, &sink, &sinks);
                sinks.push(sink);
            }
        }
        let otlp = self.otlp();
        Export(bifrust_sinks::Config { sinks, otlp })
    }

    fn sink(&mut self, entry: &str) -> Option<SinkConfig> {
        let values = self.values;
        let kind = self.needed(
            entry,
            "kind",
            "\"file\", \"stdout\", \"webhook\" or \"topic\"",
        )?;
        for (owner, names) in KEYS_OF_KINDS.iter().filter(|(owner, _)| *owner != kind) {
            for key in names.iter().map(|name| format!("{entry}.{name}")) {
                if values.get(&key).is_some() {
                    self.tell(
                        &key,
                        format!("is only for sinks of kind \"{owner}\"; remove it"),
                    );
                }
            }
        }
        let name_key = format!("{entry}.name");
        let name = values.text_or(&name_key, || kind.clone());
        // Names with a dot belong to the OTLP export.
        if !is_host(&name) || name.contains('.') {
            let message = format!("{name:?} is not valid; use only letters, digits, - and _");
            self.tell(&name_key, message);
        }
        Some(SinkConfig {
            name,
            types: self.event_types(&format!("{entry}.types")),
            tenants: self.sink_tenants(&format!("{entry}.tenants")),
            queue_bytes: size(self.number_in(entry, "queue_bytes")),
            destination: match kind.as_str() {
                "file" => Destination::File(FileConfig {
                    path: self.needed(entry, "path", "\"events.jsonl\"")?.into(),
                    rotate_bytes: self.number_in(entry, "rotate_bytes"),
                    keep_files: self.number_in(entry, "keep_files"),
                }),
                "webhook" => Destination::Webhook(WebhookConfig {
                    service: self.http_service(entry)?,
                    secret: self
                        .one_line_of(&format!("{entry}.secret_file"))
                        .map(Secret),
                    batch_events: size(self.number_in(entry, "batch_events")),
                    batch_wait: Duration::from_millis(self.number_in(entry, "batch_ms")),
                    retry_for: Duration::from_secs(self.number_in(entry, "retry_seconds")),
                }),
                "stdout" => Destination::Stdout,
                _ => Destination::Topic,
            },
        })
    }

    fn check_distinct(&mut self, entry: &str, sink: &SinkConfig, earlier: &[SinkConfig]) {
        for other in earlier {
            let is_same = match (&sink.destination, &other.destination) {
                (Destination::File(own), Destination::File(other)) => own.path == other.path,
                (Destination::Stdout, Destination::Stdout)
                | (Destination::Topic, Destination::Topic) => true,
                _ => false,
            };
            let name = &other.name;
            if is_same {
                self.tell(
                    entry,
                    format!("has the same destination as the sink {name:?}; keep only one"),
                );
            } else if sink.name == *name {
                self.tell(entry, format!("an earlier sink is also named {name:?}; add name = \"...\" with another name"));
            }
        }
    }

    fn event_types(&mut self, key: &str) -> EventTypes {
        let names = items(&self.values.text_or(key, || "default".to_owned()));
        EventTypes::parse(names.iter().map(String::as_str)).unwrap_or_else(|unknown| {
            let hint = suggest::nearest(unknown, EventTypes::names()).map_or_else(
                || {
                    "use \"default\", \"drops\", \"all\" or a type such as \"CLIENT_CONNECTED\""
                        .to_owned()
                },
                |meant| format!("did you mean \"{meant}\"?"),
            );
            self.tell(key, format!("{unknown:?} is not an event type; {hint}"));
            EventTypes::default()
        })
    }

    fn sink_tenants(&mut self, key: &str) -> Option<HashSet<TenantName>> {
        let names = items(self.values.text(key)?);
        let names: Result<_, _> = names.iter().map(|name| TenantName::new(name)).collect();
        names
            .map_err(|error| self.tell(key, error.to_string()))
            .ok()
    }

    fn otlp(&mut self) -> Option<OtlpConfig> {
        let values = self.values;
        let Some(url) = values.text("otlp.url") else {
            if let Some((name, _)) = values.under("otlp.").next() {
                self.warn(
                    &format!("otlp.{name}"),
                    "has no effect without otlp.url".to_owned(),
                );
            }
            return None;
        };
        if let Some(path) = ["/v1/metrics", "/v1/traces"]
            .iter()
            .find(|path| url.ends_with(**path))
        {
            self.tell(
                "otlp.url",
                format!("ends with {path}, which the node adds itself; remove it"),
            );
        }
        let signals = values.text_or("otlp.signals", || "all".to_owned());
        let number = |name| u32::try_from(self.number_in("otlp", name)).unwrap_or(u32::MAX);
        let interval = Duration::from_secs(number("interval_seconds").into());
        let spans = SpanConfig {
            one_in: number("sample_one_in"),
            per_second_max: number("spans_per_second"),
        };
        let mut attributes = Vec::new();
        for entry in values.text("otlp.attributes").into_iter().flat_map(items) {
            match entry.split_once('=').filter(|(key, _)| !key.is_empty()) {
                Some((key, value)) => attributes.push((key.trim().into(), value.trim().into())),
                None => self.tell(
                    "otlp.attributes",
                    format!("{entry:?} is not an attribute; write KEY=VALUE, without a comma"),
                ),
            }
        }
        Some(OtlpConfig {
            service: self.http_service("otlp")?,
            attributes,
            metrics_interval: (signals != "traces").then_some(interval),
            spans: (signals != "metrics").then_some(spans),
        })
    }

    fn http_service(&mut self, section: &str) -> Option<Service> {
        let key = |name: &str| format!("{section}.{name}");
        let url = self.needed(section, "url", "\"https://example.com/events\"")?;
        if let Err(error) = bifrust_sinks::check_url(&url) {
            self.tell(&key("url"), error.to_string());
        }
        let mut headers = self.headers_of(&key("headers_file"));
        if let Some(token) = self.one_line_of(&key("token_file")) {
            headers.push((
                "authorization".to_owned(),
                Secret(format!("Bearer {token}")),
            ));
        }
        Some(Service {
            url: Secret(url),
            ca_file: self.values.text(&key("ca_file")).map(PathBuf::from),
            headers,
            timeout: Duration::from_secs(self.number_in(section, "timeout_seconds")),
        })
    }

    /// The headers in the file that a key names. Errors do not quote it, because it holds secrets.
    fn headers_of(&mut self, key: &str) -> Vec<(String, Secret)> {
        let text = self.text_of(key).unwrap_or_default();
        let mut headers = Vec::new();
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            match line.split_once(':') {
                _ if line.is_empty() || line.starts_with('#') => {}
                Some((name, value)) if is_host(name) => {
                    headers.push((name.to_owned(), Secret(value.trim().to_owned())));
                }
                _ => self.tell(
                    key,
                    format!("line {number} of the file is not a header; write NAME: VALUE"),
                ),
            }
        }
        headers
    }

    /// The secret in the file that a key names, without the white space around it.
    fn one_line_of(&mut self, key: &str) -> Option<String> {
        let text = self.text_of(key)?;
        let count = text.trim().lines().count();
        if count != 1 {
            self.tell(
                key,
                format!("the file has {count} lines; it must have one, with the secret"),
            );
        }
        Some(text.trim().to_owned())
    }

    /// The text of the file that a key names.
    fn text_of(&mut self, key: &str) -> Option<String> {
        let path = self.values.text(key)?;
        let bytes = std::fs::read(path).map_err(|error| format!("{path} cannot be read: {error}"));
        let text = bytes.and_then(|bytes| {
            bifrust_providers::decode_text(bytes)
                .map_err(|error| format!("{path}:{}: {error}", error.line))
        });
        text.map_err(|message| self.tell(key, message)).ok()
    }

    /// The text of a key that must be set.
    fn needed(&mut self, section: &str, name: &str, example: &str) -> Option<String> {
        let key = format!("{section}.{name}");
        let text = self.values.text(&key);
        // An invalid value has been reported already.
        if text.is_none() && !self.has_problem(&key) {
            self.tell(section, format!("has no {name}; add {name} = {example}"));
        }
        text.map(str::to_owned)
    }

    fn number_in(&self, section: &str, name: &str) -> u64 {
        let default = default_number(name).unwrap_or_default();
        self.values.number(&format!("{section}.{name}"), default)
    }
}
