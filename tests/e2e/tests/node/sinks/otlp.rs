//! Metrics and traces by OTLP. OpenTelemetry's package for Python decodes the requests.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Instant, UNIX_EPOCH};

use base64::prelude::*;
use bifrust_e2e::broker::run_command;
use bifrust_e2e::web::{Reply, WebServer};
use bifrust_e2e::{Broker, Connect, Filter, Property, Publish, nodes, tools};
use serde_json::{Value, json};

use crate::sinks::{Accepted, assert_has, dropped, hex, start, wait_above_zero, wait_for};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "b7ad6b7169203331";

/// A server that accepts everything, and the decoder for what it got.
struct Collector {
    server: WebServer,
    accepted: Accepted,
    python: PathBuf,
}

fn decoder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/otlp")
}

impl Collector {
    fn start() -> Self {
        let python = tools::python("otlp");
        let accepted = Accepted::default();
        let own = accepted.clone();
        let server = WebServer::start(move |request| own.accept(request));
        Self {
            server,
            accepted,
            python,
        }
    }

    fn config(&self, more: &str) -> String {
        format!("[otlp]\nurl = '{}'\n{more}", self.server.url("/"))
    }

    fn requests(&self) -> Vec<Value> {
        let mut input = String::new();
        for request in self.accepted.requests() {
            assert_eq!(
                request.header("content-type"),
                Some("application/x-protobuf")
            );
            input += &format!("{} {}\n", request.path, hex(&request.body));
        }
        let mut command = Command::new(&self.python);
        let output = run_command(command.arg("-B").arg(decoder().join("decode.py")), &input);
        serde_json::from_str(&output.stdout).expect(&output.stderr)
    }

    /// All spans, with their attributes as members.
    fn spans(&self) -> Vec<Value> {
        let requests = self.requests();
        let lists = requests
            .iter()
            .map(|it| &it["resourceSpans"][0]["scopeSpans"][0]["spans"]);
        lists.flat_map(list).map(flatten).collect()
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The attributes of an object as texts. JSON has integers of 64 bits as texts, too.
fn attributes(object: &Value) -> impl Iterator<Item = (&str, &str)> {
    list(&object["attributes"]).iter().filter_map(|attribute| {
        let value = attribute["value"].as_object()?.values().next()?;
        Some((attribute["key"].as_str()?, value.as_str()?))
    })
}

fn flatten(object: &Value) -> Value {
    let mut flat = object.clone();
    attributes(object).for_each(|(key, value)| flat[key] = value.into());
    flat
}

fn number(value: &Value) -> f64 {
    let parsed = || value.as_str().and_then(|text| text.parse().ok());
    value.as_f64().or_else(parsed).unwrap_or_default()
}

/// The series of a request, under the names that Prometheus would give them.
fn series(request: &Value) -> BTreeMap<String, f64> {
    let mut all = BTreeMap::new();
    for metric in list(&request["resourceMetrics"][0]["scopeMetrics"][0]["metrics"]) {
        let name = metric["name"].as_str().expect("a name");
        let mut add = |suffix: &str, point: &Value, last: Option<(&str, &str)>, value| {
            let labels = attributes(point).chain(last);
            let labels: Vec<_> = labels
                .map(|(key, value)| format!("{key}=\"{value}\""))
                .collect();
            all.insert(
                format!("{name}{suffix}{{{}}}", labels.join(",")).replace("{}", ""),
                value,
            );
        };
        for (kind, suffix) in [("gauge", ""), ("sum", "_total")] {
            for point in list(&metric[kind]["dataPoints"]) {
                add(suffix, point, None, number(&point["asDouble"]));
            }
        }
        for point in list(&metric["histogram"]["dataPoints"]) {
            add("_sum", point, None, number(&point["sum"]));
            add("_count", point, None, number(&point["count"]));
            let bounds = list(&point["explicitBounds"])
                .iter()
                .map(|it| number(it).to_string());
            let mut total = 0.0;
            for (bound, count) in bounds
                .chain(["+Inf".into()])
                .zip(list(&point["bucketCounts"]))
            {
                total += number(count);
                add("_bucket", point, Some(("le", &bound)), total);
            }
        }
        for data in [&metric["sum"], &metric["histogram"]]
            .into_iter()
            .filter(|it| it.is_object())
        {
            assert_eq!(
                data["aggregationTemporality"],
                "AGGREGATION_TEMPORALITY_CUMULATIVE"
            );
        }
    }
    all
}

fn traceparent(flags: &str) -> Property {
    Property::User("traceparent".into(), format!("00-{TRACE}-{PARENT}-{flags}"))
}

#[test]
fn the_collector_gets_every_series_that_prometheus_gets() {
    let collector = Collector::start();
    let more =
        "signals = 'metrics'\ninterval_seconds = 1\nattributes = ['zone=a', 'service.name=edge']\n";
    let broker = start(collector.config(more));
    let mut client = broker.connect(&Connect::v5("c").user("acme/u"));
    (0..7).for_each(|_| _ = client.publish(&Publish::new("t", "x").qos(1)));
    let received = "bifrust_tenant_messages_received_total{tenant=\"acme\"}";
    let scraped = broker
        .await_numbers("the messages", |numbers| numbers.of(received) == 7.0)
        .0;
    let earlier = collector.accepted.requests().len();
    wait_for("two more exports", || {
        collector.accepted.requests().get(earlier + 1).map(drop)
    });
    let request = collector.requests().pop().unwrap();
    let exported = series(&request);
    assert_eq!(
        Vec::from_iter(exported.keys()),
        Vec::from_iter(scraped.keys())
    );
    let settled = [
        received,
        "bifrust_events_total",
        "bifrust_publish_ack_seconds",
        "bifrust_ready",
    ];
    for (name, value) in scraped
        .iter()
        .filter(|(name, _)| settled.iter().any(|it| name.starts_with(it)))
    {
        assert_eq!(exported[name], *value, "{name}");
    }
    assert!(exported["bifrust_publish_ack_seconds_sum"] > 0.0);
    let resource = flatten(&request["resourceMetrics"][0]["resource"]);
    assert_has(&resource, &json!({"zone": "a", "service.name": "edge"}));
    assert_eq!(resource["service.instance.id"].as_str().unwrap().len(), 32);
}

#[test]
fn a_node_without_an_api_exports_and_does_so_once_more_at_its_stop() {
    let collector = Collector::start();
    let builder = Broker::builder().arg("--api").arg("off");
    let builder = builder.env("BIFRUST__OTLP__URL", collector.server.url(""));
    let mut broker = builder
        .env("BIFRUST__OTLP__INTERVAL_SECONDS", "3600")
        .start();
    broker.connect(&Connect::v5("c")).disconnect();
    broker.terminate();
    let exported: BTreeMap<_, _> = collector.requests().iter().flat_map(series).collect();
    assert_eq!(
        exported["bifrust_events_total{type=\"CLIENT_CONNECTED\"}"],
        1.0
    );
    assert!(exported["bifrust_kv_commands_total"] > 0.0);
    assert!(
        exported
            .keys()
            .any(|name| name.starts_with("bifrust_build_info"))
    );
}

#[test]
fn spans_last_from_a_request_to_its_answer_and_continue_the_trace_of_the_client() {
    let collector = Collector::start();
    let mut broker = start(collector.config("signals = 'traces'\nsample_one_in = 1\n"));
    let mut client = broker.connect(&Connect::v5("c").user("acme/u"));
    client.subscribe_all(&[Filter::new("a/#", 1), Filter::new("b", 0)]);
    let (before, began) = (UNIX_EPOCH.elapsed().unwrap(), Instant::now());
    client.publish(
        &Publish::new("t", "12345")
            .qos(2)
            .property(traceparent("01")),
    );
    let took = began.elapsed();
    client.publish(
        &Publish::new("unsampled", "x")
            .qos(1)
            .property(traceparent("00")),
    );
    client.publish(
        &Publish::new("$events/x", "x")
            .qos(1)
            .property(traceparent("nonsense")),
    );
    client.unsubscribe(&["b"]);
    let method = Property::AuthMethod("none".into());
    broker.refuse(&Connect::v5("odd").user("acme/u").property(method));
    broker.terminate();

    let spans = collector.spans();
    let id = |span: &Value, name: &str| {
        hex(&BASE64_STANDARD
            .decode(span[name].as_str().unwrap())
            .unwrap())
    };
    let expected = [
        json!({"name": "connect", "messaging.client.id": "c", "network.protocol.version": "5.0", "status": null}),
        json!({"name": "subscribe", "messaging.destination.name": "a/#", "bifrust.reason_code": "1"}),
        json!({"name": "publish", "messaging.destination.name": "t", "messaging.message.body.size": "5",
            "bifrust.qos": "2", "status": null}),
        json!({"name": "publish", "error.type": "not authorized", "parentSpanId": null,
            "status": {"code": "STATUS_CODE_ERROR", "message": "not authorized"}}),
        json!({"name": "unsubscribe", "messaging.destination.name": "b"}),
        json!({"name": "connect", "messaging.client.id": "odd", "error.type": "bad authentication method"}),
    ];
    assert_eq!(spans.len(), expected.len(), "{spans:#?}");
    for (span, expected) in spans.iter().zip(&expected) {
        assert_has(span, expected);
        assert_has(
            span,
            &json!({"kind": "SPAN_KIND_SERVER", "messaging.system": "mqtt", "bifrust.tenant": "acme"}),
        );
        assert_eq!(
            (id(span, "traceId").len(), id(span, "spanId").len()),
            (32, 16)
        );
    }
    let publish = &spans[2];
    assert_eq!(
        [id(publish, "traceId"), id(publish, "parentSpanId")],
        [TRACE, PARENT]
    );
    let nanos = |name: &str| publish[name].as_str().unwrap().parse::<u128>().unwrap();
    let (start, end) = (nanos("startTimeUnixNano"), nanos("endTimeUnixNano"));
    assert!(before.as_nanos() <= start && start < end && end - start <= took.as_nanos());
}

#[test]
fn clients_cannot_force_more_spans_than_their_tenant_may_have() {
    let collector = Collector::start();
    let mut broker =
        start(collector.config("signals = 'traces'\nsample_one_in = 0\nspans_per_second = 5\n"));
    let forced = Publish::new("t", "x").qos(1).property(traceparent("01"));
    let began = Instant::now();
    for (user, count) in [("flood/u", 500), ("quiet/u", 3)] {
        let mut client = broker.connect(&Connect::v5("c").user(user));
        (0..count).for_each(|_| _ = client.publish(&forced));
    }
    let allowed = 5 * (began.elapsed().as_secs() as usize + 2);
    let limited = broker.metric(&dropped("otlp.traces", "limit")) as usize;
    broker.terminate();
    let spans = collector.spans();
    let count = |tenant: &str| {
        spans
            .iter()
            .filter(|span| span["bifrust.tenant"] == tenant)
            .count()
    };
    assert!(
        (5..=allowed).contains(&count("flood")),
        "{}",
        count("flood")
    );
    assert_eq!((count("quiet"), count("flood") + limited), (3, 500));
}

#[test]
fn a_collector_that_is_down_slow_or_talks_nonsense_is_counted_and_used_again() {
    let address = nodes::free_address();
    let more = "interval_seconds = 1\ntimeout_seconds = 1\nsample_one_in = 1\n";
    let broker = start(format!("[otlp]\nurl = 'http://{address}'\n{more}"));
    let mut client = broker.connect(&Connect::v5("c"));
    let sent = |sink: &str| format!("bifrust_sink_sent_total{{sink=\"{sink}\"}}");
    let (failed, refused) = (
        dropped("otlp.metrics", "failed"),
        dropped("otlp.metrics", "refused"),
    );
    wait_above_zero(&broker, &failed);
    wait_above_zero(&broker, "bifrust_sink_retries_total{sink=\"otlp.traces\"}");

    let reply = Arc::new(Mutex::new(Reply::Hang));
    let own = reply.clone();
    let server = WebServer::start_at(address, move |_| own.lock().unwrap().clone());
    wait_for("a request", || (server.connections() > 0).then_some(()));
    // The last but one rejects one item: field 1 is a message whose field 1 is 1.
    for (next, counter) in [
        (Reply::Hang, &failed),
        (
            Reply::Raw(b"\x00\x00\x00 no HTTP\r\n\r\n".to_vec()),
            &failed,
        ),
        (
            Reply::Status(200, b"<html>a web page</html>".to_vec()),
            &refused,
        ),
        (
            Reply::Status(200, vec![0x0A, 2, 0x08, 1]),
            &sent("otlp.metrics"),
        ),
        (Reply::empty(200), &sent("otlp.traces")),
    ] {
        *reply.lock().unwrap() = next;
        let before = broker.metric(counter);
        assert!(client.publish(&Publish::new("t", "x").qos(1)) < 0x80);
        broker.await_numbers(counter, |numbers| numbers.of(counter) > before);
    }
    assert!(broker.log().contains("a sink cannot send"));
}
