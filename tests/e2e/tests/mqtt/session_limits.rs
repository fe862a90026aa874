//! Sessions that the API creates, and their own limits.

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Api, Broker, Client, Connect, Publish, Version};
use serde_json::{Value, json};

const ARCHIVE: &str = "/v1/tenants/dev/clients/archive";
const QUOTA_EXCEEDED: u8 = 0x97;

/// A broker whose sessions hold three messages, and a client that has created its tenant.
fn start() -> (Broker, Api, Client) {
    let broker = Broker::builder()
        .setting("SessionInboxSize", 3)
        .setting("SessionInboxBytes", 64 << 20)
        .start();
    let (api, device) = (Api::of(&broker), broker.connect(&Connect::v5("device")));
    (broker, api, device)
}

fn create(api: &Api, filter: &str, limits: &Value) -> bifrust_e2e::api::Answer {
    let session = json!({"subscriptions": [{"filter": filter, "qos": 1}], "limits": limits});
    api.put(&format!("{ARCHIVE}/session"), &session)
}

/// Publishes these numbers, and returns the reason codes.
fn publish(device: &mut Client, numbers: std::ops::Range<u32>) -> Vec<u8> {
    numbers
        .map(|number| device.publish(&Publish::new("t", number.to_string()).qos(1)))
        .collect()
}

fn expect_queue(broker: &Broker, count: u32) -> Client {
    let mut archive = broker.connect(&Connect::persistent(Version::V5, "archive"));
    assert!(archive.is_present);
    let expected: Vec<_> = (0..count).map(|it| it.to_string()).collect();
    assert_eq!(archive.receive_texts(expected.len()), expected);
    archive.expect_silence();
    archive
}

#[test]
fn messages_wait_before_the_first_connection_up_to_the_limits_of_the_session() {
    let (mut broker, api, mut device) = start();
    let limits = json!({"queued_messages": 5, "queued_bytes": null, "refuse_publishers": false});
    assert_eq!(create(&api, "t", &limits).status, 201);
    assert_eq!(publish(&mut device, 0..2), [0; 2]);
    assert_eq!(create(&api, "t", &Value::Null).status, 204);
    broker.kill();
    broker.restart();
    assert_eq!(
        publish(&mut broker.connect(&Connect::v5("device")), 2..8),
        [0; 6]
    );
    assert_eq!(Api::of(&broker).get(ARCHIVE).ok()["limits"], limits);
    expect_queue(&broker, 5);
}

#[test]
fn a_full_session_refuses_publishers_for_all_receivers_until_it_has_room() {
    for filter in ["t", "$oshare/g/t"] {
        let (broker, api, mut device) = start();
        create(&api, filter, &json!({"refuse_publishers": true})).ok();
        let mut other = broker.connect(&Connect::v5("other"));
        other.subscribe("t", 1);
        assert_eq!(
            publish(&mut device, 0..5),
            [0, 0, 0, QUOTA_EXCEEDED, QUOTA_EXCEEDED]
        );
        assert_eq!(
            device.publish(&Publish::new("t", "2").qos(2)),
            QUOTA_EXCEEDED
        );
        assert_eq!(device.publish(&Publish::new("elsewhere", "").qos(1)), 0x10);
        let mut archive = expect_queue(&broker, 3);
        let deadline = Instant::now() + PATIENCE;
        while publish(&mut device, 3..4) != [0] {
            assert!(Instant::now() < deadline, "publishers are still refused");
            thread::sleep(Duration::from_millis(50));
        }
        assert_eq!(archive.receive().text(), "3");
        assert_eq!(other.receive_texts(4), ["0", "1", "2", "3"]);
    }
}

#[test]
fn a_session_can_drop_its_oldest_messages() {
    let (mut broker, api, mut device) = start();
    create(&api, "t", &json!({"drop_oldest": true})).ok();
    assert_eq!(publish(&mut device, 0..4), [0; 4]);
    let path = format!("{ARCHIVE}/limits");
    api.put(&path, &json!({"queued_messages": 3})).ok();
    let both = json!({"drop_oldest": true, "refuse_publishers": true});
    assert!(api.put(&path, &both).problem(400).contains("exclude"));
    broker.kill();
    broker.restart();
    let mut device = broker.connect(&Connect::v5("device"));
    assert_eq!(publish(&mut device, 4..6), [0; 2]);
    let mut archive = broker.connect(&Connect::persistent(Version::V5, "archive"));
    assert!(archive.is_present);
    assert_eq!(archive.receive_texts(3), ["3", "4", "5"]);
}

#[test]
fn what_was_under_way_when_the_session_became_full_is_stored() {
    let (broker, api, mut device) = start();
    create(&api, "t", &json!({"refuse_publishers": true})).ok();
    let packets = (0..200).flat_map(|it: u16| {
        Publish::new("t", it.to_string())
            .qos(1)
            .id(it + 1)
            .encode(Version::V5)
    });
    device.send(&packets.collect::<Vec<_>>());
    let accepted = (0..200).filter(|_| device.next_ack().code == 0).count();
    assert_eq!(publish(&mut device, 200..201), [QUOTA_EXCEEDED]);
    expect_queue(&broker, accepted as u32);
}

#[test]
fn a_key_of_one_tenant_cannot_exceed_the_settings_of_its_tenant() {
    let (_broker, api, _device) = start();
    let of_tenant = api
        .over_tcp()
        .with_key(&api.create_key("admin", Some("dev")));
    assert!(
        create(&of_tenant, "t", &json!({"queued_messages": 4}))
            .problem(403)
            .contains("3 messages")
    );
    create(&of_tenant, "t", &json!({"queued_messages": 3})).ok();
    let path = format!("{ARCHIVE}/limits");
    of_tenant
        .put(&path, &json!({"queued_bytes": 1 << 30}))
        .problem(403);
    assert!(
        api.put(&path, &json!({"queued_messages": 0}))
            .problem(400)
            .contains("queued_messages is 0")
    );
    of_tenant.put(&path, &json!({})).ok();
    assert_eq!(api.get(ARCHIVE).ok()["limits"], Value::Null);
}

#[test]
fn a_session_that_cannot_be_created_whole_leaves_nothing_and_disturbs_nobody() {
    let (broker, api, mut device) = start();
    api.put("/v1/tenants/dev/clients/device/session", &json!({}))
        .problem(409);
    api.put("/v1/tenants/dev/clients/device/limits", &json!({}))
        .problem(409);
    device.ping();
    let asking = json!({"subscriptions": [{"filter": "t"}, {"filter": "u", "origin": true}]});
    assert!(
        api.put(&format!("{ARCHIVE}/session"), &asking)
            .problem(409)
            .contains("MessageOrigin")
    );
    api.get(ARCHIVE).problem(404);
    let deep = json!({"subscriptions": [{"filter": "t"}, {"filter": "a/".repeat(300)}]});
    assert!(
        api.put(&format!("{ARCHIVE}/session"), &deep)
            .problem(409)
            .contains("0x8F")
    );
    api.get(ARCHIVE).problem(404);
    api.put(&format!("{ARCHIVE}/session"), &json!({"user": "alice"}))
        .ok();
    create(&api, "t", &Value::Null).problem(409);
    assert_eq!(
        broker.refuse(&Connect::persistent(Version::V5, "archive").user("bob")),
        0x87
    );
    assert_eq!(
        api.cli(
            &[
                "tenant",
                "set",
                "dev",
                "--quota",
                "TotalPersistentSessions=0"
            ],
            ""
        )
        .code,
        0
    );
    let refused = api
        .put("/v1/tenants/dev/clients/more/session", &json!({}))
        .problem(409);
    assert!(refused.contains("TotalPersistentSessions"), "{refused}");
}

#[test]
fn a_session_that_refuses_publishers_keeps_its_queue_while_a_rule_forbids_its_subscription() {
    const NOT_AUTHORIZED: u8 = 0x87;
    let broker = Broker::builder().nodes(1).strict().start();
    let api = Api::of(&broker);
    let run = |command: &str| {
        let output = api.cli(&command.split(' ').collect::<Vec<_>>(), "s3cret");
        assert_eq!(output.code, 0, "{output:?}");
    };
    run("user add --user device --publish t");
    run("user add --user reader --subscribe t");
    run("client create archive --user reader --subscribe t --refuse-publishers");
    let login = Connect::persistent(Version::V5, "archive");
    let login = login.user("reader").password("s3cret");
    let mut archive = broker.connect(&login);
    let mut device = broker.connect(&Connect::v5("device").user("device").password("s3cret"));

    run("user add --user reader --keep-password --subscribe other");
    archive.expect_disconnect(NOT_AUTHORIZED);
    assert_eq!(publish(&mut device, 0..3), [0; 3]);
    broker.connect(&login).expect_disconnect(NOT_AUTHORIZED);

    run("user add --user reader --keep-password --subscribe t");
    assert_eq!(broker.connect(&login).receive_texts(3), ["0", "1", "2"]);
}

#[test]
fn the_expiry_of_a_session_can_be_raised_while_its_client_is_away() {
    let builder = Broker::builder().setting("MaxSessionExpirySeconds", 5_000);
    let broker = builder.start();
    let (api, mut device) = (Api::of(&broker), broker.connect(&Connect::v5("device")));
    for (asked, stored) in [
        (1_000, 1_000),
        (3_000, 3_000),
        (2_000, 3_000),
        (9_000, 5_000),
    ] {
        let command = format!("client create archive --subscribe t --expiry {asked}");
        let output = api.cli(&command.split(' ').collect::<Vec<_>>(), "");
        assert_eq!(output.code, 0, "{output:?}");
        assert_eq!(
            output.stderr.contains("instead of"),
            asked != stored,
            "{output:?}"
        );
        assert_eq!(api.get(ARCHIVE).ok()["session_expiry_seconds"], stored);
    }
    assert_eq!(publish(&mut device, 0..2), [0; 2]);
    expect_queue(&broker, 2);
}
