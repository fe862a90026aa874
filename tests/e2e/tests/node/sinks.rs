//! Event sinks and the export by OTLP, through real processes.

mod config;
mod deliveries;
mod file;
mod otlp;
mod slow;
mod topic;
mod webhook;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::web::{Reply, Request};
use bifrust_e2e::{Broker, Client, Filter};
use serde_json::Value;

/// Starts a single node with this config.
fn start(config: impl Into<String>) -> Broker {
    Broker::builder().nodes(1).config(config).start()
}

/// Waits until `find` has a result.
#[track_caller]
fn wait_for<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Causes an event `SUBSCRIBED` for the filter `t/NUMBER` of each number. The filters repeat nowhere, and do not stay.
fn subscribe(client: &mut Client, numbers: std::ops::Range<u32>) {
    let names: Vec<String> = numbers.map(|number| format!("t/{number}")).collect();
    for names in names.chunks(10) {
        let filters: Vec<_> = names.iter().map(|name| Filter::new(name, 0)).collect();
        assert_eq!(client.subscribe_all(&filters), vec![0; names.len()]);
        client.unsubscribe(&names.iter().map(String::as_str).collect::<Vec<_>>());
    }
}

/// The numbers of the events that [`subscribe`] has caused.
fn numbers<'a>(events: impl IntoIterator<Item = &'a Value>) -> Vec<u32> {
    let number = |event: &Value| event["topic"].as_str()?.strip_prefix("t/")?.parse().ok();
    events.into_iter().filter_map(number).collect()
}

/// The events of complete JSON lines.
fn parse_lines(text: &str) -> Vec<Value> {
    let lines = text
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'));
    lines
        .map(|line| serde_json::from_str(line).expect(line))
        .collect()
}

/// Checks that an object has these members, among others.
#[track_caller]
fn assert_has(object: &Value, members: &Value) {
    for (name, value) in members.as_object().expect("an object") {
        assert_eq!(&object[name], value, "{name} in {object}");
    }
}

fn dropped(sink: &str, reason: &str) -> String {
    format!("bifrust_sink_dropped_total{{reason=\"{reason}\",sink=\"{sink}\"}}")
}

fn wait_above_zero(broker: &Broker, series: &str) {
    broker.await_numbers(series, |numbers| numbers.of(series) > 0.0);
}

/// The requests that a server has accepted.
#[derive(Clone, Default)]
struct Accepted(Arc<Mutex<Vec<Request>>>);

impl Accepted {
    fn accept(&self, request: &Request) -> Reply {
        self.0.lock().expect("no panic").push(request.clone());
        Reply::empty(200)
    }

    fn requests(&self) -> Vec<Request> {
        self.0.lock().expect("no panic").clone()
    }

    /// The events of all requests to a webhook.
    fn events(&self) -> Vec<Value> {
        let batch = |request: Request| serde_json::from_slice::<Vec<_>>(&request.body);
        let batches = self.requests().into_iter().map(batch);
        batches
            .flat_map(|batch| batch.expect("a JSON array"))
            .collect()
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
