//! The keys of `[[sinks]]` and `[otlp]`, by their names within their section.

use super::row::{Row, keys};
use crate::value_kind::GIB;
use crate::value_kind::ValueKind::{self, Bytes, List, Number, Path, Text, Word};

const A_URL: ValueKind = Text("an http:// or https:// URL in quotes");

/// The kinds of sinks that have keys of their own, each with these keys.
pub(crate) const KINDS: [(&str, &[&[Row]]); 2] =
    [("file", &[FILE]), ("webhook", &[WEBHOOK, SERVICE])];

keys! {
    /// The keys of every sink.
    SINK:
    KIND = "kind", Word(&["file", "stdout", "webhook", "topic"]),
        "where this event sink sends events; \"topic\" publishes them below $events/ in their tenant";
    NAME = "name", Text("a name in quotes"), "its name in metrics and log lines", default("its kind");
    TYPES = "types", List("a list of event types, \"default\", \"drops\", \"deliveries\" and \"all\""),
        "the events that it gets; \"all\" does not include \"deliveries\"",
        default("[\"default\"]");
    TENANTS = "tenants", List("a list of tenant names"), "the tenants whose events it gets; all events if left out";
    QUEUE_BYTES = "queue_bytes", Bytes(64 << 10..=16 * GIB),
        "memory for events that wait; one tenant can use half of it",
        default("16777216");
}

keys! {
    /// A sink that writes a file.
    FILE:
    PATH = "path", Path, "the file that gets a JSON line for each event";
    ROTATE_BYTES = "rotate_bytes", Bytes(0..=1 << 50),
        "size at which the file is renamed to PATH.1 and a new one begins; 0 for never",
        default("104857600");
    KEEP_FILES = "keep_files", Number(0..=1000), "number of renamed files that are kept", default("5");
}

keys! {
    /// A sink that calls a webhook.
    WEBHOOK:
    URL = "url", A_URL, "the webhook, which gets JSON arrays of events by POST";
    SECRET_FILE = "secret_file", Path, "a file with the key that signs requests to the webhook (HMAC-SHA256)";
    BATCH_EVENTS = "batch_events", Number(1..=1000), "maximum number of events in one request", default("500");
    BATCH_MS = "batch_ms", Number(0..=60_000),
        "maximum milliseconds to wait for more events before a request",
        default("100");
    RETRY_SECONDS = "retry_seconds", Number(0..=86_400),
        "seconds after which a request that keeps failing is given up",
        default("300");
}

keys! {
    /// `[otlp]`.
    OTLP:
    URL, A_URL, "the OTLP/HTTP address of an OpenTelemetry collector, without /v1/metrics; off if left out";
    SIGNALS = "signals", Word(&["all", "metrics", "traces"]), "what is exported", default("\"all\"");
    ATTRIBUTES = "attributes", List("a list of \"KEY=VALUE\""), "further attributes of the resource";
    INTERVAL_SECONDS = "interval_seconds", Number(1..=3600), "seconds between two exports of metrics", default("30");
    SAMPLE_ONE_IN = "sample_one_in", Number(0..=1_000_000_000),
        "one in this many requests without a traceparent gets a span; 0 for none",
        default("1000");
    SPANS_PER_SECOND = "spans_per_second", Number(1..=100_000),
        "maximum rate of spans of one tenant on this node",
        default("100");
}

keys! {
    /// The keys of an HTTP service, which webhooks and `[otlp]` both have.
    SERVICE:
    CA_FILE = "ca_file", Path,
        "PEM file with the CAs that may sign the certificate of the url; those of the system if left out";
    TOKEN_FILE = "token_file", Path, "a file with a token, which requests carry as Authorization: Bearer TOKEN";
    HEADERS_FILE = "headers_file", Path, "a file with further headers of requests, a line NAME: VALUE for each";
    TIMEOUT_SECONDS = "timeout_seconds", Number(1..=300), "time limit of a request", default("10");
}

/// The default of a key of these sections, as in a config file.
pub(crate) fn default(name: &str) -> Option<&'static str> {
    Row::find(&[SINK, FILE, WEBHOOK, OTLP, SERVICE], name)?.default
}
