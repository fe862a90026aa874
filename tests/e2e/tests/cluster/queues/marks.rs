//! At the limit of a queue, the publisher is refused or the subscriber is told.
//!
//! These tests reach the limit through a tenant's quota, which needs few messages. `small_disk.rs` fills disks.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::usage::Tenant;
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version};
use serde_json::json;

use super::growth::expect_warning;
use super::start;

const ACME: Tenant = Tenant("acme");
const READER: &str = "/v1/tenants/acme/clients/reader";
const GROUP: &str = "$share/g/t";
const QUOTA_EXCEEDED: u8 = 0x97;

fn started(nodes: usize) -> (Broker, Api) {
    let (broker, api) = start(Broker::builder(), nodes);
    let quotas = json!({"TotalPersistentSessionSpaceBytes": 100_000});
    Tenant::with_quotas(&broker, ACME.0, &quotas);
    (broker, api)
}

fn reader() -> Connect {
    Connect::persistent(Version::V5, "reader").receive_maximum(1)
}

fn subscribed(broker: &Broker, node: usize, filter: &str) -> Client {
    let mut client = ACME.connect(broker, node, reader());
    client.subscribe(filter, 1);
    client
}

#[track_caller]
fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < deadline, "{what}");
        thread::sleep(Duration::from_millis(100));
    }
}

#[track_caller]
fn run(api: &Api, command: &str) -> String {
    let output = api.cli(&Vec::from_iter(command.split(' ')), "");
    assert_eq!(output.code, 0, "{output:?}");
    output.stdout
}

/// Fills the quota, and then lets the queue drop a message that no quota refuses: one that clears a retained message.
/// Returns the number of queued messages.
fn lose_a_message(broker: &Broker) -> usize {
    let mut writer = ACME.connect(broker, 0, Connect::v5("writer"));
    let (large, mut queued) = (Publish::new("t", vec![0; 40_000]).qos(1), 0);
    until("the quota refuses no message", || {
        let is_refused = writer.publish(&large) == QUOTA_EXCEEDED;
        queued += usize::from(!is_refused);
        is_refused
    });
    assert_eq!(writer.publish(&Publish::new("t", "").qos(1).retain()), 0);
    broker.wait_metric(
        r#"bifrust_messages_dropped_total{reason="persistent_full"}"#,
        1.0,
    );
    queued
}

/// The client learns of the loss, still gets the queue and new messages without a SUBSCRIBE, and is not told again.
#[track_caller]
fn expect_told(broker: &Broker, node: usize, queued: usize) {
    let mut client = ACME.connect(broker, node, reader());
    assert!(!client.is_present, "the client is not told of the loss");
    for _ in 0..queued {
        assert_eq!(client.receive().payload.len(), 40_000);
    }
    let mut writer = ACME.connect(broker, 0, Connect::v5("writer"));
    until("the queue takes no messages", || {
        writer.publish(&Publish::new("t", "later").qos(1)) == 0
    });
    assert_eq!(client.receive().text(), "later");
    client.disconnect();
    assert!(ACME.connect(broker, 0, reader()).is_present);
}

fn an_absent_client_is_told(nodes: usize) {
    let (mut broker, _) = started(nodes);
    subscribed(&broker, 0, "t").disconnect();
    let queued = lose_a_message(&broker);
    broker.kill();
    broker.restart();
    // This CONNACK arrives, but nobody reads it, as when a proxy has lost its client.
    let mut deaf = Client::dial(broker.tcp_of(0), Version::V5);
    deaf.send(&ACME.of(reader()).encode());
    deaf.socket().set_read_timeout(Some(PATIENCE)).unwrap();
    deaf.socket().peek(&mut [0]).unwrap();
    deaf.cut();
    expect_told(&broker, nodes - 1, queued);
}

fn a_connected_client_is_closed_once(nodes: usize) {
    let (broker, _) = started(nodes);
    let mut slow = subscribed(&broker, nodes - 1, "t");
    let queued = lose_a_message(&broker);
    slow.next_publish();
    slow.expect_disconnect(QUOTA_EXCEEDED);
    expect_told(&broker, 0, queued);
}

fn the_member_of_a_group_is_told(nodes: usize) {
    let (broker, _) = started(nodes);
    let mut slow = subscribed(&broker, nodes - 1, GROUP);
    let queued = lose_a_message(&broker);
    slow.next_publish();
    slow.expect_disconnect(QUOTA_EXCEEDED);
    expect_told(&broker, 0, queued);
}

/// The queue has room for two messages, and no subscriber gets a third one.
#[track_caller]
fn expect_refusal(broker: &Broker) {
    let mut other = ACME.connect(broker, 0, Connect::v5("other"));
    other.subscribe("t", 1);
    let mut writer = ACME.connect(broker, 0, Connect::v5("writer"));
    let codes = ["0", "1", "2"].map(|text| writer.publish(&Publish::new("t", text).qos(1)));
    assert_eq!(
        codes,
        [0, 0, QUOTA_EXCEEDED],
        "the publisher is not refused"
    );
    assert_eq!(other.receive_texts(2), ["0", "1"]);
    other.expect_silence();
}

fn a_declared_group_refuses_publishers(nodes: usize) {
    let (broker, api) = started(nodes);
    let declare = format!("group declare {GROUP} --tenant acme");
    run(&api, &format!("{declare} --max-messages 2"));
    expect_refusal(&broker);
    run(&api, &format!("{declare} --drop-new"));
    let mut writer = ACME.connect(&broker, 0, Connect::v5("writer"));
    until("the group still refuses publishers", || {
        writer.publish(&Publish::new("t", "x").qos(1)) == 0
    });
}

fn a_created_session_refuses_publishers(nodes: usize) {
    let (broker, api) = started(nodes);
    run(
        &api,
        "client create reader --tenant acme --user user --subscribe t",
    );
    run(&api, "client limit reader --tenant acme --max-messages 2");
    expect_refusal(&broker);
}

on_one_node_and_three!(
    an_absent_client_is_told,
    a_connected_client_is_closed_once,
    the_member_of_a_group_is_told,
    a_declared_group_refuses_publishers,
    a_created_session_refuses_publishers,
);

#[test]
fn operators_see_a_mark_and_both_kinds_of_restore_keep_it() {
    let ((broker, api), folder) = (started(1), tempfile::tempdir().unwrap());
    subscribed(&broker, 0, "t").disconnect();
    let queued = lose_a_message(&broker);
    assert!(api.get(READER).ok()["marked_at"].is_string());
    assert!(run(&api, "client show reader --tenant acme").contains("has lost messages since"));
    let explained = api.get("/v1/tenants/acme/explain/client?client_id=reader");
    assert!(explained.text().contains("session_marked"));
    expect_warning(&api, "marked_session", "\"reader\"");
    assert_eq!(broker.metric("bifrust_inbox_sessions_marked_total"), 1.0);

    let [backup, data] = ["backup", "data"].map(|it| folder.path().join(it).display().to_string());
    run(&api, &format!("backup --to {backup}"));
    let restored = broker.run_cli(&["restore", "--from", &backup, "--data", &data]);
    assert_eq!(restored.code, 0, "{restored:?}");
    expect_told(&Broker::builder().nodes(1).data(data).start(), 0, queued);

    let (other, api) = start(Broker::builder(), 1);
    run(&api, &format!("restore --from {backup} --tenant acme"));
    expect_told(&other, 0, queued);
    assert!(api.get(READER).ok()["marked_at"].is_null());
}
