//! The log explains why a client loops, and never stops the node.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use bifrust_e2e::broker::bifrust;
use bifrust_e2e::counterpart::Counterpart;
use bifrust_e2e::nodes::free_address;
use bifrust_e2e::{Api, Broker, Carrier, Client, Connect, Filter, Publish, Version, wire};
use tempfile::TempDir;

/// Those of the wanted lines that do not appear in the log. Each is given by its parts.
fn missing_lines<'a>(broker: &Broker, wanted: &[&'a [&'a str]]) -> Vec<&'a [&'a str]> {
    let deadline = Instant::now() + Duration::from_secs(20);
    let mut missing = wanted.to_vec();
    while !missing.is_empty() && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(20));
        let log = broker.log();
        let is_in = |parts: &[&str], line: &str| parts.iter().all(|it| line.contains(it));
        missing.retain(|parts| !log.lines().any(|line| is_in(parts, line)));
    }
    missing
}

#[track_caller]
pub(crate) fn wait_for_line(broker: &Broker, parts: &[&str]) {
    let missing = missing_lines(broker, &[parts]);
    assert!(missing.is_empty(), "the log lacks {parts:?}");
}

fn start(config: &str) -> Broker {
    Carrier::none_is_asked_for();
    Broker::builder().nodes(1).config(config).start()
}

#[test]
fn the_log_has_the_cause_of_a_failed_flush() {
    let broker = start("");
    let keyspaces = fs::read_dir(broker.data().join("engine/keyspaces")).unwrap();
    for keyspace in keyspaces {
        fs::remove_dir_all(keyspace.unwrap().path().join("tables")).unwrap();
    }
    let sender = broker.connect(&Connect::v5("sender"));
    let payload: Vec<_> = std::iter::repeat_with(|| fastrand::u8(..))
        .take(500_000)
        .collect();
    // These messages fill more than a memtable. The node closes the connection when it has failed.
    let _ = (0..200).try_for_each(|number| {
        let publish = Publish::new(number.to_string(), payload.clone()).retain();
        sender.socket().write_all(&publish.encode(Version::V5))
    });
    wait_for_line(&broker, &["ERROR", "flush", "No such file or directory"]);
}

/// Starts a node that writes its log into a pipe, and returns the address for MQTT and the API.
fn start_with_pipe(folder: &TempDir, writer: io::PipeWriter) -> (Counterpart, SocketAddr, Api) {
    Carrier::none_is_asked_for();
    let (tcp, api) = (free_address(), free_address());
    let mut command = Command::new(bifrust());
    command.args(["start", "--dev", "--ws", "off", "--tcp", &tcp.to_string()]);
    command.args(["--api", &api.to_string(), "--data"]);
    command.arg(folder.path().join("data"));
    command.env("BIFRUST__LOG__CONNECTIONS", "true");
    command.env("BIFRUST_TEST_PANICS", folder.path());
    let node = Counterpart::start(command.stderr(writer));
    let api = Api::at(api);
    let ready = api.cli(&["status", "--wait", "60s"], "");
    assert_eq!(ready.code, 0, "{ready:?}");
    (node, tcp, api)
}

#[test]
#[cfg(debug_assertions)] // A release has no planted faults.
fn a_panic_ends_the_node_although_its_log_is_not_read() {
    let (folder, (_reader, writer)) = (TempDir::new().unwrap(), io::pipe().unwrap());
    let mut filler = writer.try_clone().unwrap();
    let (_node, tcp, _) = start_with_pipe(&folder, writer);
    thread::spawn(move || while filler.write_all(&[b'\n'; 4096]).is_ok() {});
    thread::sleep(Duration::from_millis(500));
    fs::write(folder.path().join("inbox-timer"), "").unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    while TcpStream::connect(tcp).is_ok() {
        assert!(Instant::now() < deadline, "the node still listens");
        thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_log_that_is_not_read_costs_lines_and_stops_no_client() {
    let (folder, (reader, writer)) = (TempDir::new().unwrap(), io::pipe().unwrap());
    let (_node, tcp, api) = start_with_pipe(&folder, writer);
    let mut subscriber = Client::connect(tcp, &Connect::v5("subscriber"));
    subscriber.subscribe("t", 1);
    let has_dropped = || {
        let metrics = api.get("/metrics").text();
        let mut lines = metrics.lines();
        let count = lines.find_map(|it| it.strip_prefix("bifrust_log_lines_dropped_total "));
        count.is_some_and(|it| it != "0")
    };
    let talkative = Connect::v5("x".repeat(1000));
    let is_counted = (0..50).any(|_| {
        (0..100).for_each(|_| Client::connect(tcp, &talkative).disconnect());
        has_dropped()
    });
    // The thread that serves a refused client writes the line about it.
    let mut refused = Client::connect(tcp, &Connect::v5("refused"));
    assert_eq!(refused.publish(&Publish::new("$SYS/a", "").qos(1)), 0x87);
    refused.publish(&Publish::new("t", "served").qos(1));
    assert_eq!(subscriber.receive().text(), "served");
    assert!(is_counted);
    for path in ["/healthz", "/readyz"] {
        assert_eq!(api.get(path).status, 200);
    }

    let mut lines = BufReader::new(reader).lines();
    assert!(lines.any(|it| it.unwrap().contains("dropped log lines")));
}

#[test]
fn each_reason_for_which_a_client_loops_has_a_line() {
    let broker = start(
        "[limits]\nconnect_timeout_seconds = 2\n[listen]\nallowed_origins = [\"https://app.example\"]\n\
         [settings]\nSharedSubscriptionEnabled = false\nMaxTopicLevels = 3\nMaximumQoS = 1\n\
         MaxTopicFiltersPerInbox = 1\nMaxClientIdLength = 30\n",
    );
    let silent = TcpStream::connect(broker.tcp()).unwrap();
    let send = |id: &str, bytes: &[u8]| {
        let mut client = broker.connect(&Connect::v3(id));
        client.send(bytes);
        client.expect_closed();
    };
    let publish = |topic| Publish::new(topic, "").encode(Version::V3);
    send("wild", &publish("home/+/lamp"));
    send("deep", &publish("a/b/c/d"));
    send("short", &wire::packet(0x30, &[0, 9, b'a']));
    send("latin", &wire::packet(0x30, b"\0\x05k\xfcche"));
    send("nul", &wire::packet(0x82, b"\0\x01\0\x04tea\0\0"));
    send("twice", &Connect::v3("twice").encode());
    let mut client = broker.connect(&Connect::v3("filters"));
    let filters = ["$share/g/t", "a/b/c/d", "first", "second"].map(|it| Filter::new(it, 0));
    assert_eq!(client.subscribe_all(&filters), [0x80, 0x80, 0, 0x80]);
    send("exact", &wire::packet(0x34, b"\0\x01t\0\x01"));
    broker.refuse(&Connect::v5("x".repeat(31)));
    let mut page = TcpStream::connect(broker.ws()).unwrap();
    let request = "GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
        Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\
        Sec-WebSocket-Protocol: mqtt\r\nOrigin: https://other.example\r\n\r\n";
    page.write_all(request.as_bytes()).unwrap();
    let mut status = [0; 12];
    page.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 403");

    let [silent, page] = [&silent, &page].map(|it| format!("peer={} ", it.local_addr().unwrap()));
    let wanted: [&[&str]; 13] = [
        &["refused", "client=\"wild\"", "home/+/lamp"],
        &[
            "refused PUBLISH",
            "client=\"deep\"",
            "a/b/c/d",
            "MaxTopicLevels",
        ],
        &["refused packet", "client=\"short\""],
        &["refused packet", "client=\"twice\""],
        &["refused packet", "client=\"latin\"", r"k\\xfcche"],
        &["refused packet", "client=\"nul\"", r"tea\\x00"],
        &["refused PUBLISH", "client=\"exact\"", "MaximumQoS"],
        &["refused CONNECT", "MaxClientIdLength"],
        &["refused SUBSCRIBE", "\"second\"", "MaxTopicFiltersPerInbox"],
        &[
            "refused SUBSCRIBE",
            "filter=\"$share/g/t\"",
            "code=0x9E",
            "SharedSubscriptionEnabled",
        ],
        &[
            "refused SUBSCRIBE",
            "filter=\"a/b/c/d\"",
            "code=0x8F",
            "MaxTopicLevels",
        ],
        &[
            "refused connection",
            &silent,
            "limits.connect_timeout_seconds",
        ],
        &["refused connection", &page, "origin https://other.example;"],
    ];
    let missing = missing_lines(&broker, &wanted);
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn a_forbidden_filter_and_a_full_listener_have_a_line() {
    Carrier::none_is_asked_for();
    let builder = Broker::builder().nodes(1).strict();
    let broker = builder.config("[limits]\nmax_connections = 1\n").start();
    let add = [
        "user",
        "add",
        "--user",
        "fan",
        "--publish",
        "up",
        "--subscribe",
        "down",
    ];
    let added = Api::of(&broker).cli(&add, "pw");
    assert_eq!(added.code, 0, "{added:?}");
    let mut client = broker.connect(&Connect::v5("only").user("fan").password("pw"));
    assert_eq!(client.subscribe_all(&[Filter::new("other", 0)]), [0x87]);
    let _late = TcpStream::connect(broker.tcp()).unwrap();
    let wanted: [&[&str]; 2] = [
        &["refused SUBSCRIBE", "filter=\"other\"", "code=0x87"],
        &["refused connection", "max_connections"],
    ];
    let missing = missing_lines(&broker, &wanted);
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn a_client_that_loops_hides_no_other_refusal() {
    Carrier::none_is_asked_for();
    let broker = Broker::builder().nodes(1).strict().start();
    // Some libraries take a new client id for each attempt.
    for attempt in 0..60 {
        broker.refuse(&Connect::v5("looping").user("meter"));
        broker.refuse(&Connect::v5(format!("random-{attempt}")).user("app"));
    }
    let names = Vec::from_iter((0..15).map(|it| format!("other-{it:02}")));
    for name in &names {
        broker.refuse(&Connect::v5(name).user("meter"));
    }
    let lines = Vec::from_iter(names.iter().map(|it| ["refused CONNECT", it]));
    let missing = missing_lines(&broker, &Vec::from_iter(lines.iter().map(|it| &it[..])));
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn origins_that_never_match_get_a_warning() {
    let broker = start(
        "[listen]\nallowed_origins = [\"https://*.a.example\", \"https://b.example:443\", \"https://c.example:8443\"]",
    );
    let log = broker.log();
    let warns = |host| (log.lines()).any(|it| it.contains(host) && it.contains("never matches"));
    let warned = ["a.example", "b.example", "c.example"].map(warns);
    assert_eq!(warned, [true, true, false]);
}

#[test]
fn a_reload_names_the_changed_keys_that_it_ignores() {
    let config = |timeout, more| {
        format!(
            "[limits]\nconnect_timeout_seconds = {timeout}\nstop_seconds = 30\n{more}\n[settings]\nMaxTopicAlias = {timeout}\n"
        )
    };
    let broker = start(&config(10, ""));
    let changed = config(11, "[log]\nconnections = true");
    fs::write(broker.home().join("bifrust.toml"), changed).unwrap();
    broker.reload();
    let keys = "keys=\"limits.connect_timeout_seconds, log.connections\"";
    wait_for_line(&broker, &["apply only after a restart", keys]);
}
