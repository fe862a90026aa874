//! The expiry of queued and retained messages, and of the records of publishers.

use bifrust_inbox::saved::{MESSAGES, SESSIONS};
use bifrust_mqtt_codec::{Packet, Qos, Version};

use crate::client::{publish, willing};
use crate::dormant::resume;
use crate::node::Node;

fn with_offline_session(settings: &[(&str, u32)]) -> Node {
    let node = Node::start().with_settings(settings);
    let mut client = resume(&node, 9);
    client.subscribe("#", Qos::AtLeastOnce);
    client.close();
    node
}

#[test]
fn expired_messages_make_room_at_once_and_leave_the_disk_within_a_minute() {
    let node = with_offline_session(&[("SessionInboxSize", 2), ("DefaultQueuedExpirySeconds", 1)]);
    let mut publisher = node.client_of(Version::V311, "p");
    for (payload, pause_ms) in [("old", 0), ("old", 1_100), ("new", 0)] {
        publisher.publish_acked("t", Qos::AtLeastOnce, 1, payload);
        node.pass(pause_ms);
    }
    let mut client = resume(&node, 9);
    client.expect("t", "new");
    client.close();
    publisher.publish_acked("t", Qos::AtLeastOnce, 1, "unread");
    assert_eq!(node.rows(MESSAGES), 1);
    node.pass(60_000);
    assert_eq!(node.rows(MESSAGES), 0);
}

#[test]
fn settings_give_stored_messages_a_default_and_a_longest_expiry() {
    let node = with_offline_session(&[
        ("DefaultQueuedExpirySeconds", 10),
        ("MaxQueuedExpirySeconds", 20),
        ("DefaultRetainedExpirySeconds", 30),
        ("MaxRetainedExpirySeconds", 40),
    ]);
    let mut queued = resume(&node, 9);
    for (asked, expected) in [(None, [10, 30]), (Some(15), [15, 15]), (Some(99), [20, 40])] {
        let (mut client, mut message) = (node.client("p"), publish("t", Qos::AtLeastOnce, 1, "x"));
        (message.retain, message.properties.message_expiry) = (true, asked);
        client.send(&Packet::Publish(message));
        client.read();
        client.subscribe("t", Qos::AtMostOnce);
        let got =
            [&mut queued, &mut client].map(|it| it.expect("t", "x").properties.message_expiry);
        assert_eq!(got, expected.map(Some));
    }
}

#[test]
fn records_of_wills_that_a_range_could_not_delete_itself_go_later() {
    let node = with_offline_session(&[]);
    // The first queued message adds the row of the session's cursor.
    let before = node.rows(SESSIONS) + 1;
    for n in 0..300 {
        node.connect(willing(Version::V5, &format!("w{n}"), "t"))
            .0
            .reset();
    }
    node.pass(1_000);
    assert!(node.rows(SESSIONS) > before);
    node.stand_still(300_000);
    node.pass(1_000);
    assert_eq!(node.rows(SESSIONS), before);
}
