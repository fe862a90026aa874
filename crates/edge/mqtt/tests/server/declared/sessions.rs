//! Loans across the connections of a session, and beside its own queue.

use bifrust_kv::ExecuteError;
use bifrust_model::EventKind;

use super::*;

/// The number, packet identifier and DUP flag of each open message.
fn open(member: &mut Member) -> Vec<(u16, u16, bool)> {
    member.read();
    member
        .open
        .iter()
        .map(|it| (number(it), it.packet_id.unwrap().get(), it.dup))
        .collect()
}

#[test]
fn a_resumed_session_gets_its_packet_identifiers_again_also_after_unsubscribing() {
    for has_unsubscribed in [false, true] {
        let node = declared(GROUP, DECLARATION);
        let mut member = Member::join(&node, persistent("m", 3), GROUP);
        publish(&mut node.client("p"), "t", Qos::ExactlyOnce, 1..=5);
        let sent = open(&mut member);
        member.finish_one();
        assert_eq!(member.client.read(), Packet::Pubrel(ack(sent[0].1)));
        if has_unsubscribed {
            member.client.send(&unsubscribe(GROUP));
        }
        member.client.send(&goodbye());
        node.pass(60_000);
        let mut back = Member::connect(&node, persistent("m", 3));
        assert_eq!(back.client.read(), Packet::Pubrel(ack(sent[0].1)));
        assert_eq!(
            open(&mut back),
            [(2, sent[1].1, true), (3, sent[2].1, true)]
        );
        back.client.send(&Packet::Pubcomp(ack(sent[0].1)));
        work(&node, &mut [&mut back]);
        assert_eq!(
            back.got,
            if has_unsubscribed {
                vec![2, 3]
            } else {
                vec![2, 3, 4, 5]
            }
        );
        let subscriptions = node.rows(bifrust_storage::Keyspace("inbox_sub"));
        assert_eq!(subscriptions, usize::from(!has_unsubscribed));
    }
}

#[test]
fn qos_1_goes_to_another_member_with_the_end_of_the_session_or_after_ten_seconds() {
    for (connect, is_kept) in [
        (clean as fn(&str, u16) -> Connect, false),
        (persistent, true),
    ] {
        let node = declared(GROUP, DECLARATION);
        let mut gone = Member::join(&node, connect("gone", 2), GROUP);
        let mut publisher = node.client("p");
        publish(&mut publisher, "t", Qos::AtLeastOnce, 1..=1);
        publish(&mut publisher, "t", Qos::ExactlyOnce, 2..=3);
        gone.client.send(&goodbye());
        let mut other = Member::join(&node, clean("other", 5), GROUP);
        work(&node, &mut [&mut other]);
        assert_eq!(other.got, if is_kept { vec![3] } else { vec![1, 3] });
        node.pass(10_000);
        other.work();
        assert_eq!(other.got.len(), 2);
        assert_eq!(node.count(EventKind::Qos2Dropped), u64::from(!is_kept));
        // A clean start ends the session that has the message of QoS 2.
        node.connect(clean("gone", 1));
        node.pass(61_000);
        assert_eq!(
            (node.count(EventKind::Qos2Dropped), size(&node, GROUP)),
            (1, GroupSize::default())
        );
    }
}

#[test]
fn the_own_queue_and_the_loans_share_the_window_and_never_an_identifier() {
    for connect in [clean, persistent] {
        let node = declared(GROUP, DECLARATION);
        let mut member = Member::join(&node, connect("m", 4_000), GROUP);
        member.client.subscribe("$own", Qos::AtLeastOnce);
        let mut publisher = node.client("p");
        // Several blocks lie at the end of the identifiers, and the own messages run through all of them.
        let rounds = 66;
        for round in 0..rounds {
            publish(&mut publisher, "$own", Qos::AtLeastOnce, 1..=1_000);
            publish(
                &mut publisher,
                "t",
                Qos::AtLeastOnce,
                2_000 + round..=2_000 + round,
            );
            member.read();
            let acks = member
                .open
                .drain(..)
                .map(|it| Packet::Puback(ack(it.packet_id.unwrap().get())));
            member.client.send_all(&Vec::from_iter(acks));
        }
        work(&node, &mut [&mut member]);
        assert_eq!(member.got.len(), 1_001 * usize::from(rounds));
    }
}

#[test]
fn a_loan_goes_to_another_member_while_an_own_message_fills_the_window() {
    let node = declared(GROUP, DECLARATION);
    let mut busy = Member::join(&node, persistent("busy", 1), GROUP);
    busy.client.subscribe("$own", Qos::AtLeastOnce);
    let mut publisher = node.client("p");
    publish(&mut publisher, "$own", Qos::AtLeastOnce, 9..=9);
    publish(&mut publisher, "t", Qos::ExactlyOnce, 1..=2);
    let mut other = Member::join(&node, clean("other", 1), GROUP);
    work(&node, &mut [&mut other]);
    assert_each_once([&other], 2);
    other.client.send(&goodbye());
    publish(&mut publisher, "t", Qos::ExactlyOnce, 3..=3);
    work(&node, &mut [&mut busy]);
    assert_eq!(busy.got, [9, 3]);
}

#[test]
fn a_lost_reply_to_any_command_of_a_member_loses_and_doubles_nothing() {
    for skipped in 0..12 {
        for is_applied in [false, true] {
            let node = declared(ORDERED, IN_ORDER);
            publish(&mut node.client("p"), "t", Qos::ExactlyOnce, 1..=12);
            let mut member = Member::connect(&node, persistent("m", 2));
            // The first commands store the subscription, its route, its mark and the member.
            node.lose_reply(skipped + 4, is_applied);
            member.client.subscribe(ORDERED, Qos::ExactlyOnce);
            member.work();
            node.fail_unanswered(ExecuteError::Unknown);
            work(&node, &mut [&mut member]);
            assert_eq!(member.got, Vec::from_iter(1..=12), "{skipped} {is_applied}");
            assert_eq!(size(&node, ORDERED), GroupSize::default());
        }
    }
}

#[test]
fn loans_take_turns_with_a_backlog_of_the_own_queue() {
    let node = declared(GROUP, DECLARATION);
    let mut slow = Member::join(&node, persistent("slow", 1), GROUP);
    slow.client.subscribe("$own", Qos::AtLeastOnce);
    let mut publisher = node.client("p");
    publish(&mut publisher, "$own", Qos::AtLeastOnce, 101..=120);
    publish(&mut publisher, "t", Qos::AtLeastOnce, 1..=3);
    for _ in 0..10 {
        for _ in 0..5 {
            node.pass(100);
            slow.read();
        }
        assert!(slow.finish_one(), "{:?}", slow.got);
    }
    assert_eq!(
        slow.got.iter().filter(|number| **number <= 3).count(),
        3,
        "{:?}",
        slow.got
    );
}

#[test]
fn a_message_that_is_too_large_for_one_member_waits_for_another() {
    let node = declared(GROUP, DECLARATION);
    let mut connect = clean("small", 10);
    connect.properties.maximum_packet_size = std::num::NonZeroU32::new(100);
    let mut small = Member::join(&node, connect, GROUP);
    let mut publisher = node.client("p");
    publish(&mut publisher, &"t".repeat(120), Qos::AtLeastOnce, 1..=1);
    // The rest of these packets has 8 bytes, so only the second one fits.
    publish(&mut publisher, &"t".repeat(93), Qos::AtLeastOnce, 2..=2);
    publish(&mut publisher, &"t".repeat(92), Qos::AtLeastOnce, 3..=3);
    work(&node, &mut [&mut small]);
    let mut large = Member::join(&node, clean("large", 10), GROUP);
    work(&node, &mut [&mut large]);
    large.got.sort_unstable();
    assert_eq!((small.got, large.got), (vec![3], vec![1, 2]));
    assert_eq!(node.count(EventKind::OversizePacketDropped), 0);
}

/// If the member's node failed with such a loan, the resumed session would get the message: QoS 2 binds it to its member.
#[test]
fn a_queue_lends_nothing_to_a_persistent_member_that_has_its_unsuback() {
    for is_declared in [true, false] {
        let node = Node::start();
        if is_declared {
            declare(&node, GROUP, DECLARATION);
        }
        let (mut absent, _) = node.connect(persistent("absent", 0));
        absent.subscribe(GROUP, Qos::ExactlyOnce);
        absent.close();
        let (mut member, _) = node.connect(persistent("member", 0));
        member.subscribe(GROUP, Qos::ExactlyOnce);
        let mut publisher = node.client("p");
        node.pass(500);

        node.delay_sessions(400);
        member.send(&unsubscribe(GROUP));
        assert!(matches!(member.read_within(9_000), Packet::Unsuback(_)));
        // The message overtakes what the member's connection has sent since.
        node.delay_sessions(0);
        publisher.publish_acked("t", Qos::ExactlyOnce, 1, "later");
        let size = call(&node, GROUP, Inbox::group).unwrap().size;
        assert_eq!((size.messages(), size.waiting), (1, 1));
    }
}
