//! Rules that say who may join a group.

use bifrust_model::EventKind;
use bifrust_mqtt::JoinRule;

use super::*;

pub(super) fn allow(node: &Node, users: &[&str], min_qos: bifrust_model::Qos) {
    let rule = JoinRule {
        admits_all: users.is_empty(),
        users: users.iter().map(|it| (*it).to_owned()).collect(),
        roles: Vec::new(),
        min_qos,
    };
    node.services
        .join_rules
        .set(&node.tenant.name, GROUP, Some(rule));
}

#[test]
fn a_foreign_reader_and_a_member_with_qos_0_take_nothing() {
    for ((version, is_persistent), users, qos) in KINDS.into_iter().flat_map(|it| {
        [
            (it, &["billing"][..], Qos::AtLeastOnce),
            (it, &[], Qos::AtMostOnce),
        ]
    }) {
        let node = declared(GROUP, DECLARATION);
        allow(&node, users, bifrust_model::Qos::AtLeastOnce);
        publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=200);
        let mut reader = node
            .connect(connect_with(version, "reader", is_persistent))
            .0;
        let refusal = if version == Version::V5 {
            ReasonCode::NOT_AUTHORIZED
        } else {
            ReasonCode::UNSPECIFIED_ERROR
        };
        assert_eq!(reader.subscribe(GROUP, qos), refusal);
        node.client("p").publish("t", Qos::AtMostOnce, 0, "0");
        assert_eq!(size(&node, GROUP).waiting, 200);
        reader.expect_nothing();
        assert!(!reader.subscribe("$share/other/#", qos).is_error());
    }
}

#[test]
fn an_excluded_member_stops_within_two_seconds_and_goes_on_when_the_rule_is_removed() {
    for ((version, is_persistent), filter) in KINDS
        .into_iter()
        .flat_map(|it| [(it, GROUP), (it, "$share/other/x")])
    {
        let node = declared(filter, DECLARATION);
        let mut member = Member::join(&node, connect_with(version, "m", is_persistent), GROUP);
        allow(&node, &["billing"], bifrust_model::Qos::AtMostOnce);
        node.pass(2_000);
        let mut publisher = node.client("p");
        publisher.publish("t", Qos::AtMostOnce, 0, "1");
        publisher.publish("t", Qos::AtLeastOnce, 1, "2");
        work(&node, &mut [&mut member]);
        assert!(member.got.is_empty());
        node.services.join_rules.set(&node.tenant.name, GROUP, None);
        node.pass(2_000);
        publisher.publish("t", Qos::AtLeastOnce, 2, "3");
        work(&node, &mut [&mut member]);
        assert_eq!(member.got.last(), Some(&3));
    }
}

#[test]
fn an_excluded_member_keeps_its_own_subscription_with_the_same_filter() {
    for (version, is_persistent) in KINDS {
        let node = declared(GROUP, DECLARATION);
        let mut member = Member::join(&node, connect_with(version, "m", is_persistent), GROUP);
        member.client.subscribe("#", Qos::AtLeastOnce);
        allow(&node, &["billing"], bifrust_model::Qos::AtMostOnce);
        node.pass(2_000);
        let mut publisher = node.client("p");
        publisher.publish("t", Qos::AtMostOnce, 0, "1");
        publisher.publish("t", Qos::AtLeastOnce, 1, "2");
        work(&node, &mut [&mut member]);
        assert_eq!(member.got, [1, 2]);
    }
}

#[test]
fn a_backlog_that_a_rule_has_withheld_arrives_when_the_rule_is_removed() {
    let node = declared("$share/other/x", DECLARATION);
    let mut member = Member::join(&node, persistent("m", 1), GROUP);
    publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=10);
    member.client.send(&unsubscribe(GROUP));
    allow(&node, &["billing"], bifrust_model::Qos::AtMostOnce);
    node.pass(2_000);
    work(&node, &mut [&mut member]);
    assert_eq!(member.got, [1]);
    node.services.join_rules.set(&node.tenant.name, GROUP, None);
    node.pass(2_000);
    work(&node, &mut [&mut member]);
    assert_each_once([&member], 10);
}

#[test]
fn a_declared_group_refuses_a_subscription_with_qos_0_without_any_rule() {
    // A publish brings the tenant's routes into memory. Without one, the SUBSCRIBE has to read them.
    for ((version, is_persistent), messages) in KINDS.into_iter().flat_map(|it| [(it, 0), (it, 5)])
    {
        let node = declared(GROUP, DECLARATION);
        publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=messages);
        let (mut reader, _) = node.connect(connect_with(version, "reader", is_persistent));
        assert!(reader.subscribe(GROUP, Qos::AtMostOnce).is_error());
        assert_eq!(size(&node, GROUP).waiting, u64::from(messages));
        assert_eq!(node.count(EventKind::SubActionDisallow), 1);
        assert!(
            !reader
                .subscribe("$share/other/#", Qos::AtMostOnce)
                .is_error()
        );
    }
}

#[test]
fn a_member_with_qos_0_gets_nothing_once_its_group_is_declared_until_it_subscribes_with_qos_1() {
    for (version, is_persistent) in KINDS {
        let node = declared("$share/other/x", DECLARATION);
        let mut connect = connect_with(version, "m", is_persistent);
        connect.keep_alive = 0;
        let mut member = Member::connect(&node, connect);
        member.client.subscribe(GROUP, Qos::AtMostOnce);
        declare(&node, GROUP, DECLARATION);
        let mut publisher = node.client("p");
        publisher.publish("t", Qos::AtMostOnce, 0, "99");
        publish(&mut publisher, "t", Qos::AtLeastOnce, 1..=10);
        node.pass(130_000);
        work(&node, &mut [&mut member]);
        assert!(member.got.is_empty());
        assert_eq!(node.count(EventKind::SubActionDisallow), 1);
        assert!(!member.client.subscribe(GROUP, Qos::AtLeastOnce).is_error());
        work(&node, &mut [&mut member]);
        assert_each_once([&member], 10);
    }
}

#[test]
fn a_paused_group_delivers_no_message_of_qos_0() {
    for (version, is_persistent) in KINDS {
        let node = declared(GROUP, DECLARATION);
        let mut member = Member::join(&node, connect_with(version, "m", is_persistent), GROUP);
        let mut publisher = node.client("p");
        for (is_paused, number) in [(false, 1), (true, 2), (false, 3)] {
            let options = GroupOptions {
                is_paused,
                ..GroupOptions::NONE
            };
            declare(
                &node,
                GROUP,
                Declaration {
                    options,
                    ..DECLARATION
                },
            );
            publish(&mut publisher, "t", Qos::AtMostOnce, number..=number);
            work(&node, &mut [&mut member]);
        }
        assert_eq!(member.got, [1, 3]);
    }
}
