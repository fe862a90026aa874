//! A change of rights that is undone costs a session nothing.

use std::num::NonZeroU16;

use bifrust_model::EventKind;
use bifrust_mqtt_codec::{Connect, Packet, Qos, ReasonCode, Version};

use crate::client::{ack, numbered, staying, subscribe, unmatched, unsubscribe};
use crate::node::{Client, Node, TICK_MS};

pub(crate) fn resume(node: &Node, window: u16) -> Client {
    let mut connect = staying(Version::V5, "c");
    connect.keep_alive = 0;
    connect.properties.receive_maximum = NonZeroU16::new(window);
    node.connect(connect).0
}

fn subscribed(mut client: Client) -> Client {
    client.subscribe("a", Qos::ExactlyOnce);
    client.subscribe("b", Qos::ExactlyOnce);
    client
}

/// Publishes each word to the topic that is its first letter.
fn publish(node: &Node, words: &str) {
    let mut publisher = node.client("p");
    for word in words.split(' ') {
        publisher.publish_acked(&word[..1], Qos::AtLeastOnce, 1, word);
    }
}

fn expect(client: &mut Client, words: &str) {
    for word in words.split(' ') {
        assert!(!client.expect(&word[..1], word).dup, "{word}");
    }
    client.expect_nothing();
}

pub(crate) fn forbid(node: &Node) {
    node.provider.forbid("a");
    node.pass(TICK_MS);
}

pub(crate) fn allow(node: &Node) {
    node.provider.allow("a");
    node.pass(TICK_MS);
}

#[test]
fn a_dormant_subscription_keeps_its_messages_in_order_and_blocks_no_others() {
    for is_provider_late in [false, true] {
        let node = Node::start();
        node.provider.defer(is_provider_late);
        subscribed(resume(&node, 1)).close();
        publish(&node, "a1 b1 a2");
        forbid(&node);
        let mut client = resume(&node, 1);
        publish(&node, "a3 b2");
        node.client("p").publish("a", Qos::AtMostOnce, 0, "lost");
        expect(&mut client, "b1 b2");
        client.close();
        publish(&node, "a4 b3");
        let mut client = resume(&node, 1);
        expect(&mut client, "b3");
        assert_eq!(node.count(EventKind::SubActionDisallow), 1);
        assert_eq!(
            client.subscribe("a", Qos::AtLeastOnce),
            ReasonCode::NOT_AUTHORIZED
        );
        allow(&node);
        publish(&node, "a5");
        expect(&mut client, "a1 a2 a3 a4 a5");
    }
}

#[test]
fn a_transient_subscription_wakes_unless_the_client_has_removed_it() {
    for filter in ["a", "$share/g/a"] {
        let node = Node::start();
        let [mut client, mut leaving] = ["c", "l"].map(|id| node.client(id));
        client.subscribe(filter, Qos::AtLeastOnce);
        leaving.subscribe("a", Qos::AtLeastOnce);
        forbid(&node);
        publish(&node, "a1");
        leaving.send(&unsubscribe("a"));
        leaving.read();
        allow(&node);
        publish(&node, "a2");
        expect(&mut client, "a2");
        leaving.expect_nothing();
    }
}

#[test]
fn a_waiting_subscribe_does_not_delay_the_loss_of_a_right() {
    for (is_persistent, is_late) in [(false, false), (false, true), (true, false)] {
        let node = Node::start();
        let mut client = subscribed(if is_persistent {
            resume(&node, 9)
        } else {
            node.client("c")
        });
        node.provider.delay();
        client.send(&subscribe("c", Default::default(), None));
        node.pass(TICK_MS);
        node.provider.stop_delaying();
        node.provider.defer(is_late);
        forbid(&node);
        node.client("p").publish("a", Qos::AtMostOnce, 0, "a0");
        publish(&node, "a1 b1");
        assert_eq!(node.provider.answer(true), 1);
        assert!(matches!(client.read(), Packet::Suback(_)));
        expect(&mut client, "b1");
        allow(&node);
        publish(&node, "a2");
        expect(&mut client, if is_persistent { "a1 a2" } else { "a2" });
    }
}

#[test]
fn a_waiting_subscribe_does_not_keep_a_removed_user_connected() {
    let node = Node::start();
    let mut client = node.client("c");
    node.provider.delay();
    client.send(&subscribe("c", Default::default(), None));
    node.pass(TICK_MS);
    node.provider.ban("c");
    node.pass(TICK_MS);
    assert_eq!(node.count(EventKind::NotAuthorizedClient), 1);
}

#[test]
fn a_right_that_returns_unannounced_is_found_within_a_minute() {
    let node = Node::start();
    let clients = [resume(&node, 9), node.client("t")].map(subscribed);
    forbid(&node);
    node.provider.allow_unannounced("a");
    node.pass(61_000);
    publish(&node, "a1");
    for mut client in clients {
        expect(&mut client, "a1");
    }
}

#[test]
fn held_messages_are_dropped_first_from_a_full_queue() {
    let node = Node::start().with_settings(&[("SessionInboxSize", 3)]);
    let client = subscribed(resume(&node, 9));
    forbid(&node);
    client.close();
    publish(&node, "b1 a1 a2 a3 b2");
    allow(&node);
    expect(&mut resume(&node, 9), "b1 a2 b2");
    assert_eq!(node.count(EventKind::Overflowed), 2);
}

#[test]
fn dormancy_ends_after_its_time_also_if_other_rules_change() {
    let node = Node::start().with_settings(&[("DormantSubscriptionSeconds", 4)]);
    let [mut client, mut transient] = [resume(&node, 9), node.client("t")].map(subscribed);
    forbid(&node);
    publish(&node, "a1 a2");
    node.pass(3_000);
    node.provider.forbid("other");
    node.pass(TICK_MS);
    assert_eq!(node.count(EventKind::Qos1Dropped), 0);
    node.pass(1_250);
    assert_eq!(node.count(EventKind::Qos1Dropped), 2);
    allow(&node);
    transient.publish("a", Qos::AtLeastOnce, 1, "x");
    assert_eq!(transient.read(), Packet::Puback(unmatched(1)));
    client.expect_nothing();
}

/// A node with this period, and a client whose subscription has just become dormant and holds the message `a1`.
fn holding(seconds: u32) -> (Node, Client) {
    let node = Node::start().with_settings(&[("DormantSubscriptionSeconds", seconds)]);
    let client = subscribed(resume(&node, 9));
    forbid(&node);
    publish(&node, "a1");
    (node, client)
}

#[test]
fn two_mistakes_do_not_add_up_if_the_client_has_missed_the_correction() {
    for offline_ms in [0, 20_000] {
        let (node, client) = holding(2);
        node.pass(1_500);
        client.close();
        allow(&node);
        node.pass(offline_ms);
        forbid(&node);
        let mut client = resume(&node, 9);
        node.pass(1_500);
        allow(&node);
        expect(&mut client, "a1");
    }
}

/// To a session, a late restore and a restart look like a jump of the clock while its client is offline.
#[test]
fn time_in_which_the_broker_does_not_run_ends_no_dormancy() {
    for stays_connected in [false, true] {
        let (node, client) = holding(4);
        let mut client = Some(client);
        if let Some(client) = client.take_if(|_| !stays_connected) {
            client.close();
        }
        node.stand_still(200_000);
        node.pass(1_000);
        let mut client = client.unwrap_or_else(|| resume(&node, 9));
        node.pass(2_000);
        allow(&node);
        expect(&mut client, "a1");
    }
}

#[test]
fn dormancy_ends_for_clients_that_connect_often_or_rarely() {
    for (offline_ms, connections) in [(500, 14), (10_000, 7)] {
        let (node, mut client) = holding(1);
        for _ in 0..connections {
            assert_eq!(node.count(EventKind::Qos1Dropped), 0);
            client.close();
            node.pass(offline_ms);
            client = resume(&node, 9);
        }
        assert_eq!(node.count(EventKind::Qos1Dropped), 1);
        allow(&node);
        publish(&node, "a2");
        client.expect_nothing();
    }
}

#[test]
fn a_client_that_is_offline_while_its_right_returns_loses_nothing() {
    let node = Node::start().with_settings(&[("DormantSubscriptionSeconds", 1)]);
    let client = subscribed(resume(&node, 9));
    forbid(&node);
    publish(&node, "a1");
    client.close();
    allow(&node);
    node.pass(2_000);
    expect(&mut resume(&node, 9), "a1");
}

#[test]
fn an_allowed_subscription_gets_the_held_messages_that_it_matches() {
    let node = Node::start();
    let mut client = subscribed(resume(&node, 9));
    forbid(&node);
    publish(&node, "a1");
    client.subscribe("+", Qos::AtLeastOnce);
    publish(&node, "a2");
    expect(&mut client, "a1 a2");
    client.send(&unsubscribe("+"));
    client.read();
    publish(&node, "a3");
    client.expect_nothing();
}

#[test]
fn an_interrupted_qos_2_exchange_goes_on_with_its_identifier() {
    let node = Node::start();
    let mut client = subscribed(resume(&node, 9));
    node.client("p")
        .publish_acked("a", Qos::ExactlyOnce, 1, "a1");
    let id = client.read_publish().packet_id;
    client.reset();
    forbid(&node);
    let mut client = resume(&node, 9);
    publish(&node, "b1");
    assert_eq!(&*client.read_publish().topic, "b");
    allow(&node);
    let again = client.expect("a", "a1");
    assert_eq!((again.dup, again.packet_id), (true, id));
    // The unacknowledged message is not sent again.
    client.expect_nothing();
}

#[test]
fn other_members_get_what_a_dormant_member_may_not_read() {
    let node = Node::start();
    let mut dormant = resume(&node, 9);
    dormant.subscribe("$share/g/a", Qos::AtLeastOnce);
    forbid(&node);
    publish(&node, "a0");
    node.provider.allow_unannounced("a");
    let mut other = node.connect(Connect::new(Version::V5, "other")).0;
    other.subscribe("$share/g/a", Qos::AtLeastOnce);
    expect(&mut other, "a0");
    publish(&node, "a1 a2 a3 a4");
    expect(&mut other, "a1 a2 a3 a4");
    allow(&node);
    dormant.expect_nothing();
}

#[test]
fn a_member_that_is_dormant_in_one_group_stays_online_in_its_others() {
    for (kind, reconnects) in [("$share", false), ("$share", true), ("$oshare", true)] {
        let node = Node::start();
        let [a, b] = ["a", "b"].map(|topic| format!("{kind}/g/{topic}"));
        for id in ["x", "y", "z"] {
            let mut absent = node.connect(staying(Version::V5, id)).0;
            absent.subscribe(&b, Qos::AtLeastOnce);
            absent.close();
        }
        let mut member = resume(&node, 9);
        member.subscribe(&a, Qos::AtLeastOnce);
        member.subscribe(&b, Qos::AtLeastOnce);
        forbid(&node);
        publish(&node, "a0");
        if reconnects {
            member.close();
            member = resume(&node, 9);
        }
        node.provider.allow_unannounced("a");
        let mut other = node.client("other");
        other.subscribe(&a, Qos::AtLeastOnce);
        expect(&mut other, "a0");
        publish(&node, "a1 b1 a2 b2 a3 b3 a4 b4");
        expect(&mut member, "b1 b2 b3 b4");
        expect(&mut other, "a1 a2 a3 a4");
        other.close();
        let mut absent = node.connect(staying(Version::V5, "w")).0;
        absent.subscribe(&a, Qos::AtLeastOnce);
        absent.close();
        allow(&node);
        publish(&node, "a5 a6 a7 a8");
        expect(&mut member, "a5 a6 a7 a8");
    }
}

/// Reads what has arrived, and notes the identifiers to acknowledge.
fn read_all(client: &mut Client, got: &mut Vec<String>, ids: &mut Vec<u16>, is_allowed: bool) {
    client.send(&Packet::Pingreq);
    while let Packet::Publish(it) = client.read() {
        let word = String::from_utf8(it.payload.to_vec()).unwrap();
        assert!(is_allowed || &*it.topic == "b", "{word}");
        ids.push(it.packet_id.unwrap().get());
        if got.contains(&word) {
            assert!(it.dup, "{word}");
        } else {
            got.push(word);
        }
    }
}

#[test]
fn rights_that_come_and_go_lose_and_reorder_nothing() {
    for seed in 0..6 {
        let (node, mut rng) = (Node::start(), fastrand::Rng::with_seed(seed));
        node.provider.defer(rng.bool());
        let mut client = subscribed(resume(&node, 3));
        let (mut sent, mut got, mut ids, mut is_allowed) =
            (Vec::new(), Vec::new(), Vec::new(), true);
        for step in 0..120 {
            match rng.u8(0..10) {
                0..5 => {
                    let word = format!("{}{step}", ["a", "b"][rng.usize(0..2)]);
                    publish(&node, &word);
                    sent.push(word);
                }
                5 | 6 => {
                    // With a stalled disk, the changes overlap.
                    node.stall_disk(rng.bool());
                    for _ in 0..rng.u8(1..4) {
                        is_allowed = !is_allowed;
                        if is_allowed {
                            allow(&node)
                        } else {
                            forbid(&node)
                        }
                        read_all(&mut client, &mut got, &mut ids, is_allowed);
                    }
                    node.stall_disk(false);
                }
                7 => {
                    client.reset();
                    ids.clear();
                    client = resume(&node, rng.u16(1..5));
                }
                _ => ids
                    .drain(..)
                    .for_each(|id| client.send(&Packet::Puback(ack(id)))),
            }
            read_all(&mut client, &mut got, &mut ids, is_allowed);
        }
        allow(&node);
        read_all(&mut client, &mut got, &mut ids, true);
        while let Some(id) = ids.pop() {
            client.send(&Packet::Puback(ack(id)));
            read_all(&mut client, &mut got, &mut ids, true);
        }
        for words in [&mut sent, &mut got] {
            words.sort_by_key(|word| word.starts_with('a'));
        }
        assert_eq!(got, sent, "seed {seed}");
    }
}

/// Publishes this many hundreds of messages to `a`.
fn publish_hundreds(node: &Node, hundreds: u16) {
    let mut publisher = node.client("p");
    for ids in (0..hundreds).map(|it| it * 100 + 1..=it * 100 + 100) {
        publisher.send_all(&numbered("a", Qos::AtLeastOnce, ids.clone()));
        publisher.expect_pubacks(ids);
    }
}

#[test]
fn a_connection_skips_many_held_messages_in_few_reads_and_gets_them_later() {
    let (node, client) = holding(1_000);
    client.close();
    for word in ["b1", "b2"] {
        publish_hundreds(&node, 22);
        publish(&node, word);
    }
    node.delay_sessions(1);
    let mut client = node.begin(staying(Version::V5, "c"));
    node.pass(10_000);
    node.delay_sessions(0);
    client.read_connack();
    expect(&mut client, "b1 b2");
    assert!(node.delayed_queries() < 10, "{}", node.delayed_queries());
    allow(&node);
    for id in (1..=4_402).filter(|id| *id != 2_202) {
        assert_eq!(client.read_publish().packet_id.unwrap().get(), id);
        client.send(&Packet::Puback(ack(id)));
    }
    client.expect_nothing();
}
