//! Tests each setting of a tenant below, at and above its value. Each row has its own tenant in one
//! config file, so that the setting of one row does not affect the others.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bifrust_e2e::broker::run_cli;
use bifrust_e2e::client::{PATIENCE, SILENCE};
use bifrust_e2e::numbers::Numbers;
use bifrust_e2e::wire::{self, AckKind, Properties};
use bifrust_e2e::{
    Broker, Client, Connect, Filter, Packet, Property, Publish, Received, VERSIONS, Version, Will,
};
use bifrust_fault::{Failure, LossyDisk};
use tempfile::TempDir;

mod layers;
mod queues;
mod sizes;
mod times;

use layers::*;
use queues::*;
use sizes::*;
use times::*;

/// A setting, its value, and a function that checks that it is in force.
type Row = (&'static str, &'static str, fn(&Tenant<'_>));

const ROWS: &[Row] = &[
    ("MQTT3Enabled", "false", old_version),
    ("MQTT4Enabled", "false", version_4),
    ("MQTT5Enabled", "false", version_5),
    ("MaxTopicLength", "20", topic_length),
    ("MaxTopicLevels", "3", topic_levels),
    ("MaxTopicLevelLength", "6", topic_level_length),
    ("MaxClientIdLength", "30", client_id_length),
    ("MaxUserPayloadBytes", "70000", packet_bytes),
    ("MaxLastWillBytes", "100", will_bytes),
    ("MaxTopicFiltersPerSub", "3", filters_per_packet),
    ("MaxTopicFiltersPerInbox", "3", filters_per_session),
    ("MsgPubPerSec", "5", publish_rate),
    ("InBoundBandWidth", "40000", inbound_bandwidth),
    ("OutBoundBandWidth", "40000", outbound_bandwidth),
    ("ReceivingMaximum", "3", receive_maximum),
    ("MaxInflight", "3", inflight),
    ("SessionInboxSize", "3", inbox_size),
    ("SessionInboxBytes", "65536", inbox_bytes),
    ("QoS0OfflineQueue", "true", offline_qos0),
    ("QoS0DropOldest", "false", drop_newest),
    ("MaxSessionExpirySeconds", "100", expiry_max),
    ("MinSessionExpirySeconds", "10", expiry_min),
    ("V3SessionExpirySeconds", "0", expiry_v3),
    ("MinKeepAliveSeconds", "10", keep_alive_min),
    ("MaxKeepAliveSeconds", "20", keep_alive_max),
    ("RetainMessageMatchLimit", "3", retained_limit),
    ("MaxTopicAlias", "3", topic_alias),
    ("PayloadFormatValidationEnabled", "false", payload_format),
    ("ForbiddenPublishV3", "\"ack\"", forbidden_publish),
    ("ForceTransient", "true", force_transient),
    ("RetainEnabled", "false", no_retain),
    ("WildcardSubscriptionEnabled", "false", no_wildcards),
    ("SubscriptionIdentifierEnabled", "false", no_identifiers),
    ("MaximumQoS", "1", maximum_qos),
    ("MaxPersistentFanout", "2", persistent_fanout),
    ("MaxPersistentFanoutBytes", "5", persistent_fanout_bytes),
    ("MessageOrigin", "true", origin),
    ("BindClientIds", "true", bound_ids),
    ("MaxUserConnections", "1", user_connections),
    ("DefaultQueuedExpirySeconds", "\"1h\"", queued_expiry),
    ("MaxQueuedExpirySeconds", "3600", queued_expiry),
    ("DefaultRetainedExpirySeconds", "3600", retained_expiry),
    ("MaxRetainedExpirySeconds", "\"1h\"", retained_expiry),
];

/// Settings without a row, with the reason.
const ELSEWHERE: &[(&str, &str)] = &[
    ("MaxResendTimes", "has no effect, told at start"),
    ("ResendTimeoutSeconds", "has no effect, told at start"),
    ("MinSendPerSec", "has no effect, told at start"),
    ("DebugModeEnabled", "has no effect, told at start"),
    ("NoLWTWhenServerShuttingDown", "needs a stop: a test below"),
    (
        "ByPassPermCheckError",
        "needs a permission check that fails: tests of the edge",
    ),
    ("Durability", "needs a disk that waits: a test below"),
    ("MaxSharedGroupMembers", "tests/shared.rs"),
    ("MaxGroupFanout", "tests/shared.rs"),
    ("SharedSubscriptionEnabled", "tests/shared.rs"),
    ("DormantSubscriptionSeconds", "tests of the edge"),
    ("RefuseControlCharacters", "tests of the edge"),
    ("ReplaceWeakHashes", "cluster/registry/imports.rs"),
    ("TelemetryBeatMilliseconds", "cluster/beat.rs"),
];

/// One tenant of the broker that all rows share.
struct Tenant<'a> {
    broker: &'a Broker,
    name: &'a str,
    setting: &'a str,
}

impl Tenant<'_> {
    fn of(&self, connect: Connect) -> Connect {
        connect.user(format!("{}/user", self.name))
    }

    fn connect(&self, connect: Connect) -> Client {
        self.broker.connect(&self.of(connect))
    }

    fn refuse(&self, connect: Connect) -> u8 {
        self.broker.refuse(&self.of(connect))
    }

    fn client(&self, version: Version) -> Client {
        self.connect(Connect::new(version, "client"))
    }

    /// A transient and a persistent session of each version.
    fn kinds(&self) -> Vec<Connect> {
        VERSIONS
            .into_iter()
            .flat_map(|version| {
                [
                    Connect::new(version, format!("transient {version:?}")),
                    Connect::persistent(version, format!("persistent {version:?}")),
                ]
            })
            .collect()
    }
}

#[test]
fn each_setting_is_in_force_in_its_tenant() {
    let mut config = String::new();
    for (setting, value, _) in ROWS {
        let table = format!("[tenants.{}.settings]\n", setting.to_lowercase());
        config.push_str(&format!("{table}{setting} = {value}\n"));
        if *setting == "QoS0DropOldest" {
            config.push_str("QoS0OfflineQueue = true\nSessionInboxSize = 3\n");
        }
    }
    let broker = Broker::builder().config(config).start();
    for (setting, _, show) in ROWS {
        // Printed, so that the output of a failed test names the row.
        println!("{setting}");
        show(&Tenant {
            broker: &broker,
            name: &setting.to_lowercase(),
            setting,
        });
    }
}

#[test]
fn every_setting_has_a_row_or_a_reason() {
    let output = run_cli(&["config", "keys"], "");
    let mut missing = Vec::new();
    let mut known = Vec::new();
    for word in output.stdout.split_whitespace() {
        let name = word.strip_prefix("settings.");
        if let Some(name) = name.filter(|name| name.chars().all(char::is_alphanumeric)) {
            known.push(name.to_owned());
            let has_row = ROWS.iter().any(|(setting, ..)| *setting == name);
            let has_reason = ELSEWHERE.iter().any(|(setting, _)| *setting == name);
            if has_row == has_reason {
                missing.push(name.to_owned());
            }
        }
    }
    assert!(known.len() >= ROWS.len(), "{output:?}");
    assert!(missing.is_empty(), "neither or both: {missing:?}");
}

#[test]
fn settings_without_effect_are_told() {
    for setting in ELSEWHERE
        .iter()
        .filter(|(_, why)| why.contains("no effect"))
    {
        let value = match setting.0 {
            "DebugModeEnabled" => "true",
            _ => "5",
        };
        let broker = Broker::builder().setting(setting.0, value).start();
        let log = broker.log();
        let is_told = |line: &str| line.contains(setting.0) && line.contains("no effect");
        assert!(log.lines().any(is_told), "{log}");
    }
}

#[test]
fn wills_at_a_graceful_stop_follow_the_setting() {
    for is_suppressed in [false, true] {
        let mut broker = Broker::builder()
            .setting("NoLWTWhenServerShuttingDown", is_suppressed)
            .start();
        let watch = Connect::persistent(Version::V5, "watcher");
        let mut watcher = broker.connect(&watch);
        watcher.subscribe("will", 1);
        watcher.disconnect();
        let client = Connect::v5("client").will(Will::new("will", "gone").qos(1));
        let mut client = broker.connect(&client);
        client.ping();
        assert!(broker.terminate().success());
        broker.restart();
        let mut watcher = broker.connect(&watch);
        if !is_suppressed {
            assert_eq!(watcher.receive().text(), "gone");
        }
        watcher.expect_silence();
    }
}

/// An acknowledgement waits for the disk, unless the tenant's durability allows memory alone.
#[test]
fn an_acknowledgement_waits_for_what_the_tenant_asks() {
    let home = TempDir::new().expect("a folder");
    let disk = LossyDisk::new(home.path().join("data"), home.path().join("undo"));
    let disk = Arc::new(disk.expect("the preloaded library builds"));
    let tenants = ["quorum-fsync", "quorum-memory", "leader-memory"];
    let config = tenants.map(|durability| {
        format!("[tenants.{durability}.settings]\nDurability = {durability:?}\n")
    });
    let broker = Broker::builder()
        .config(config.concat())
        .disk(Arc::clone(&disk))
        .start();
    let mut writers = tenants.map(|tenant| {
        let user = format!("{tenant}/user");
        let absent = Connect::persistent(Version::V5, "absent").user(&*user);
        let mut reader = broker.connect(&absent);
        reader.subscribe("t", 1);
        reader.disconnect();
        let mut writer = broker.connect(&Connect::v5("writer").user(&*user));
        writer.publish(&Publish::new("t", "x").qos(1));
        writer
    });
    disk.fail(Failure::Hold).expect("a switch file");
    let [synced, in_memory @ ..] = &mut writers;
    let id = synced.send_publish(&Publish::new("t", "x").qos(1));
    for writer in in_memory {
        assert_eq!(writer.publish(&Publish::new("t", "x").qos(1)), 0);
    }
    match synced.poll(Instant::now() + SILENCE) {
        Received::TimedOut => {}
        other => panic!("nothing is synced, and yet: {other:?}"),
    }
    disk.heal().expect("the switch file goes");
    synced.expect_ack(AckKind::Puback, id);
}

#[test]
fn a_changed_file_is_followed_by_connected_clients() {
    let broker = Broker::builder().setting("MaxTopicLevels", 3).start();
    let mut client = broker.connect(&Connect::v5("client"));
    assert_eq!(client.publish(&Publish::new("a/b/c/d", "x").qos(1)), 0x90);
    let file = broker.home().join("bifrust.toml");
    std::fs::write(file, "[settings]\nMaxTopicLevels = 4\n").expect("written");
    broker.reload();
    let deadline = Instant::now() + Duration::from_secs(20);
    while client.publish(&Publish::new("a/b/c/d", "x").qos(1)) >= 0x80 {
        assert!(Instant::now() < deadline, "{}", broker.log());
    }
    assert_eq!(client.publish(&Publish::new("a/b/c/d/e", "x").qos(1)), 0x90);
}

fn raw_connect(user: &str, name: &str, level: u8) -> Vec<u8> {
    let mut body = Vec::new();
    wire::string_field(&mut body, name);
    body.extend_from_slice(&[level, 0x82, 0, 60]);
    wire::string_field(&mut body, "old");
    wire::string_field(&mut body, user);
    wire::packet(0x10, &body)
}

fn old_version(tenant: &Tenant<'_>) {
    for (user, code) in [(tenant.name, 0x01), ("another", 0)] {
        let mut client = Client::dial(tenant.broker.tcp(), Version::V3);
        client.send(&raw_connect(&format!("{user}/user"), "MQIsdp", 3));
        match client.next_packet() {
            Packet::Connack { code: said, .. } => assert_eq!(said, code, "{user}"),
            other => panic!("{other:?}"),
        }
    }
    tenant.client(Version::V3).ping();
    tenant.client(Version::V5).ping();
}

fn version_4(tenant: &Tenant<'_>) {
    assert_eq!(tenant.refuse(Connect::v3("c")), 0x01);
    tenant.client(Version::V5).ping();
}

fn version_5(tenant: &Tenant<'_>) {
    assert_eq!(tenant.refuse(Connect::v5("c")), 0x84);
    tenant.client(Version::V3).ping();
}

/// The code for a filter beyond the limit.
fn quota(version: Version) -> u8 {
    if version == Version::V5 { 0x97 } else { 0x80 }
}

fn filters(names: &[&str]) -> Vec<Filter> {
    names.iter().map(|name| Filter::new(*name, 1)).collect()
}

fn filters_per_packet(tenant: &Tenant<'_>) {
    for connect in tenant.kinds() {
        let full = quota(connect.version);
        let mut client = tenant.connect(connect);
        assert_eq!(client.subscribe_all(&filters(&["a", "b"])), [1, 1]);
        assert_eq!(client.subscribe_all(&filters(&["c", "d", "e"])), [1, 1, 1]);
        let codes = client.subscribe_all(&filters(&["f", "g", "h", "i"]));
        assert_eq!(codes, [1, 1, 1, full]);
        client.ping();
    }
}

fn filters_per_session(tenant: &Tenant<'_>) {
    for connect in tenant.kinds() {
        let full = quota(connect.version);
        let mut client = tenant.connect(connect);
        assert_eq!(client.subscribe_all(&filters(&["a", "b"])), [1, 1]);
        assert_eq!(client.subscribe_all(&filters(&["c"])), [1]);
        assert_eq!(client.subscribe_all(&filters(&["d", "a"])), [full, 1]);
        client.unsubscribe(&["b"]);
        assert_eq!(client.subscribe_all(&filters(&["d"])), [1]);
    }
}

fn publish_rate(tenant: &Tenant<'_>) {
    let events = || tenant.broker.numbers().event("EXCEED_PUB_RATE");
    let before = events();
    for version in VERSIONS {
        let mut client = tenant.connect(Connect::new(version, format!("{version:?}")));
        for _ in 0..5 {
            client.publish(&Publish::new("t", "x").qos(1));
        }
        assert_eq!(events(), before, "as many as a second has");
        client.disconnect();
    }
    let mut client = tenant.client(Version::V5);
    // Sent together, so that all arrive within one second.
    let publish = |id| Publish::new("t", "x").qos(1).id(id).encode(Version::V5);
    client.send(&(1..=8).flat_map(publish).collect::<Vec<u8>>());
    for id in 1..=8 {
        client.expect_ack(AckKind::Puback, id); // delayed, but not lost
    }
    assert!(events() > before);
}

/// Metrics that count how often connections waited because of their bandwidth limit.
const SLOWED_IN: &str = "bifrust_connections_slowed_total{way=\"in\"}";
const SLOWED_OUT: &str = "bifrust_connections_slowed_total{way=\"out\"}";

/// Checks that no connection has waited because of its bandwidth limit, once the metric in `bytes`
/// has risen by the number there.
fn expect_unslowed(tenant: &Tenant<'_>, before: &Numbers, slowed: &str, bytes: (&str, usize)) {
    let (carried, count) = bytes;
    let is_there = |numbers: &Numbers| numbers.of(carried) >= before.of(carried) + count as f64;
    tenant.broker.await_numbers(carried, is_there);
    // Both metrics are updated together.
    assert_eq!(tenant.broker.numbers().of(slowed), before.of(slowed));
}

/// The bytes of one second are not delayed; 2.5 times as many take at least a second.
fn inbound_bandwidth(tenant: &Tenant<'_>) {
    for length in [39_999, 40_000] {
        let before = tenant.broker.numbers();
        let mut client = tenant.connect(Connect::v5(length.to_string()));
        let publish = |payload| Publish::new("t", vec![0; payload]).qos(1).id(1);
        let rest = length - publish(20_000).encode(Version::V5).len();
        let publish = publish(20_000 + rest);
        assert_eq!(publish.encode(Version::V5).len(), length);
        client.publish(&publish);
        let bytes = ("bifrust_bytes_received_total", length);
        expect_unslowed(tenant, &before, SLOWED_IN, bytes);
    }
    let before = tenant.broker.numbers();
    let start = Instant::now();
    let mut client = tenant.client(Version::V5);
    for _ in 0..4 {
        client.publish(&Publish::new("t", vec![0; 25_000]).qos(1));
    }
    assert!(start.elapsed() > Duration::from_secs(1));
    let has_slowed = |numbers: &Numbers| numbers.of(SLOWED_IN) > before.of(SLOWED_IN);
    tenant.broker.await_numbers(SLOWED_IN, has_slowed);
}

fn outbound_bandwidth(tenant: &Tenant<'_>) {
    let before = tenant.broker.numbers();
    let mut reader = tenant.client(Version::V5);
    reader.subscribe("t", 1);
    let mut writer = tenant.connect(Connect::v5("writer"));
    // The packets that connect and subscribe the client count, too.
    writer.publish(&Publish::new("t", vec![0; 39_000]).qos(1));
    reader.receive();
    let bytes = ("bifrust_bytes_sent_total", 39_000);
    expect_unslowed(tenant, &before, SLOWED_OUT, bytes);
    let start = Instant::now();
    let mut reader = tenant.client(Version::V5);
    reader.subscribe("t", 1);
    let mut writer = tenant.connect(Connect::v5("writer"));
    for _ in 0..4 {
        writer.publish(&Publish::new("t", vec![0; 25_000]).qos(1));
    }
    for _ in 0..4 {
        reader.receive();
    }
    // The messages may all have been sent at once; then the next one waits for the excess.
    writer.publish(&Publish::new("t", "x").qos(1));
    reader.receive();
    assert!(start.elapsed() > Duration::from_secs(1));
    let has_slowed = |numbers: &Numbers| numbers.of(SLOWED_OUT) > before.of(SLOWED_OUT);
    tenant.broker.await_numbers(SLOWED_OUT, has_slowed);
}

fn retained_limit(tenant: &Tenant<'_>) {
    let mut writer = tenant.connect(Connect::v5("writer"));
    for (there, sent) in [(2, 2), (3, 3), (4, 3)] {
        for index in 0..there {
            writer.publish(&Publish::new(format!("r/{index}"), "x").qos(1).retain());
        }
        for version in VERSIONS {
            let mut reader = tenant.client(version);
            reader.subscribe("r/+", 1);
            reader.receive_texts(sent);
            reader.expect_silence();
        }
    }
}

fn payload_format(tenant: &Tenant<'_>) {
    let says_utf8 = |payload: &[u8]| {
        let publish = Publish::new("t", payload).qos(1);
        publish.property(Property::PayloadFormat(1))
    };
    let elsewhere = Tenant {
        name: "another",
        ..*tenant
    };
    for (tenant, code) in [(tenant, 0x10), (&elsewhere, 0x99)] {
        let mut client = tenant.client(Version::V5);
        assert_eq!(client.publish(&says_utf8(b"\xFF")), code);
        // Valid UTF-8, which may contain line breaks.
        assert_eq!(
            client.publish(&says_utf8("a\r\n\u{1F600}".as_bytes())),
            0x10
        );
    }
}

fn forbidden_publish(tenant: &Tenant<'_>) {
    let mut client = tenant.client(Version::V3);
    for qos in 0..=2 {
        client.publish(&Publish::new("$SYS/forbidden", "x").qos(qos));
    }
    client.ping();
}

fn force_transient(tenant: &Tenant<'_>) {
    assert_eq!(told_expiry(tenant, 100), Some(0));
    for version in VERSIONS {
        let connect = || Connect::persistent(version, "never kept");
        tenant.connect(connect()).disconnect();
        assert!(!tenant.connect(connect()).is_present);
    }
    // DISCONNECT may change the expiry, because CONNECT requested one (3.14.2.2.2): this is a
    // normal end, without the will.
    let mut watcher = tenant.connect(Connect::v5("watcher"));
    watcher.subscribe("will/#", 1);
    let with_will = |id: &str, topic: &str| {
        let will = Will::new(topic, "x").qos(1);
        tenant.connect(Connect::persistent(Version::V5, id).will(will))
    };
    let mut properties = Properties::default();
    properties.0.push(Property::SessionExpiry(50));
    with_will("says goodbye", "will/no").disconnect_with(0, properties);
    with_will("is lost", "will/yes").cut();
    assert_eq!(watcher.receive().topic, "will/yes");
    let again = Connect::persistent(Version::V5, "says goodbye");
    assert!(!tenant.connect(again).is_present);
}

fn no_retain(tenant: &Tenant<'_>) {
    for version in VERSIONS {
        let mut client = tenant.client(version);
        if version == Version::V5 {
            assert!(client.connack.has(&Property::RetainAvailable(0)));
        }
        client.publish(&Publish::new("t", "x").qos(1));
        client.send_publish(&Publish::new("t", "x").qos(1).retain());
        client.expect_disconnect(0x9A);
        let will = Connect::new(version, "will").will(Will::new("t", "x").retain());
        let code = if version == Version::V5 { 0x9A } else { 0x05 };
        assert_eq!(tenant.refuse(will), code);
    }
}

fn no_wildcards(tenant: &Tenant<'_>) {
    for version in VERSIONS {
        let refused = if version == Version::V5 { 0xA2 } else { 0x80 };
        let mut client = tenant.client(version);
        let codes = client.subscribe_all(&filters(&["a/b", "a/+", "#", "a"]));
        assert_eq!(codes, [1, refused, refused, 1]);
        if version == Version::V5 {
            assert!(client.connack.has(&Property::WildcardAvailable(0)));
        }
    }
}

fn no_identifiers(tenant: &Tenant<'_>) {
    let mut client = tenant.client(Version::V5);
    assert!(client.connack.has(&Property::SubscriptionIdAvailable(0)));
    client.subscribe("a", 1);
    let properties = wire::Properties(vec![Property::SubscriptionId(1)]);
    let codes = client.subscribe_with(&filters(&["b"]), &properties);
    assert_eq!(codes, [0xA1]);
}

fn maximum_qos(tenant: &Tenant<'_>) {
    for version in VERSIONS {
        let mut client = tenant.client(version);
        if version == Version::V5 {
            assert!(client.connack.has(&Property::MaximumQos(1)));
        }
        // MQTT-3.2.2-10: subscriptions of any QoS are accepted.
        let codes = client.subscribe_all(&[Filter::new("t", 2)]);
        assert!(codes == [1] || codes == [2], "{codes:?}");
        for qos in 0..=1 {
            client.publish(&Publish::new("t", "x").qos(qos));
            assert_eq!(client.receive().qos, qos);
        }
        client.send_publish(&Publish::new("t", "x").qos(2).id(9));
        client.expect_disconnect(0x9B);
        let will = Connect::new(version, "will").will(Will::new("t", "x").qos(2));
        let code = if version == Version::V5 { 0x9B } else { 0x05 };
        assert_eq!(tenant.refuse(will), code);
    }
}
