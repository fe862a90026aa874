//! Quotas that refuse a CONNECT.

use bifrust_e2e::client::NO_CONNACK;

use super::*;

#[test]
fn connections() {
    let it = Limited::new("TotalConnections", 2);
    let (_first, mut second) = (it.connect(Connect::v5("1")), it.connect(Connect::v5("2")));
    assert_eq!(it.refuse(0, Connect::v5("3")), QUOTA_EXCEEDED);
    assert_eq!(it.refuse(0, Connect::v3("3")), 3);
    it.expect_reported();
    it.broker.connect(&Connect::v5("of another tenant")).ping();
    // A client can replace its own connection.
    let again = it.connect(Connect::v5("2"));
    second.expect_disconnect(0x8E);
    again.disconnect();
    (it.tenant).wait_current(&it.broker, 0, &json!({"connections": 1}));
    it.connect(Connect::v5("3")).ping();
}

#[test]
fn a_burst_of_connects_does_not_exceed_the_limit() {
    let it = Limited::new("TotalPersistentSessions", 5);
    let mut clients = it.dial(40);
    for (number, client) in clients.iter_mut().enumerate() {
        client.send(&it.tenant.of(persistent(&number.to_string())).encode());
    }
    let is_accepted = |client: &mut Client| {
        matches!(
            client.next_packet(),
            bifrust_e2e::Packet::Connack { code: 0, .. }
        )
    };
    let accepted = clients.iter_mut().map(is_accepted).filter(|it| *it).count();
    assert!((3..=5).contains(&accepted), "{accepted}");
}

#[test]
fn session_memory() {
    let it = Limited::new("TotalSessionMemoryBytes", 100_000);
    let mut slow = it.connect(Connect::v5("slow").receive_maximum(1));
    slow.subscribe("t", 1);
    let mut publisher = it.connect(Connect::v5("publisher"));
    for _ in 0..12 {
        assert_eq!(publisher.publish(&message("t", 10_000)), 0);
    }
    let memory = |usage: &serde_json::Value| usage["quotas"][0]["used"].as_u64();
    (it.tenant).wait_usage(&it.broker, 0, |usage| memory(usage) > Some(110_000));
    assert_eq!(it.refuse(0, Connect::v5("new")), QUOTA_EXCEEDED);
    it.expect_reported();
    slow.receive_texts(12);
    (it.tenant).wait_usage(&it.broker, 0, |usage| memory(usage) < Some(10_000));
    it.connect(Connect::v5("new")).ping();
}

#[test]
fn incomplete_packets_count_as_session_memory() {
    let it = Limited::new("TotalSessionMemoryBytes", 100_000);
    let mut slow = it.connect(Connect::v5("slow"));
    slow.send(&message("t", 500_000).id(1).encode(Version::V5)[..200_000]);
    let memory = |usage: &serde_json::Value| usage["quotas"][0]["used"].as_u64();
    (it.tenant).wait_usage(&it.broker, 0, |usage| memory(usage) > Some(200_000));
    assert_eq!(it.refuse(0, Connect::v5("new")), QUOTA_EXCEEDED);
}

#[test]
fn connects_per_second() {
    let it = Limited::new("TotalConnectPerSecond", 1);
    let clients = it.dial(20).into_iter().enumerate();
    let mut codes =
        clients.map(|(id, mut client)| client.greet(&it.tenant.of(Connect::v5(id.to_string()))));
    assert_eq!(codes.next(), Some(0));
    assert_eq!(codes.find(|code| *code != 0), Some(NO_CONNACK));
    it.expect_reported();
}

#[test]
fn persistent_sessions() {
    let it = Limited::new("TotalPersistentSessions", 1);
    it.connect(persistent("kept")).disconnect();
    assert_eq!(it.refuse(0, persistent("new")), QUOTA_EXCEEDED);
    it.expect_reported();
    it.connect(Connect::v5("transient")).ping();
    assert!(it.connect(persistent("kept")).is_present);
    // This ends the stored session.
    it.connect(Connect::v5("kept")).ping();
    it.connect(persistent("new")).ping();
}

#[test]
fn totals_hold_across_three_nodes_and_the_loss_of_each() {
    let mut it = Limited::on(3, "TotalConnections", 2);
    let quotas = json!({"TotalConnections": 2, "TotalPersistentSessions": 1, "TotalRetainTopics": 1, "TotalPersistentSubscriptions": 1});
    it.tenant.set_quotas(&it.broker, &quotas);
    let mut kept = it.tenant.connect(&it.broker, 0, persistent("kept"));
    kept.subscribe("t", 1);
    let mut other = it.tenant.connect(&it.broker, 1, Connect::v5("other"));
    assert_eq!(other.publish(&message("t", 100).retain()), 0);
    let mut used = json!({"connections": 2, "persistent_sessions": 1, "persistent_subscriptions": 1, "queued_messages": 1, "retained_topics": 1});
    let wait_all = |it: &Limited, used: &_| {
        for node in 0..3 {
            (it.tenant).wait_usage(&it.broker, node, |usage| usage["quotas"][3].is_object());
            it.tenant.wait_current(&it.broker, node, used);
        }
    };
    wait_all(&it, &used);
    assert_eq!(it.refuse(2, Connect::v5("third")), QUOTA_EXCEEDED);
    assert_eq!(kept.subscribe_all(&filters(&["u"])), [QUOTA_EXCEEDED]);
    assert_eq!(other.publish(&message("u", 1).retain()), QUOTA_EXCEEDED);
    drop((kept, other));
    used["connections"] = json!(0);
    // The leaders of sessions and retained messages change at least once.
    for node in 0..3 {
        it.broker.kill_and_restart(node, |_| ());
        wait_all(&it, &used);
    }
    assert_eq!(it.refuse(2, persistent("second")), QUOTA_EXCEEDED);
}
