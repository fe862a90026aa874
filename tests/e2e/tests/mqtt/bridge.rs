//! Bridges of other brokers: a real mosquitto, and the packets of other bridges as bytes.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::{START_WITHIN, run_cli};
use bifrust_e2e::carrier::Carrier;
use bifrust_e2e::wire::{self, string_field};
use bifrust_e2e::{Broker, Client, Connect, Packet, Publish, Version, Will, tools};
use tempfile::TempDir;

const SUB_ACKED: &str = "bifrust_events_total{type=\"SUB_ACKED\"}";
const REFUSED: &str = "bifrust_messages_dropped_total{reason=\"refused\"}";
const STATE: &str = "$SYS/broker/connection/edge/state";

/// A mosquitto that a bridge connects to a broker.
struct Mosquitto {
    child: Child,
    address: SocketAddr,
    folder: TempDir,
}

impl Mosquitto {
    /// Starts mosquitto with the default settings of a bridge, except for `option`.
    fn start(broker: &Broker, option: &str) -> Self {
        let folder = TempDir::with_prefix("bifrust-bridge-").expect("a folder");
        let address = bifrust_e2e::localhost::reserve();
        let config = folder.path().join("mosquitto.conf");
        let text = format!(
            "user root\nlistener {} 127.0.0.1\nallow_anonymous true\nconnection edge\naddress {}\n\
             topic both/# both 1\ntopic up/# out 1\ntopic down/# in 1\n{option}\n",
            address.port(),
            broker.tcp()
        );
        fs::write(&config, text).expect("written");
        let log = fs::File::create(folder.path().join("log")).expect("created");
        let child = tools::command("mosquitto")
            .arg("-v")
            .arg("-c")
            .arg(config)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("mosquitto is installed");
        let mosquitto = Self {
            child,
            address,
            folder,
        };
        let deadline = Instant::now() + START_WITHIN;
        while TcpStream::connect(address).is_err() {
            assert!(
                Instant::now() < deadline,
                "mosquitto accepts no connections"
            );
            thread::sleep(Duration::from_millis(5));
        }
        mosquitto
    }

    fn connect(&self, id: &str) -> Client {
        let stream = TcpStream::connect(self.address).expect("mosquitto accepts");
        let mut client = Client::over(Box::new(stream), Version::V5);
        assert_eq!(client.greet(&Connect::v5(id)), 0);
        client
    }
}

impl Drop for Mosquitto {
    fn drop(&mut self) {
        let _ = self.child.kill(); // it may have ended already
        let _ = self.child.wait();
        if thread::panicking() {
            let log = fs::read_to_string(self.folder.path().join("log"));
            eprintln!("--- mosquitto's log\n{}---", log.unwrap_or_default());
        }
    }
}

/// Sends a message from `from` to `to`. `from` subscribes to the topic as well; each side must
/// receive the message once.
fn pass(from: &mut Client, to: &mut Client, publish: &Publish) {
    from.publish(&publish.clone().qos(1));
    for client in [from, to] {
        let got = client.receive();
        assert_eq!(
            (&got.topic, &got.payload),
            (&publish.topic, &publish.payload)
        );
    }
}

fn carries_messages_both_ways(option: &str) {
    Carrier::none_is_asked_for();
    let broker = Broker::start();
    let mosquitto = Mosquitto::start(&broker, option);
    broker.wait_metric(SUB_ACKED, 2.0); // to both/# and down/#
    let mut here = broker.connect(&Connect::v5("here"));
    let mut there = mosquitto.connect("there");
    here.subscribe("#", 1);
    here.subscribe("$SYS/broker/connection/#", 1);
    there.subscribe("#", 1);
    pass(&mut here, &mut there, &Publish::new("down/x", "1"));
    pass(&mut here, &mut there, &Publish::new("both/x", "2"));
    pass(&mut there, &mut here, &Publish::new("up/x", "3"));
    pass(&mut there, &mut here, &Publish::new("both/x", "4"));
    // Messages retained while the bridge is connected are retained on the other side.
    let kept = |topic: &str| Publish::new(topic, "kept").retain();
    pass(&mut here, &mut there, &kept("both/here"));
    pass(&mut there, &mut here, &kept("both/there"));
    for (topic, mut late) in [
        ("both/here", mosquitto.connect("late")),
        ("both/there", broker.connect(&Connect::v5("late"))),
    ] {
        late.subscribe(topic, 1);
        let got = late.receive();
        assert!(got.retain && got.text() == "kept", "{got:?}");
    }
    // No message has returned over the bridge, and the bridge's own state is not forwarded.
    here.expect_silence();
    there.expect_silence();
    assert_eq!(broker.metric(REFUSED), 0.0);
}

#[test]
fn a_mosquitto_bridge_with_default_settings_carries_messages_both_ways() {
    carries_messages_both_ways("");
}

#[test]
fn a_mosquitto_bridge_over_mqtt_5_carries_messages_both_ways() {
    carries_messages_both_ways("bridge_protocol_version mqttv50");
}

#[test]
fn a_mosquitto_bridge_over_mqtt_3_1_carries_messages_both_ways() {
    carries_messages_both_ways("bridge_protocol_version mqttv31");
}

/// A connection whose CONNECT has this protocol name, level and flags, and these fields.
fn dial(broker: &Broker, name: &str, level: u8, flags: u8, fields: &[&str]) -> Client {
    let mut body = Vec::new();
    string_field(&mut body, name);
    body.extend_from_slice(&[level, flags, 0, 60]);
    for field in fields {
        string_field(&mut body, field);
    }
    let mut client = Client::dial(broker.tcp(), Version::V3);
    client.send(&wire::packet(0x10, &body));
    match client.next_packet() {
        Packet::Connack { code: 0, .. } => client,
        other => panic!("{name} {level:#04x}: {other:?}"),
    }
}

#[test]
fn bridges_of_version_3_get_what_others_published_with_its_retain_flag() {
    let broker = Broker::start();
    let mut other = broker.connect(&Connect::v5("other"));
    for (name, level) in [("MQIsdp", 0x83), ("MQTT", 0x84)] {
        // With a clean session, and with a persistent one.
        for flags in [2, 0] {
            let mut bridge = dial(&broker, name, level, flags, &["edge"]);
            let mut plain = dial(&broker, name, level & 0x7F, 2, &["plain"]);
            for client in [&mut bridge, &mut plain] {
                client.subscribe("t/#", 1);
            }
            bridge.publish(&Publish::new("t/own", "own").qos(1));
            other.publish(&Publish::new("t/kept", "kept").qos(1).retain());
            let got = bridge.receive();
            assert!(got.retain && got.text() == "kept", "{got:?}");
            assert_eq!(plain.receive().text(), "own");
            assert!(!plain.receive().retain);
            other.publish(&Publish::new("t/kept", "").qos(1).retain());
            assert_eq!(bridge.receive().text(), "");
            // One member of a group receives it, even if the publisher is a member (MQTT 5.0,
            // 3.8.3.1).
            bridge.subscribe("$share/group/s", 1);
            bridge.publish(&Publish::new("s", "shared").qos(1));
            assert_eq!(bridge.receive().text(), "shared");
            bridge.expect_silence();
        }
    }
}

#[test]
fn bridges_of_version_5_say_themselves_what_they_want() {
    let broker = Broker::start();
    let mut connect = Connect::v5("edge").encode();
    assert_eq!(connect[8], 5);
    connect[8] = 0x85;
    let mut bridge = Client::dial(broker.tcp(), Version::V5);
    bridge.send(&connect);
    assert!(matches!(
        bridge.next_packet(),
        Packet::Connack { code: 0, .. }
    ));
    bridge.subscribe("t", 1);
    bridge.publish(&Publish::new("t", "own").qos(1).retain());
    let got = bridge.receive();
    assert!(!got.retain && got.text() == "own", "{got:?}");
}

#[test]
fn the_state_of_a_bridge_is_acknowledged_and_dropped() {
    let broker = Broker::start();
    let mut watcher = broker.connect(&Connect::v5("watcher"));
    watcher.subscribe("$SYS/broker/connection/#", 1);
    watcher.subscribe("will", 1);
    let will = |topic| Will::new(topic, "0").qos(1).retain();
    for version in [Version::V3, Version::V5] {
        for connect in [
            Connect::new(version, "edge"),
            Connect::persistent(version, "edge"),
        ] {
            let mut bridge = broker.connect(&connect.will(will(STATE)));
            for qos in 0..=2 {
                let code = bridge.publish(&Publish::new(STATE, "1").qos(qos).retain());
                let unmatched = if version == Version::V5 { 0x10 } else { 0 };
                assert_eq!(code, if qos == 0 { 0 } else { unmatched });
            }
            bridge.ping();
            bridge.cut();
            // A will that is published shows that the other one is not.
            let other = Connect::new(version, "other").will(will("will"));
            broker.connect(&other).cut();
            assert_eq!(watcher.receive().topic, "will");
        }
    }
    watcher.expect_silence();
    watcher.subscribe("$SYS/broker/connection/+/state", 1);
    watcher.expect_silence();
    assert_eq!(broker.metric(REFUSED), 0.0);
    let refused = "bifrust_events_total{type=\"PUB_ACTION_DISALLOW\"}";
    assert_eq!(broker.metric(refused), 0.0);
}

#[test]
fn limits_and_rules_do_not_concern_the_state_of_a_bridge() {
    let folder = TempDir::new().expect("a folder");
    let users = folder.path().join("users.toml").display().to_string();
    let add = [
        "user",
        "add",
        "--file",
        &users,
        "--user",
        "edge",
        "--publish",
        "up/#",
    ];
    let added = run_cli(&add, "secret\n");
    assert_eq!(added.code, 0, "{added:?}");
    let broker = Broker::builder()
        .strict()
        .config(format!("[auth]\nfile = {users:?}\n"))
        .setting("MaximumQoS", 0)
        .setting("RetainEnabled", false)
        .setting("MaxTopicLevels", 3)
        .start();
    // Version 3 has no way to learn of these limits. The will has QoS 1 and is retained.
    let fields = ["edge", STATE, "0", "edge", "secret"];
    for (name, level) in [("MQIsdp", 0x83), ("MQTT", 0x84)] {
        let mut bridge = dial(&broker, name, level, 0xEE, &fields);
        bridge.publish(&Publish::new(STATE, "1").qos(1).retain());
        bridge.ping();
    }
}
