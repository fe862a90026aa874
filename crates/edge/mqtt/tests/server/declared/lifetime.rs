//! How the queue of a group that is not declared begins and ends.

use bifrust_inbox::GroupError;
use bifrust_inbox::saved::{GROUP_MESSAGES, GROUPS};
use bifrust_model::EventKind;
use bifrust_usage::Level;

use super::automatic::{VERSIONS, absent, member, node_with};
use super::*;
use crate::client::unmatched;
use crate::node::Setup;

#[track_caller]
fn assert_no_queue(node: &Node) {
    assert_eq!(call(node, GROUP, Inbox::group), Err(GroupError::NoQueue));
    assert_eq!((node.rows(GROUPS), node.rows(GROUP_MESSAGES)), (0, 0));
}

#[test]
fn clean_members_and_subscriptions_with_qos_0_need_no_queue() {
    let node = node_with(1_000, 5);
    let _clean = Member::join(&node, clean("clean", 1), GROUP);
    let (mut other, _) = node.connect(persistent("other", 1));
    other.subscribe(GROUP, Qos::AtMostOnce);
    publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=10);
    assert_no_queue(&node);
}

#[test]
fn the_backlog_ends_with_the_last_session_and_is_reported() {
    let node = node_with(1_000, 5);
    absent(&node, (Version::V5, "m"), GROUP);
    publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=10);
    node.connect(clean("m", 0));
    node.pass(1_000);
    assert_no_queue(&node);
    assert_eq!(node.count(EventKind::Qos1Dropped), 1);
}

#[test]
fn the_used_share_of_a_short_session_expiry_is_measured_until_a_member_returns() {
    let node = node_with(1_000, 5);
    let mut connect = persistent("m", 1);
    connect.properties.session_expiry = Some(40);
    let mut member = Member::join(&node, connect, GROUP);
    node.pass(1_000);
    member.client.send(&goodbye());
    publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=10);
    let percent_after = |ms| {
        node.pass(ms);
        node.services.inbox.measured_partitions(None)[0].expiry_percent
    };
    let (half, most) = (percent_after(20_000), percent_after(12_000));
    assert!(
        (45..=55).contains(&half) && (75..=85).contains(&most),
        "{half}, {most}"
    );
    let _back = Member::connect(&node, persistent("m", 1));
    assert_eq!(percent_after(6_000), 0);
}

#[test]
fn a_clean_member_finishes_the_backlog_of_an_ended_session_and_then_needs_no_queue() {
    let node = node_with(1_000, 5);
    absent(&node, (Version::V5, "m"), GROUP);
    publish(&mut node.client("p"), "t", Qos::ExactlyOnce, 1..=10);
    let mut other = Member::join(&node, clean("other", 1), GROUP);
    node.connect(clean("m", 0));
    for number in 11..=30 {
        publish(
            &mut node.client("p"),
            "t",
            Qos::ExactlyOnce,
            number..=number,
        );
        node.pass(1_000);
        if number > 15 {
            other.work();
        }
    }
    assert_eq!(other.got, Vec::from_iter(1..=30));
    (0..15).for_each(|_| node.pass(1_000));
    assert_no_queue(&node);
}

/// A deleted queue would have to drop a QoS 2 message that was routed before its end.
#[test]
fn an_empty_queue_with_a_clean_member_waits_for_late_messages_before_it_ends() {
    let node = node_with(1_000, 5);
    absent(&node, (Version::V5, "m"), GROUP);
    let _other = Member::join(&node, clean("other", 1), GROUP);
    node.connect(clean("m", 0));
    (0..5).for_each(|_| node.pass(1_000));
    assert_ne!(node.rows(GROUPS), 0);
    (0..15).for_each(|_| node.pass(1_000));
    assert_no_queue(&node);
}

/// The member has got the first of ten messages.
fn unsubscribed(version: Version) -> (Node, Member) {
    let node = node_with(1_000, 1);
    let mut last = member(&node, (version, "last"), 1, GROUP);
    let mut publisher = node.client("p");
    publish(&mut publisher, "t", Qos::AtLeastOnce, 1..=10);
    last.client.send(&unsubscribe(GROUP));
    last.read();
    publisher.publish("t", Qos::AtLeastOnce, 99, "99");
    assert_eq!(publisher.read(), Packet::Puback(unmatched(99)));
    (node, last)
}

#[test]
fn any_member_gets_what_the_last_one_has_left() {
    for version in VERSIONS {
        let (node, mut last) = unsubscribed(version);
        last.client.send(&goodbye());
        node.pass(700_000);
        let mut next = Member::join(&node, clean("next", 1), GROUP);
        work(&node, &mut [&mut next]);
        assert_each_once([&next], 10);
        node.pass(20_000);
        assert_no_queue(&node);
    }
}

#[test]
fn the_last_member_may_finish_the_backlog_after_it_has_unsubscribed_but_gets_no_newer_message() {
    for reconnects in [false, true] {
        let (node, mut last) = unsubscribed(Version::V5);
        if reconnects {
            last.client.send(&goodbye());
            last = Member::connect(&node, persistent("last", 1));
        }
        let mut next = Member::join(&node, clean("next", 1), GROUP);
        publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 11..=20);
        work(&node, &mut [&mut last]);
        assert_eq!(last.got, [1, 3, 4, 5, 6, 7, 8, 9, 10]);
        work(&node, &mut [&mut next]);
        assert_each_once([&last, &next], 20);
    }
}

#[test]
fn a_former_member_gets_no_message_that_it_may_not_subscribe_to() {
    let (node, mut last) = unsubscribed(Version::V5);
    node.provider.forbid("t");
    work(&node, &mut [&mut last]);
    assert_eq!(
        (&last.got[..], size(&node, GROUP).messages()),
        (&[1][..], 9)
    );
}

#[test]
fn a_declaration_keeps_the_backlog_and_can_add_an_order() {
    let node = node_with(1_000, 5);
    let mut member = Member::join(&node, persistent("m", 2), GROUP);
    let mut publisher = node.client("p");
    publish(&mut publisher, "t", Qos::AtLeastOnce, 1..=10);
    declare(
        &node,
        GROUP,
        Declaration {
            order: Order::Topic,
            partitions: 2,
            ..DECLARATION
        },
    );
    publish(&mut publisher, "t", Qos::AtLeastOnce, 11..=20);
    work(&node, &mut [&mut member]);
    assert_each_once([&member], 20);
}

#[test]
fn after_a_deletion_all_new_messages_wait_in_a_queue_that_knows_all_members() {
    let node = Node::start();
    for id in ["a", "b", "c"] {
        absent(&node, (Version::V5, id), GROUP);
    }
    declare(
        &node,
        GROUP,
        Declaration {
            partitions: 3,
            ..DECLARATION
        },
    );
    let mut publisher = node.client("p");
    publish(&mut publisher, "t", Qos::AtLeastOnce, 101..=110);
    call(&node, GROUP, Inbox::delete_group).unwrap();
    publish(&mut publisher, "t", Qos::ExactlyOnce, 1..=10);
    let state = call(&node, GROUP, Inbox::group).unwrap();
    assert!(state.declaration.is_automatic);
    assert_eq!(
        (
            state.declaration.partitions,
            state.subscribers,
            state.size.waiting
        ),
        (1, 3, 10)
    );
    let mut new = Member::join(&node, clean("new", 5), GROUP);
    work(&node, &mut [&mut new]);
    assert_each_once([&new], 10);
}

#[test]
fn an_idle_member_finds_the_queue_that_replaces_a_deleted_automatic_one() {
    let node = node_with(1_000, 5);
    let mut member = Member::join(&node, persistent("m", 2), GROUP);
    node.pass(2_000);
    call(&node, GROUP, Inbox::delete_group).unwrap();
    node.pass(2_000);
    assert_eq!(call(&node, GROUP, Inbox::group).unwrap().members.len(), 1);
    publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=10);
    work(&node, &mut [&mut member]);
    assert_each_once([&member], 10);
}

/// Leaves a member as old data has it: it has a route, and its group has no queue until `meanwhile` has run.
fn before_the_queue(node: &Node, id: &str, filter: &str, meanwhile: impl FnOnce()) {
    let mut member = Member::connect(node, persistent(id, 5));
    node.delay_sessions(1_000);
    member.client.send(&crate::client::subscribe(
        filter,
        bifrust_mqtt_codec::SubscriptionOptions::with_qos(Qos::AtLeastOnce),
        None,
    ));
    node.pass(1_200);
    member.client.reset();
    meanwhile();
    node.delay_sessions(0);
    node.pass(3_000);
}

/// A node on which the session of the absent member `old` has the messages 1 to 301, and the group's queue has 302 to 320.
fn with_backlog_in_session(filter: &str) -> Node {
    let node = Node::start();
    let mut publisher = node.client("p");
    before_the_queue(&node, "old", filter, || {
        publisher.send_all(&numbered("t", Qos::AtLeastOnce, 1..=301));
        node.pass(10);
    });
    publisher.expect_pubacks(1..=301);
    publish(&mut publisher, "t", Qos::AtLeastOnce, 302..=320);
    assert_eq!(size(&node, filter).waiting, 19);
    node
}

#[test]
fn messages_of_a_group_in_a_session_wait_for_its_member() {
    let node = with_backlog_in_session(GROUP);
    let mut new = Member::join(&node, persistent("new", 5), GROUP);
    (0..15).for_each(|_| work(&node, &mut [&mut new]));
    assert_eq!(new.got.len(), 19);
    let mut old = Member::connect(&node, persistent("old", 5));
    (0..15).for_each(|_| work(&node, &mut [&mut old]));
    assert_each_once([&old, &new], 320);
}

#[test]
fn messages_of_a_group_in_a_session_go_to_another_member_when_the_session_ends() {
    let node = with_backlog_in_session(GROUP);
    let mut new = Member::join(&node, persistent("new", 5), GROUP);
    node.connect(clean("old", 0));
    (0..15).for_each(|_| work(&node, &mut [&mut new]));
    assert_each_once([&new], 320);
}

#[test]
fn messages_of_an_ordered_group_in_a_session_come_before_those_in_the_queue() {
    let node = with_backlog_in_session(ORDERED);
    let mut member = Member::connect(&node, persistent("old", 5));
    (0..15).for_each(|_| work(&node, &mut [&mut member]));
    assert_eq!(member.got, Vec::from_iter(1..=320));
}

#[test]
fn an_ordered_message_that_reaches_the_session_after_the_queue_has_begun_still_comes_first() {
    let node = Node::start();
    let mut publisher = node.client("p");
    before_the_queue(&node, "m", ORDERED, || {
        node.delay_sessions(0);
        node.hold_command_of(|| publisher.send_all(&numbered("t", Qos::AtLeastOnce, 1..=1)));
    });
    let mut member = Member::connect(&node, persistent("m", 1));
    node.pass(100);
    node.release_command();
    publisher.expect_pubacks(1..=1);
    publish(&mut publisher, "t", Qos::AtLeastOnce, 2..=8);
    assert_eq!(size(&node, ORDERED).messages(), 7);
    (0..3).for_each(|_| work(&node, &mut [&mut member]));
    assert_eq!(member.got, Vec::from_iter(1..=8));
}

#[test]
fn a_session_cannot_leave_more_queues_behind_than_it_may_have_subscriptions() {
    let node = node_with(1_000, 5);
    node.set(bifrust_model::Settings::default().with(|it| it.max_topic_filters_per_inbox = 3));
    let (mut member, mut publisher) =
        (Member::connect(&node, persistent("m", 1)), node.client("p"));
    for number in 1..=3 {
        let filter = format!("$share/g{number}/t");
        member.client.subscribe(&filter, Qos::AtLeastOnce);
        publish(&mut publisher, "t", Qos::AtLeastOnce, number..=number);
        member.client.send(&unsubscribe(&filter));
        member.read();
    }
    assert_eq!(
        member.client.subscribe(GROUP, Qos::AtLeastOnce),
        ReasonCode::QUOTA_EXCEEDED
    );
    work(&node, &mut [&mut member]);
    node.pass(30_000);
    assert!(!member.client.subscribe(GROUP, Qos::AtLeastOnce).is_error());
}

#[test]
fn a_member_with_qos_0_gets_the_backlog_of_an_ended_session() {
    let node = node_with(1_000, 5);
    let mut other = Member::connect(&node, persistent("other", 1));
    other.client.subscribe(GROUP, Qos::AtMostOnce);
    other.client.send(&goodbye());
    absent(&node, (Version::V5, "m"), GROUP);
    publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=10);
    node.connect(clean("m", 0));
    node.pass(20_000);
    let (mut back, _) = node.connect(persistent("other", 1));
    back.expect_numbered("t", 1..=10);
}

#[test]
fn queues_beyond_the_first_mebibyte_are_charged_until_they_end() {
    let node = Node::of(Setup {
        counts_stored: true,
        ..Setup::default()
    });
    let charged_after = |ms| {
        node.pass(ms);
        let levels = node.services.usage.on_this_node(node.tenant.number);
        // Otherwise `TotalSessionMemoryBytes` would refuse the members.
        assert_eq!(levels.amount(Level::SessionMemoryBytes), 0);
        levels.amount(Level::GroupMemoryBytes)
    };
    let add_groups = |numbers: std::ops::Range<u32>| {
        let (mut member, _) = node.connect(persistent("m", 1));
        for number in numbers {
            member.subscribe(&format!("$share/g/{number:0>3063}"), Qos::AtLeastOnce);
        }
        member.send(&goodbye());
    };
    // Each counts as 4 KiB.
    add_groups(0..256);
    assert_eq!(charged_after(3_000), 0);
    add_groups(256..266);
    assert_eq!(charged_after(3_000), 40 << 10);
    node.connect(clean("m", 0)).0.send(&goodbye());
    assert_eq!(charged_after(20_000), 0);
}
