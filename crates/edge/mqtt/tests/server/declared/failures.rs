//! Members that hang, crash on one message, or answer with an error.

use bifrust_inbox::{AsidePosition, AsideReason};
use bifrust_mqtt_codec::Ack;

use super::*;

fn with_deliveries(deliveries: u32) -> Node {
    declared(
        GROUP,
        Declaration {
            partitions: 8,
            max_returns: Some(deliveries - 1),
            ..DECLARATION
        },
    )
}

fn with_time_limit(filter: &str, declaration: Declaration) -> Node {
    let options = GroupOptions {
        ack_timeout_seconds: 5,
        ..GroupOptions::NONE
    };
    declared(
        filter,
        Declaration {
            options,
            ..declaration
        },
    )
}

fn set_aside(node: &Node, filter: &str) -> Vec<(u16, AsideReason)> {
    node.pass(500);
    let (mut all, mut from) = (Vec::new(), AsidePosition::default());
    loop {
        let page = call(node, filter, |inbox, tenant, filter, done| {
            inbox.set_aside(tenant, filter, (from, 1), done)
        });
        let Some(aside) = page.unwrap().pop() else {
            return all;
        };
        from = AsidePosition {
            number: aside.position.number + 1,
            ..aside.position
        };
        all.push((
            str::from_utf8(&aside.message.payload)
                .unwrap()
                .parse()
                .unwrap(),
            aside.note.unwrap().reason,
        ));
    }
}

/// A member that subscribes only if its session is new.
fn restart(node: &Node, version: Version, is_persistent: bool, is_first: bool) -> Member {
    let connect = connect_with(version, "w", is_persistent);
    match is_first || !is_persistent {
        true => Member::join(node, connect, GROUP),
        false => Member::connect(node, connect),
    }
}

/// Reads without answering. Returns the number of messages, and the reason code if the broker has closed the connection.
fn hang(client: &mut Client) -> (usize, Option<Option<ReasonCode>>) {
    let (mut messages, mut reason) = (0, None);
    loop {
        match client.read_arrived() {
            Ok(Some(Packet::Disconnect(disconnect))) => reason = Some(disconnect.reason),
            Ok(Some(packet)) => messages += usize::from(matches!(packet, Packet::Publish(_))),
            Ok(None) => return (messages, Some(reason)),
            Err(_) => return (messages, None),
        }
    }
}

#[test]
fn a_member_that_acknowledges_nothing_is_named_after_a_minute_also_in_an_undeclared_group() {
    for (version, is_declared) in [(Version::V5, true), (Version::V311, false)] {
        let node = declared(
            if is_declared { GROUP } else { "$share/other/x" },
            DECLARATION,
        );
        let mut member = Member::join(&node, staying(version, "hung"), GROUP);
        publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=3);
        let stalled = |ms| {
            node.pass(ms);
            let waits = node
                .services
                .diagnosis
                .member_waits(|_, _, is_stalled| is_stalled);
            Vec::from_iter(waits.iter().map(|it| it.client.to_string()))
        };
        assert_eq!([stalled(59_000), stalled(4_000)], [vec![], vec!["hung"]]);
        member.work();
        assert!(stalled(2_000).is_empty());
    }
}

#[test]
fn with_the_default_time_limit_a_hung_member_is_named_after_a_minute_and_loses_its_messages_after_thirty()
 {
    let options = GroupOptions {
        ack_timeout_seconds: GroupOptions::ACK_TIMEOUT_SECONDS_DEFAULT,
        ..GroupOptions::NONE
    };
    let node = declared(
        GROUP,
        Declaration {
            options,
            ..DECLARATION
        },
    );
    let mut connect = clean("hung", 0);
    connect.keep_alive = 0;
    let mut hung = Member::join(&node, connect, GROUP);
    publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=3);
    node.pass(63_000);
    let diagnosis = &node.services.diagnosis;
    assert_eq!(
        diagnosis.member_waits(|_, _, is_stalled| is_stalled).len(),
        1
    );
    node.pass(28 * 60_000);
    assert_eq!(hang(&mut hung.client), (3, None));
    node.pass(60_000);
    assert_eq!(
        hang(&mut hung.client).1,
        Some(Some(ReasonCode::QUOTA_EXCEEDED))
    );
    assert_eq!(size(&node, GROUP).waiting, 3);
}

#[test]
fn the_other_member_gets_the_topics_of_a_hung_one_in_order_although_it_reconnects_at_once() {
    // The number of messages and the kind of member are independent, so only one kind gets many messages.
    for ((version, is_persistent), burst) in KINDS.into_iter().zip([10, 2, 2, 2]) {
        let node = with_time_limit(
            ORDERED,
            Declaration {
                order: Order::Topic,
                partitions: 2,
                ..DECLARATION
            },
        );
        let join = || {
            let mut client = node.connect(connect_with(version, "hung", is_persistent)).0;
            client.send(&crate::client::subscribe(
                ORDERED,
                bifrust_mqtt_codec::SubscriptionOptions {
                    qos: Qos::AtLeastOnce,
                    ..Default::default()
                },
                None,
            ));
            client
        };
        let (mut hung, mut publisher) = (join(), node.client("p"));
        let mut good = Member::join(&node, connect_with(version, "good", false), ORDERED);
        let mut ends = Vec::new();
        for round in 0..100 {
            for topic in 0..12 {
                let first = 1 + topic * 100 * burst + round * burst;
                publish(
                    &mut publisher,
                    &topic.to_string(),
                    Qos::AtLeastOnce,
                    first..=first + burst - 1,
                );
                good.work();
            }
            node.pass(100);
            good.work();
            if let (_, Some(reason)) = hang(&mut hung) {
                ends.push(reason);
                hung = join();
            }
            assert!(
                round != 70 || good.got.len() == 71 * 12 * burst as usize,
                "{} after 7 s",
                good.got.len()
            );
        }
        assert_eq!(
            ends,
            [(version == Version::V5).then_some(ReasonCode::QUOTA_EXCEEDED)]
        );
        assert_each_once([&good], 1_200 * burst);
        for topic in 0..12 {
            assert!(
                good.got
                    .iter()
                    .filter(|it| (**it - 1) / (100 * burst) == topic)
                    .is_sorted()
            );
        }
    }
}

#[test]
fn slow_jobs_in_a_wide_window_exceed_no_time_limit() {
    let node = with_time_limit(
        GROUP,
        Declaration {
            partitions: 4,
            ..DECLARATION
        },
    );
    publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=40);
    let mut members = [Member::join(&node, clean("slow", 128), GROUP)];
    run_slow_jobs(&node, &mut members, 40);
    assert_each_once(&members, 40);
}

#[test]
fn orderly_restarts_set_nothing_aside() {
    for (version, is_persistent) in KINDS {
        let node = with_deliveries(3);
        publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=200);
        for round in 0..12 {
            let mut member = restart(&node, version, is_persistent, round == 0);
            node.pass(200);
            member.read();
            assert!(member.finish_one());
            member.client.send(&goodbye());
        }
        assert_eq!(set_aside(&node, GROUP), []);
    }
}

#[test]
fn a_poison_message_is_set_aside_without_a_good_one() {
    const POISON: [u16; 2] = [17, 60];
    for ((version, is_persistent), parallel) in KINDS.into_iter().flat_map(|it| [(it, 1), (it, 16)])
    {
        let node = with_deliveries(3);
        publish(&mut node.client("p"), "t", Qos::AtLeastOnce, 1..=100);
        let (mut member, mut crashes) = (restart(&node, version, is_persistent, true), 0);
        for _ in 0..400 {
            node.pass(100);
            member.read();
            if member
                .open
                .iter()
                .take(parallel)
                .any(|it| POISON.contains(&number(it)))
            {
                member.client.close();
                (member, crashes) = (restart(&node, version, is_persistent, false), crashes + 1);
            } else {
                member.finish_one();
            }
        }
        let mut aside = set_aside(&node, GROUP);
        aside.sort_by_key(|it| it.0);
        let case =
            format!("{version:?}, persistent {is_persistent}, {parallel} jobs, {crashes} crashes");
        assert_eq!(
            aside,
            POISON.map(|it| (it, AsideReason::ConnectionEnded)),
            "{case}"
        );
        assert_eq!(size(&node, GROUP).messages(), 2, "{case}");
        assert!(parallel > 1 || crashes == 6, "{case}");
    }
}

#[test]
fn refused_messages_are_deleted_or_wait_for_a_requeue() {
    for sets_aside_refused in [false, true] {
        let options = GroupOptions {
            sets_aside_refused,
            ..GroupOptions::NONE
        };
        let node = declared(
            GROUP,
            Declaration {
                partitions: 2,
                options,
                ..DECLARATION
            },
        );
        let mut publisher = node.client("p");
        publish(&mut publisher, "t", Qos::AtLeastOnce, 1..=450);
        publish(&mut publisher, "t", Qos::ExactlyOnce, 451..=500);
        let mut member = Member::join(&node, clean("w", 10), GROUP);
        for _ in 0..200 {
            node.pass(20);
            member.read();
            for publish in std::mem::take(&mut member.open) {
                let ack = Ack {
                    reason: ReasonCode::UNSPECIFIED_ERROR,
                    ..ack(publish.packet_id.unwrap().get())
                };
                member.client.send(&if publish.qos == Qos::AtLeastOnce {
                    Packet::Puback(ack)
                } else {
                    Packet::Pubrec(ack)
                });
            }
        }
        assert_each_once([&member], 500);
        let kept = if sets_aside_refused { 500 } else { 0 };
        assert_eq!(size(&node, GROUP).messages(), kept);
        member.got.clear();
        let requeued = call(&node, GROUP, |inbox, tenant, filter, done| {
            inbox.requeue(tenant, filter, None, done)
        });
        work(&node, &mut [&mut member]);
        assert_eq!(requeued, Ok(kept));
        assert_each_once([&member], kept as u16);
    }
}

#[test]
fn qos_1_loans_do_not_wait_behind_a_qos_2_loan_of_a_member_without_its_right() {
    for has_left in [true, false] {
        let node = declared(GROUP, DECLARATION);
        let mut member = Member::join(&node, persistent("m", 128), GROUP);
        let mut publisher = node.client("p");
        publish(&mut publisher, "secret", Qos::ExactlyOnce, 1..=1);
        publish(&mut publisher, "open", Qos::AtLeastOnce, 2..=101);
        node.pass(200);
        member.read();
        assert_eq!(member.got.len(), 101);
        if has_left {
            member.client.send(&unsubscribe(GROUP));
            node.provider.forbid("secret");
        } else {
            member.client.subscribe(GROUP, Qos::AtLeastOnce);
            super::joining::allow(&node, &[], bifrust_model::Qos::ExactlyOnce);
        }
        member.client.close();
        let _member = Member::connect(&node, persistent("m", 128));
        let mut other = Member::join(&node, clean("other", 0), GROUP);
        node.pass(12_000);
        work(&node, &mut [&mut other]);
        other.got.sort_unstable();
        assert_eq!(other.got, Vec::from_iter(2..=101), "has left: {has_left}");
    }
}

#[test]
fn a_message_that_is_too_large_for_a_resumed_session_waits_for_another_member() {
    let node = declared(GROUP, DECLARATION);
    let mut member = Member::join(&node, persistent("m", 4), GROUP);
    node.client("p")
        .publish_acked("t", Qos::AtLeastOnce, 1, &format!("{:0>500}", 1));
    node.pass(200);
    member.read();
    member.client.close();
    let mut small = persistent("m", 4);
    small.properties.maximum_packet_size = std::num::NonZeroU32::new(100);
    let _member = Member::connect(&node, small);
    assert_eq!(size(&node, GROUP).withheld, 1);
    let mut other = Member::join(&node, clean("other", 4), GROUP);
    work(&node, &mut [&mut other]);
    assert_eq!(other.got, [1]);
}
