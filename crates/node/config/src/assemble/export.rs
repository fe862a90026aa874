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
use crate::keys::{export, join};
use crate::suggest;
use crate::value_kind::{is_host, items};

/// The event sinks and the OTLP export of a node. By default there are none.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Export {
    /// The event sinks.
    pub sinks: Vec<SinkConfig>,
    /// The export of metrics and traces; `None` turns it off.
    pub otlp: Option<OtlpConfig>,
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
        Export { sinks, otlp }
    }

    fn sink(&mut self, entry: &str) -> Option<SinkConfig> {
        let values = self.values;
        let kind = self.needed(
            entry,
            export::KIND,
            "\"file\", \"stdout\", \"webhook\" or \"topic\"",
        )?;
        for (owner, tables) in export::KINDS.iter().filter(|(owner, _)| *owner != kind) {
            let rows = tables.iter().copied().flatten();
            for key in rows.map(|row| join(entry, row.name)) {
                if values.get(&key).is_some() {
                    self.tell(
                        &key,
                        format!("is only for sinks of kind \"{owner}\"; remove it"),
                    );
                }
            }
        }
        let name_key = join(entry, export::NAME);
        let name = values.text_or(&name_key, || kind.clone());
        // Names with a dot belong to the OTLP export.
        if !is_host(&name) || name.contains('.') {
            let message = format!("{name:?} is not valid; use only letters, digits, - and _");
            self.tell(&name_key, message);
        }
        Some(SinkConfig {
            name,
            types: self.event_types(&join(entry, export::TYPES)),
            tenants: self.sink_tenants(&join(entry, export::TENANTS)),
            queue_bytes: size(self.number_in(entry, export::QUEUE_BYTES)),
            destination: match kind.as_str() {
                "file" => Destination::File(FileConfig {
                    path: self.needed(entry, export::PATH, "\"events.jsonl\"")?.into(),
                    rotate_bytes: self.number_in(entry, export::ROTATE_BYTES),
                    keep_files: self.number_in(entry, export::KEEP_FILES),
                }),
                "webhook" => Destination::Webhook(WebhookConfig {
                    service: self.http_service(entry)?,
                    secret: self
                        .one_line_of(&join(entry, export::SECRET_FILE))
                        .map(Secret),
                    batch_events: size(self.number_in(entry, export::BATCH_EVENTS)),
                    batch_wait: Duration::from_millis(self.number_in(entry, export::BATCH_MS)),
                    retry_for: Duration::from_secs(self.number_in(entry, export::RETRY_SECONDS)),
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
                    "use \"default\", \"drops\", \"deliveries\", \"all\" or a type such as \"CLIENT_CONNECTED\""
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
        let [url_key, signals_key, attributes_key] =
            [export::URL, export::SIGNALS, export::ATTRIBUTES].map(|name| join("otlp", name));
        let Some(url) = values.text(&url_key) else {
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
                &url_key,
                format!("ends with {path}, which the node adds itself; remove it"),
            );
        }
        let signals = values.text_or(&signals_key, || "all".to_owned());
        let number = |name| u32::try_from(self.number_in("otlp", name)).unwrap_or(u32::MAX);
        let interval = Duration::from_secs(number(export::INTERVAL_SECONDS).into());
        let spans = SpanConfig {
            one_in: number(export::SAMPLE_ONE_IN),
            per_second_max: number(export::SPANS_PER_SECOND),
        };
        let mut attributes = Vec::new();
        for entry in values.text(&attributes_key).into_iter().flat_map(items) {
            match entry.split_once('=').filter(|(key, _)| !key.is_empty()) {
                Some((key, value)) => attributes.push((key.trim().into(), value.trim().into())),
                None => self.tell(
                    &attributes_key,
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
        let key = |name: &str| join(section, name);
        let url = self.needed(section, export::URL, "\"https://example.com/events\"")?;
        if let Err(error) = bifrust_sinks::check_url(&url) {
            self.tell(&key(export::URL), error.to_string());
        }
        let mut headers = self.headers_of(&key(export::HEADERS_FILE));
        if let Some(token) = self.one_line_of(&key(export::TOKEN_FILE)) {
            headers.push((
                "authorization".to_owned(),
                Secret(format!("Bearer {token}")),
            ));
        }
        Some(Service {
            url: Secret(url),
            ca_file: self.values.text(&key(export::CA_FILE)).map(PathBuf::from),
            headers,
            timeout: Duration::from_secs(self.number_in(section, export::TIMEOUT_SECONDS)),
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
        let bytes = std::fs::File::open(path)
            .and_then(bifrust_text::text_file::read_small)
            .map_err(|error| format!("{path} cannot be read: {error}"));
        let text = bytes.and_then(|bytes| {
            bifrust_providers::decode_text(bytes)
                .map_err(|error| format!("{path}:{}: {error}", error.line))
        });
        text.map_err(|message| self.tell(key, message)).ok()
    }

    /// The text of a key that must be set.
    fn needed(&mut self, section: &str, name: &str, example: &str) -> Option<String> {
        let key = join(section, name);
        let text = self.values.text(&key);
        // An invalid value has been reported already.
        if text.is_none() && !self.has_problem(&key) {
            self.tell(section, format!("has no {name}; add {name} = {example}"));
        }
        text.map(str::to_owned)
    }

    fn number_in(&self, section: &str, name: &str) -> u64 {
        let default = export::default(name).and_then(|text| text.parse().ok());
        let default = default.expect("each number has a default");
        self.values.number(&join(section, name), default)
    }
}
