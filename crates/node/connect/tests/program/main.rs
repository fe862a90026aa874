//! The connector as a process, between real brokers, PostgreSQL and Kafka.

mod addresses;
mod bridges;
mod connector;
mod gate;
mod http;
mod kafka;
mod mistakes;
mod operation;
mod outages;
mod postgres;
mod retained;
mod servers;
mod sessions;
mod tutorial;

use std::time::{Duration, Instant};

use bifrust_e2e::broker::Builder;
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version};

/// Maximum time for what must happen. Servers start slowly beside other tests.
const PATIENCE: Duration = Duration::from_secs(240);

#[track_caller]
fn until(what: &str, mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_done() {
        assert!(Instant::now() < deadline, "still not: {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Runs a command of `bifrust`, which must succeed.
#[track_caller]
fn manage(broker: &Broker, command: &str) {
    let output = Api::of(broker).cli(&command.split(' ').collect::<Vec<_>>(), "");
    assert_eq!(output.code, 0, "{command}: {output:?}");
}

/// A single node whose tenant records origins.
fn source() -> Broker {
    let broker = permissive().start();
    manage(&broker, "tenant create dev --setting MessageOrigin=true");
    broker
}

/// A single node that accepts control characters in topics, as nodes without `--dev` do by default.
fn permissive() -> Builder {
    (Broker::builder().nodes(1)).setting("RefuseControlCharacters", false)
}

/// The keys of `[source]` for the API of this broker, and the file with its admin key.
fn api_keys(broker: &Broker, tenant: &str) -> (String, tempfile::NamedTempFile) {
    let key = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&key, Api::of(broker).create_key("admin", None)).expect("written");
    let (api, file) = (broker.api(), key.path());
    (
        format!("api = \"http://{api}\"\napi_key_file = {file:?}\ntenant = \"{tenant}\"\n"),
        key,
    )
}

/// A client that gets the dead letters of all routes.
fn dead_letters(broker: &Broker) -> Client {
    // It is silent for as long as a server takes to start.
    let mut client = broker.connect(&Connect::persistent(Version::V5, "undertaker").keep_alive(0));
    client.subscribe("$connect/+/dead-letters", 1);
    client
}

fn user_property(publish: &Publish, name: &str) -> Option<String> {
    let mut all = publish.properties.user().into_iter();
    all.find_map(|(found, value)| (found == name).then_some(value))
}

/// Topics and payloads that would break a statement, a header or a line.
fn hostile_messages() -> Vec<Publish> {
    let topics = [
        "t/'); DROP TABLE messages; --",
        "t/\"\\{$1,NULL}",
        "t/a\r\nX-Evil: 1\r\n\r\n",
        "t/温度/\u{202e}",
    ];
    let payloads: [&[u8]; 5] = [b"", b"'\"\\", b"a\0b", b"\xff\xfe\xc3", b"\r\n\\.\r\n"];
    let all = topics
        .into_iter()
        .flat_map(|topic| payloads.map(|payload| Publish::new(topic, payload).qos(1)));
    all.collect()
}
