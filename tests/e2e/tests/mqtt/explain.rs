//! What clients and operators learn about refusals: reason strings, clients that decline them
//! (MQTT-5 3.1.2.11.7), and log lines.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Broker, Client, Connect, Packet, Property, Publish, Tenant, VERSIONS, Version};
use tempfile::TempDir;

fn reason_string(properties: &bifrust_e2e::wire::Properties) -> Option<String> {
    properties.find(|property| match property {
        Property::Reason(text) => Some(text.clone()),
        _ => None,
    })
}

/// The reason strings for a filter and a publish that are refused.
fn told(broker: &Broker, connect: &Connect) -> (Option<String>, Option<String>) {
    let mut client = broker.connect(connect);
    client.send(&bifrust_e2e::wire::subscribe(
        Version::V5,
        7,
        &[bifrust_e2e::Filter::new("a/#/b", 1)],
        &Default::default(),
    ));
    let suback = match client.next_answer() {
        Packet::Suback {
            codes, properties, ..
        } => {
            assert_eq!(codes, [0x8f]);
            reason_string(&properties)
        }
        other => panic!("{other:?}"),
    };
    client.send_publish(&Publish::new("four/are/too/many", "x").qos(1));
    let puback = client.next_ack();
    assert_eq!(puback.code, 0x90);
    (suback, reason_string(&puback.properties))
}

#[test]
fn failures_are_explained_unless_the_client_wants_no_problem_information() {
    let broker = Broker::builder().setting("MaxTopicLevels", 3).start();
    let (suback, puback) = told(&broker, &Connect::v5("c"));
    assert!(suback.is_some_and(|text| text.contains("filter")));
    assert!(puback.is_some_and(|text| text.contains("topic")));
    let none = Connect::v5("c").property(Property::RequestProblem(0));
    assert_eq!(told(&broker, &none), (None, None));
}

#[test]
fn disconnected_and_refused_clients_get_a_reason_string() {
    let broker = Broker::start();
    // CONNACK and DISCONNECT may explain whatever the client wishes (MQTT-3.1.2-29).
    let wish = Property::RequestProblem(0);
    let mut client = broker.connect(&Connect::v5("c").property(wish));
    client.send(&Publish::new("a/+", "x").encode(Version::V5));
    match client.next_packet() {
        Packet::Disconnect { code, properties } => {
            assert_eq!(code, 0x90);
            assert!(reason_string(&properties).is_some());
        }
        other => panic!("{other:?}"),
    }
    let mut refused = Client::dial(broker.tcp(), Version::V5);
    let long = Connect::v5("x".repeat(60_000));
    refused.send(&long.encode());
    match refused.next_packet() {
        Packet::Connack {
            code, properties, ..
        } => {
            assert_eq!(code, 0x85);
            assert!(reason_string(&properties).is_some());
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_explanation_that_the_client_cannot_take_is_left_out() {
    let tenant = Tenant::create();
    let mut client = tenant.connect(&Connect::v5("c").property(Property::MaximumPacketSize(20)));
    client.send(&Publish::new("a/+", "x").encode(Version::V5));
    match client.next_packet() {
        Packet::Disconnect { code, properties } => {
            assert_eq!((code, reason_string(&properties)), (0x90, None));
        }
        other => panic!("{other:?}"),
    }
}

/// A broker with the user `acme/pump`, which may publish below `pumps/`.
fn start_with_a_user() -> (Broker, TempDir) {
    let folder = TempDir::new().expect("a folder");
    let file = folder.path().join("users.toml").display().to_string();
    let user = ["--file", &file, "--tenant", "acme", "--user", "pump"];
    let add = [&["user", "add"][..], &user, &["--publish", "pumps/#"]].concat();
    assert_eq!(run_cli(&add, "right-password\n").code, 0);
    let config = format!("[auth]\nfile = {file:?}\n[log]\nconnections = true\n");
    // Each node limits its own log.
    let broker = Broker::builder().strict().config(config).nodes(1);
    (broker.start(), folder)
}

/// Waits for a log line that contains all of these parts.
fn wait_for_line(broker: &Broker, parts: &[&str]) {
    let deadline = Instant::now() + PATIENCE;
    let is_it = |line: &str| parts.iter().all(|part| line.contains(part));
    while !broker.log().lines().any(is_it) {
        assert!(Instant::now() < deadline, "no {parts:?}: {}", broker.log());
        thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn the_log_names_refused_clients_and_publishes() {
    let (broker, _folder) = start_with_a_user();
    for version in VERSIONS {
        let of = |client: &str, user: &str, password: &str| {
            Connect::new(version, client).user(user).password(password)
        };
        let id = format!("{version:?}");
        broker.refuse(&of(&id, "acme/pump", "wrong-password"));
        let client = format!("tenant=\"acme\" user=\"pump\" client=\"{id}\" peer=127.0.0.1:");
        let why = "code=0x86 reason=\"user name or password is wrong or missing\"";
        wait_for_line(
            &broker,
            &["INFO", &format!("refused CONNECT {client}"), why],
        );
        wait_for_line(&broker, &["UNAUTHENTICATED_CLIENT", &client, "reason=134"]);

        // A refusal without an answer, before the client is known.
        let mut stranger = Client::dial(broker.tcp(), version);
        stranger.send(b"\x10\x04\0\x02no");
        stranger.expect_closed();
        wait_for_line(
            &broker,
            &["refused CONNECT tenant=\"\" user=\"\" client=\"\" peer="],
        );

        let mut pump = broker.connect(&of(&id, "acme/pump", "right-password"));
        pump.send_publish(&Publish::new("secret", "x").qos(1));
        match version {
            Version::V3 => pump.expect_closed(),
            Version::V5 => assert_eq!(pump.next_ack().code, 0x87),
        }
        let why = "topic=\"secret\" code=0x87 reason=\"no permission to publish to this topic\"";
        wait_for_line(
            &broker,
            &["INFO", &format!("refused PUBLISH {client}"), why],
        );
        wait_for_line(&broker, &["PUB_ACTION_DISALLOW", &client, "reason=135"]);

        // A PUBLISH that breaks the protocol ends the connection.
        let mut pump = broker.connect(&of("breaks", "acme/pump", "right-password"));
        pump.send(&Publish::new("pumps/+", "x").encode(version));
        wait_for_line(
            &broker,
            &["refused PUBLISH", "client=\"breaks\"", "code=0x90"],
        );

        // Input from clients must not create log lines of its own.
        broker.refuse(&of(
            "a\nb\u{1b}[31m\u{202e}",
            "acme/x\r\ny",
            "wrong-password",
        ));
        wait_for_line(
            &broker,
            &["user=\"x\\r\\ny\" client=\"a\\nb\\u{1b}[31m\\u{202e}\""],
        );
    }
    assert!(!broker.log().contains("-password"));
}

#[test]
fn refused_clients_do_not_fill_the_log() {
    let (broker, _folder) = start_with_a_user();
    let began = Instant::now();
    for _ in 0..100 {
        broker.refuse(&Connect::v5("again").user("acme/pump"));
    }
    wait_for_line(
        &broker,
        &["refused CONNECT; further refusals are not in the log, to limit its rate left_out="],
    );
    let windows = usize::try_from(began.elapsed().as_secs() / 10 + 1).expect("a short test");
    let log = broker.log();
    let lines = log.matches("refused CONNECT tenant=").count();
    assert!(lines <= 20 * windows, "{lines} lines in {windows} windows");
    // Publishes have their own log lines.
    let pump = Connect::v5("pump").user("acme/pump");
    let mut pump = broker.connect(&pump.password("right-password"));
    pump.send_publish(&Publish::new("secret", "x").qos(1));
    wait_for_line(&broker, &["refused PUBLISH"]);
}
